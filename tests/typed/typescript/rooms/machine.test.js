import assert from "node:assert/strict";
import { test } from "node:test";

import * as rooms from "./build/machine.js";
import { TestHost } from "./build/statehouse/testing.js";

test("only members read a room", () => {
  const host = new TestHost(rooms);
  host.user = "ann";
  assert.throws(() => host.call(rooms.private, { room: 0, limit: 1 }), { data: "membersOnly" });
  host.call(rooms.join, { room: 0, user: "ann" });
  assert.deepEqual(host.call(rooms.private, { room: 0, limit: 1 }), []);
});
