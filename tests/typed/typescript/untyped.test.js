// The test host of projects on bytes, which `run` copies beside this file.

import assert from "node:assert/strict";
import { test } from "node:test";

import {
  currentVerdict,
  emit,
  events,
  get,
  grantAccess,
  hosted,
  outbox,
  schedule,
  set,
  user,
} from "./host.js";

const context = { time: 5n };
const apply = (run, more) =>
  hosted({ behavior: { apply: run }, ...more }).apply(context, { val: Uint8Array.of(1, 2) });
const [first, second] = [Uint8Array.of(0x80), Uint8Array.of(0x81)];

test("a global fails by name, unless the machine is resident", () => {
  let count = 0;
  assert.throws(() => apply(() => `${++count}`), /in a global/);
  assert.throws(() => apply(() => set(first, Uint8Array.of(++count))), /in a global/);
  assert.equal(
    apply(() => `${++count}`, { snapshot: {} }),
    "5",
  );
});

test("a call takes effect once, at the log's time, and a refusal not at all", () => {
  const change = (_, { val }) => {
    set(first, Uint8Array.of((get(first)?.[0] ?? 0) + 1));
    emit("put", first, val.reverse());
    return `${schedule(first, 0n, 0n)} ${Date.now()}`;
  };
  const refusal = { code: 1, message: "no" };
  assert.throws(
    () =>
      apply((...values) => {
        change(...values);
        throw refusal;
      }),
    refusal,
  );
  assert.equal(apply(change), "1 5");
  get(first).fill(9);
  assert.deepEqual(
    [get(first), get(second), events.length, outbox.size],
    [Uint8Array.of(1), undefined, 1, 1],
  );
});

test("an async function runs once, and its refusal is undone", async () => {
  const refuse = async () => {
    set(second, await first);
    throw { code: 1 };
  };
  await assert.rejects(apply(refuse), { code: 1 });
  assert.equal(get(second), undefined);
});

test("a query that grants access runs again without its caller", () => {
  const query = (rest) => {
    const behavior = { query: () => (currentVerdict() ? rest() : (grantAccess(first) ?? "")) };
    return hosted({ behavior }).query(context, second);
  };
  assert.throws(() => query(user), /has no user/);
  assert.deepEqual(query(currentVerdict), first);
});
