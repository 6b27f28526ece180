import assert from "node:assert/strict";
import { test } from "node:test";

import * as seats from "./build/machine.js";
import { TestHost } from "./build/statehouse/testing.js";

test("a seat is sold once", () => {
  const host = new TestHost(seats, { init: { seats: 3 } });
  assert.equal(host.call(seats.buy, { seat: 2, customer: "ann" }), 1);
  assert.throws(() => host.call(seats.buy, { seat: 2, customer: "ann" }), {
    data: { tag: "taken", value: "ann" },
  });
  assert.throws(() => host.call(seats.buy, { seat: 4, customer: "bob" }), {
    data: { tag: "unknownSeat", value: 4 },
  });
});

test("a hold ends unless its customer buys the seat", () => {
  const host = new TestHost(seats, { init: { seats: 3 } });
  for (const seat of [1, 2]) host.call(seats.hold, { seat, customer: "ann", seconds: 60 });
  host.call(seats.buy, { seat: 1, customer: "ann" });
  host.advance(59_999);
  assert.throws(() => host.call(seats.buy, { seat: 2, customer: "bob" }), {
    data: { tag: "taken", value: "ann" },
  });
  host.advance(1);
  assert.deepEqual(host.events.at(-1), { revision: 5n, key: "2", event: { tag: "released", value: 2 } });
  assert.deepEqual(host.call(seats.bookings, { limit: 9 }), [{ seat: 1, customer: "ann", sold: true }]);
});
