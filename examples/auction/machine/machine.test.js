import assert from "node:assert/strict";
import { test } from "node:test";

import * as auction from "#project/machine.js";
import { TestHost } from "#project/statehouse/testing.js";

function offerLamp() {
  const host = new TestHost(auction);
  const as = (name) => Object.assign(host, { user: `login:${name}`, claims: { name } });
  const id = as("Ann").call(auction.offer, { title: "Lamp", price: 10, seconds: 60 });
  const bid = (name, maximum) => {
    as(name).call(auction.bid, { id, maximum });
    const [{ leader, price }] = host.call(auction.endingSoon);
    return `${leader} ${price}`;
  };
  return { host, bid };
}

test("the price follows the second highest maximum, and the earlier of equal bids leads", () => {
  const { bid } = offerLamp();
  assert.equal(bid("Bob", 50), "Bob 10");
  assert.equal(bid("Cleo", 30), "Bob 31");
  assert.equal(bid("Bob", 60), "Bob 31");
  assert.equal(bid("Cleo", 60), "Bob 60");
  assert.equal(bid("Cleo", 99), "Cleo 61");
  assert.throws(() => bid("Bob", 61), { data: { tag: "tooLow", value: 62n } });
  assert.throws(() => bid("Ann", 200), { data: { tag: "ownLot" } });
});

test("the timer closes the lot, and the winner sees the payment's outcome", () => {
  const { host, bid } = offerLamp();
  bid("Bob", 50);
  host.advance(60_000);
  assert.throws(() => bid("Bob", 70), { data: { tag: "closed" } });
  const [payment] = host.outbox;
  assert.deepEqual(JSON.parse(payment.text), { lot: 1, user: "login:Bob", euros: 10 });
  host.settle(payment.id, { status: "refused", code: 402 });
  assert.deepEqual(host.call(auction.myBids)[0].bid, { maximum: 50, payment: "declined" });
});
