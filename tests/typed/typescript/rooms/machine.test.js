import assert from "node:assert/strict";
import { test } from "node:test";

import * as rooms from "./build/machine.js";
import { accessCheck, query, t } from "./build/statehouse/guest.js";
import { TestHost } from "./build/statehouse/testing.js";

test("only members read a room", () => {
  const host = new TestHost(rooms);
  host.user = "ann";
  assert.throws(() => host.call(rooms.private, { room: 0, limit: 1 }), { data: "membersOnly" });
  host.call(rooms.join, { room: 0, user: "ann" });
  assert.deepEqual(host.call(rooms.private, { room: 0, limit: 1 }), []);
});

test("a check is declared at the top level, and returns a boolean", () => {
  const inner = query({ returns: t.bool }, () => accessCheck(() => true)());
  assert.throws(() => new TestHost({ inner }).call(inner), /top level/);
  assert.throws(
    accessCheck(async () => false),
    /true or false/,
  );
});
