// The generated client against a real node, whose machine has 10 free seats. The tests run in order.

import assert from "node:assert/strict";
import { once } from "node:events";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Failure, SeatsClient } from "./client/seats.mjs";

const [addresses = "", machine] = process.argv.slice(2);
const client = new SeatsClient({ addresses, machine });
after(() => client.close());

test("answers and errors are typed", async () => {
  assert.equal(await client.buy({ seat: 1, customer: "ann" }), 1);
  const taken = await client.buy({ seat: 1, customer: "bob" }).catch((error) => error);
  assert.ok(Failure.isRefusal(taken));
  assert.deepEqual([taken.data, taken.applied], [{ tag: "taken", value: "ann" }, "no"]);
  await assert.rejects(client.buy({ seat: 11, customer: "bob" }), {
    data: { tag: "unknownSeat", value: 11 },
  });
  const stranger = new SeatsClient({ addresses, machine: "no-such-machine" });
  await assert.rejects(stranger.buy({ seat: 1, customer: "ann" }), { reason: "NOT_FOUND", applied: "no" });
});

test("a key applies a command once, and belongs to its arguments", async () => {
  const options = { idempotencyKey: "order 2" };
  assert.equal(await client.buy({ seat: 2, customer: "ann" }, options), 2);
  assert.equal(await client.buy({ seat: 2, customer: "ann" }, options), 2);
  await assert.rejects(client.buy({ seat: 3, customer: "ann" }, options), {
    reason: "KEY_REUSED",
    applied: "no",
  });
});

test("concurrent commands each count once", async () => {
  const counts = await Promise.all([3, 4, 5, 6].map((seat) => client.buy({ seat, customer: "bob" })));
  assert.deepEqual(counts.sort(), [3, 4, 5, 6]);
});

test("queries page, with each consistency", async () => {
  const expected = [3, 4].map((seat) => ({ seat, customer: "bob", sold: true }));
  for (const consistency of /** @type {const} */ (["linearizable", "lease", "local"])) {
    const minIndex = consistency === "local" ? client.lastIndex : undefined;
    assert.deepEqual(await client.bookings({ after: 2, limit: 2 }, { consistency, minIndex }), expected);
  }
  assert.ok(client.lastIndex > 0n);
  const answer = await client.queryBytes(new TextEncoder().encode('{"bookings":{"after":6,"limit":1}}'));
  assert.equal(new TextDecoder().decode(answer), "[]");
});

test("a watch has the history, and then sees a hold end", async () => {
  const [history, events] = [await client.watch({ from: 1n }), await client.watch({ key: "7" })];
  await client.hold({ seat: 7, customer: "eve", seconds: 1 });
  const seen = [];
  for await (const { event } of events) if (seen.push(event) === 2) break;
  const held = { seat: 7, customer: "eve", sold: false };
  assert.deepEqual(seen, [
    { tag: "held", value: held },
    { tag: "released", value: 7 },
  ]);
  const tags = [];
  for await (const { event } of history) if (tags.push(event.tag) === 8) break;
  assert.deepEqual(tags, [...Array(6).fill("sold"), "held", "released"]);
});

test("a lease outlives its time to live, and reports its end", async () => {
  const lease = await client.grantLease(3000);
  await sleep(3500);
  assert.ok(!lease.signal.aborted);
  const lost = once(lease.signal, "abort");
  const revoked = await fetch(`${addresses}/v1/machines/${machine}/-/leases/${lease.id}`, {
    method: "DELETE",
  });
  assert.equal(revoked.status, 204);
  await lost;
  assert.equal(lease.signal.reason.reason, "NOT_FOUND");
  await lease.revoke();
});

test("a session that expired while idle is replaced", async () => {
  const idle = new SeatsClient({ addresses, machine, sessionTtlMs: 1000 });
  assert.equal(await idle.buy({ seat: 8, customer: "ann" }), 7);
  await sleep(1500);
  assert.equal(await idle.buy({ seat: 9, customer: "ann" }), 8);
  await idle.close();
});
