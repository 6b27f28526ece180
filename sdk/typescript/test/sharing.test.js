// The unchanged parts of a live answer stay the same objects.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Decimal } from "../decimal.js";
import { keepUnchanged } from "../sharing.js";

/** Values that are all different, and easy to confuse. */
const values = () => [
  ...[
    0,
    -0,
    0n,
    "0",
    NaN,
    null,
    undefined,
    "undefined",
    false,
    "",
    "#1",
    [],
    [undefined],
    ["a,b"],
    ["a", "b"],
  ],
  ...[
    {},
    { a: undefined },
    { a: 1 },
    { b: 1 },
    new Date(0),
    new Date(1),
    new Decimal("1.0"),
    new Decimal("1.00"),
  ],
  ...[Uint8Array.of(), Uint8Array.of(0), new Set(), new Set(["a"]), new Map(), new Map([["a", [1]]])],
  new Map([["a", 1]]),
];

test("a row stays exactly if it is equal", () => {
  for (const [at, former] of values().entries()) {
    for (const [other, value] of values().entries()) {
      const row = { value: former };
      const [kept] = keepUnchanged([row], [{ value }]);
      assert.deepEqual([kept, kept === row], [{ value }, at === other]);
    }
  }
});

test("rows stay through seeded changes, insertions, deletions and moves", () => {
  let seed = 1;
  const random = (end) => {
    seed = (seed * 48_271) % 2_147_483_647;
    return seed % end;
  };
  const ids = Array.from({ length: 50 }, (_, id) => id);
  const decode = () => ({ rows: ids.map((id) => ({ id, value: values()[id % 30] })) });
  let former = decode();
  for (let id = 50; id < 250; id++) {
    const removed = ids.splice(random(ids.length), random(2));
    ids.splice(random(ids.length), 0, ...[[], [id], removed][random(3)]);
    const next = keepUnchanged(former, decode());
    assert.deepEqual(next, decode());
    for (const row of next.rows) assert.equal(former.rows.includes(row), row.id !== id);
    former = next;
  }
});

test("a program's changes to an answer do not reach the next one, and equal rows stay apart", () => {
  const decode = () => [{ tags: [1, 2] }, { id: 1 }, { id: 2 }, { id: 2 }];
  const former = decode();
  former[0].tags.reverse();
  former[1].list = former;
  const next = keepUnchanged(former, decode());
  assert.deepEqual([next, next.map((row) => former.indexOf(row))], [decode(), [-1, -1, 2, 3]]);
});
