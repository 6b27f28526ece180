// The unchanged parts of a live answer stay the same objects.

import assert from "node:assert/strict";
import { test } from "node:test";

import { t } from "../codec.js";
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

test("values that the codec tells apart are never equal, for each of its types", () => {
  const time = (fraction) => `"2030-01-01T00:00:00${fraction}Z"`;
  const times = ["", ".123", ".123001", ".123002", ".123999", ".124"].map(time);
  const uuid = (end) => `"00000000-0000-0000-0000-00000000000${end}"`;
  const cases = {
    none: [t.tuple(t.result(t.none, t.none)), '[{"ok":null}]', '[{"err":null}]'],
    bool: [t.bool, "true", "false"],
    ...Object.fromEntries(["u8", "u16", "u32", "s8", "s16", "s32"].map((it) => [it, [t[it], "0", "1"]])),
    u64: [t.u64, '"18446744073709551614"', '"18446744073709551615"'],
    s64: [t.s64, '"-9007199254740992"', '"-9007199254740993"'],
    f32: [t.f32, "0", "-0.0", "1", "1.0000001"],
    f64: [t.f64, "0", "-0.0", "1", "1.0000000000000002"],
    char: [t.char, '"a"', '"A"'],
    string: [t.string, '"\u00e9"', '"e\u0301"'],
    bytes: [t.bytes, '""', '"AA=="', '"gA=="', '"gQ=="'],
    timestamp: [t.timestamp, ...times, '"1969-12-31T23:59:59.999001Z"', '"1969-12-31T23:59:59.999002Z"'],
    date: [t.date, '"2030-01-01"', '"2030-01-02"'],
    decimal: [t.decimal, '"1"', '"1.0"', '"1.00000000000000000001"'],
    uuid: [t.uuid, uuid(1), uuid(2)],
    list: [t.list(t.option(t.u8)), "[]", "[null]", "[null,null]"],
    option: [t.option(t.string), "null", '""', '"undefined"'],
    tuple: [t.tuple(t.string, t.string), '["a,b",""]', '["a","b,"]'],
    map: [t.map(t.string, t.timestamp), "{}", ...times.map((it) => `{"a":${it}}`)],
    result: [t.result(t.u8, t.u8), '{"ok":1}', '{"err":1}'],
    record: [t.record("row", { at: t.timestamp }), ...times.map((it) => `{"at":${it}}`)],
    variant: [t.variant("either", { a: t.u8, b: t.u8 }), '{"a":1}', '{"b":1}'],
    enum: [t.enum("letter", ["a", "b"]), '"a"', '"b"'],
    flags: [t.flags("letters", ["a", "b"]), "[]", '["a"]', '["b"]', '["a","b"]'],
  };
  assert.deepEqual(Object.keys(cases).sort(), Object.keys(t).sort());
  for (const [type, ...texts] of Object.values(cases)) {
    for (const former of texts) {
      for (const next of texts) {
        const row = { value: type.decode(former) };
        const [kept] = keepUnchanged([row], [{ value: type.decode(next) }]);
        assert.deepEqual(
          [type.encode(kept.value), kept === row],
          [type.encode(type.decode(next)), former === next],
        );
      }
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
  const decode = () => [{ tags: [1, 2] }, { id: 1 }, { id: 2 }, { id: 2 }, new Date(0)];
  const former = decode();
  former[0].tags.reverse();
  former[1].list = former;
  former[4].setTime(NaN);
  const next = keepUnchanged(former, decode());
  assert.deepEqual([next, next.map((row) => former.indexOf(row))], [decode(), [-1, -1, 2, 3, -1]]);
});
