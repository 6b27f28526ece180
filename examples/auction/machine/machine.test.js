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
    const [{ leader, price }] = host.call(auction.endingSoon, {}).rows;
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

function sellLamp() {
  const { host, bid } = offerLamp();
  bid("Bob", 50);
  host.advance(60_000);
  assert.throws(() => bid("Bob", 70), { data: { tag: "closed" } });
  return { host, charge: host.outbox[0], payment: () => host.call(auction.myBids)[0].payment };
}

const intent = (status) => ({ id: "pi_1", status, metadata: { lot: "1" } });

test("the timer closes the lot, and the winner sees that the card was declined", () => {
  const { host, charge, payment } = sellLamp();
  assert.match(charge.text, /^amount=1000&currency=eur&customer=login%3ABob&/);
  const body = JSON.stringify({ error: { payment_intent: intent("requires_payment_method") } });
  host.settle(charge.id, { status: "refused", code: 402, body });
  assert.equal(payment(), "declined");
});

test("an event may overtake the response", () => {
  const { host, charge, payment } = sellLamp();
  const event = { type: "payment_intent.succeeded", data: { object: intent("succeeded") } };
  host.call(auction.paymentEvent, { body: JSON.stringify(event) });
  host.settle(charge.id, { body: JSON.stringify(intent("processing")) });
  assert.equal(payment(), "paid");
});

test("a payment whose event is lost is looked up", () => {
  const { host, charge, payment } = sellLamp();
  host.settle(charge.id, { body: JSON.stringify(intent("processing")) });
  host.call(auction.reconcile);
  assert.deepEqual(host.outbox[0].request.path, ["v1", "payment_intents", "pi_1"]);
  host.settle(host.outbox[0].id, { body: JSON.stringify(intent("succeeded")) });
  assert.equal(payment(), "paid");
});

test("a charge with an unknown outcome is repeated only while the service knows its key", () => {
  const { host, charge, payment } = sellLamp();
  host.settle(charge.id, { status: "unknown" });
  host.call(auction.reconcile);
  assert.deepEqual([payment(), host.outbox[0].request.headers], ["due", charge.request.headers]);
  host.advance(24 * 3600 * 1000);
  host.call(auction.reconcile);
  assert.deepEqual([payment(), host.outbox], ["unknown", []]);
});
