// The machine of the folder `orders` on a real node, as the machines ts-orders and ts-stock.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

const [url] = process.argv.slice(2);
const HOUR_MS = 3_600_000;

/**
 * @param {string} name
 * @param {object} args
 */
async function call(name, args) {
  const response = await fetch(`${url}/v1/machines/ts-orders/${name}`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify(args),
  });
  return { isOk: response.ok, text: await response.text() };
}

/**
 * Places an order, and returns its steps once it has `length` of them.
 * @param {{id: number, stock: string, count: number, limitMs: number}} order
 * @param {number} length
 * @returns {Promise<string[]>}
 */
async function stepsOf({ limitMs, ...order }, length) {
  const placed = await call("place", { ...order, "limit-ms": limitMs });
  assert.ok(placed.isOk, placed.text);
  const deadline = Date.now() + 60_000;
  for (;;) {
    const steps = JSON.parse((await call("steps", { id: order.id })).text);
    if (steps.length >= length) return steps;
    assert.ok(Date.now() < deadline, `the order has only the steps ${JSON.stringify(steps)}`);
    await sleep(20);
  }
}

test("a message, a webhook and a timer each reach their task", async () => {
  const steps = await stepsOf({ id: 1, stock: "ts-stock", count: 2, limitMs: 300 }, 3);
  assert.deepEqual(steps.sort(), ["expired", "payment unknown-receiver", "reserved 2 for ts-orders"]);
});

test("a reply has the typed error or the status, and cancels the timer", async () => {
  const refused = await stepsOf({ id: 2, stock: "ts-stock", count: 4, limitMs: HOUR_MS }, 1);
  assert.deepEqual(refused, ["refused 3, cancelled: true"]);
  const unknown = await stepsOf({ id: 3, stock: "no-such-machine", count: 1, limitMs: HOUR_MS }, 1);
  assert.deepEqual(unknown, ["unknown-receiver 0, cancelled: true"]);
});

test("the machine catches the failures of the outbox", async () => {
  const order = { id: 4, stock: "ts-stock", count: 1, "limit-ms": HOUR_MS };
  assert.match((await call("place", { ...order, stock: "No name" })).text, /bad-name/);
  assert.match((await call("place", { ...order, "limit-ms": "18446744073709551615" })).text, /too-far/);
});
