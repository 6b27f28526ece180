import assert from "node:assert/strict";
import { test } from "node:test";

import * as machine from "#project/machine.js";
import { TestHost } from "#project/statehouse/testing.js";

test("each user likes a post once", () => {
  const host = new TestHost(machine, { user: "login:ann", claims: { name: "Ann" } });
  const id = host.call(machine.write, { text: "Hello" });
  host.call(machine.like, { id });
  assert.throws(() => host.call(machine.like, { id }), /already/);
  host.user = "login:bob";
  host.call(machine.like, { id });
  const [[, { author, likes }]] = host.call(machine.feed);
  assert.deepEqual({ author, likes }, { author: "Ann", likes: 2 });
});
