// Decimals and dates as values of JavaScript. tests/typed/examples has their JSON and their keys.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Decimal, command, copy, t, table } from "../guest.js";
import { TestHost } from "../testing.js";

const d = (text) => new Decimal(text);
const EXACT = '"1969-12-31T23:59:59.999001Z"';

test("decimals calculate exactly, and keep their places", () => {
  const results = [
    d("0.1").plus("0.20"),
    d("0.05").minus(1),
    d("-19.99").times(3n),
    d("-0.5").times(0),
    d(2).dividedBy("-0.3", 3),
    d(5).round(2),
  ];
  assert.equal(results.join(" "), "0.30 -0.95 -59.97 0.0 -6.667 5.00");
  assert.deepEqual([d("9").compare("10"), d("-1.5").compare(-2), d("1.50").equals("1.5")], [-1, 1, true]);
  assert.notDeepEqual(d("1"), d("2"));
  assert.equal(JSON.stringify([d("1.50")]), '["1.50"]');
});

test("decimals round as Intl.NumberFormat does", () => {
  for (const roundingMode of ["halfExpand", "halfEven", "trunc", "expand", "floor", "ceil"]) {
    const { format } = new Intl.NumberFormat("en", {
      roundingMode,
      minimumFractionDigits: 1,
      maximumFractionDigits: 1,
      signDisplay: "negative",
    });
    for (let cents = -130; cents <= 130; cents++) {
      const text = (cents / 100).toFixed(2);
      assert.equal(`${d(text).round(1, roundingMode)}`, format(text), `${text} ${roundingMode}`);
    }
  }
});

test("operators and inexact numbers fail by name", () => {
  for (const [mistake, expected] of [
    [() => d(1) + d(2), /use plus/],
    [() => d(9) < d(10), /compare/],
    [() => Math.max(d(1), 2), /toNumber/],
    [() => d(1).times(1.19), /1.19 is not an exact decimal/],
    [() => d(1).dividedBy(3), /decimal places/],
    [() => d("9".repeat(100)).plus(1), /101 digits/],
    [() => Object.assign(d(1), { text: "2" }), /read only/],
    [() => t.decimal.encode(1.5), /new Decimal/],
    [() => t.date.encode(new Date(0)), /date such as .* the Date 1970/],
    [() => t.timestamp.encode(new Date(NaN)), /an invalid Date/],
  ])
    assert.throws(mistake, expected);
});

test("another copy of the library accepts a decimal", async () => {
  const other = await import("../decimal.js?copy");
  assert.equal(t.decimal.encode(new other.Decimal("1.5")), '"1.5"');
});

test("a Date keeps its microseconds until it is changed", () => {
  const time = t.timestamp.decode(EXACT);
  assert.deepEqual(time, new Date(-1));
  assert.equal(t.timestamp.encode(copy(time)), EXACT);
  time.setTime(0);
  assert.equal(t.timestamp.encode(time), '"1970-01-01T00:00:00Z"');
});

test("a Date that is changed in place must be stored, and an inner call's change is undone", () => {
  const lots = table("lots", t.decimal, t.record("lot", { ends: t.option(t.timestamp) }));
  const add = command({}, () => lots.set(d("1.50"), { ends: new Date(0) }));
  const lose = command({}, () => void lots.get(d("1.5")).ends.setUTCDate(2));
  const fail = command({}, ({ ends }) => assert.fail(`${ends.setUTCDate(2)}`));
  const undo = command({}, () => assert.throws(() => fail.run(lots.get(d("1.5"))), /86400000/));
  const host = new TestHost({ add, lose, undo });
  host.call(add);
  assert.throws(() => host.call(lose), /row 1.5 of the table lots was changed in place/);
  host.call(undo);
});
