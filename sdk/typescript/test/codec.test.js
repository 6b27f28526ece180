// The shared examples run in tests/typed/typescript. These tests cover what they cannot express.

import assert from "node:assert/strict";
import { test } from "node:test";

import { t } from "../codec.js";

test("an f32 is rounded once, and written with the fewest digits", () => {
  const cases = [
    // The nearest double is halfway between two floats.
    ["7.038531e-26", "7.038531e-26"],
    ["16777217.000000000000000001", "16777218"],
    ["-16777218.999999999999999999", "-16777218"],
    ["340282356779733661637539395458142568447", "3.4028235e+38"],
    // Two numbers are equally near.
    ["2097152.25", "2097152.2"],
    ["2097152.75", "2097152.8"],
    // Below a power of two the floats are closer together, so the nearest digits identify another one.
    ["1.262177448353619e-29", "1.2621775e-29"],
    ["-1e-60", "-0.0"],
  ];
  for (const [input, output] of cases) assert.equal(t.f32.encode(t.f32.decode(input)), output);
  assert.throws(() => t.f32.decode("340282356779733661637539395458142568448"), /range of f32/);
  const bits = new Uint32Array(1);
  for (bits[0] = 1; bits[0] < 0x7f800000; bits[0] += 1_000_003) {
    const [value] = new Float32Array(bits.buffer);
    assert.equal(t.f32.decode(t.f32.encode(value)), value);
  }
});

test("text that is not JSON is refused with its position", () => {
  const texts = ["", "[1,]", "[1 2]", "01", '{"a"}', "{a:1}", '"a', '"\\x"', '"\n"', "nul", "1 1", "-", "1."];
  for (const text of texts) assert.throws(() => t.u8.decode(text), /not JSON: .* at character \d/, text);
  assert.throws(() => t.u8.decode("\ufeff1"), /byte order mark/);
  for (const depth of [65, 100_000]) {
    assert.throws(() => t.u8.decode("[".repeat(depth) + "]".repeat(depth)), /more than 64 levels/);
  }
  assert.throws(() => t.u8.decode("[".repeat(64) + "]".repeat(64)), /expected u8/);
  assert.equal(t.string.decode('"a\\\\"'), "a\\");
});

test("a wrong value is refused with its path, shortened", () => {
  const Item = t.record("item", { nickName: t.option(t.string), size: t.u64 });
  const refused = (item, message) => assert.throws(() => t.list(Item).encode([{ size: 1n }, item]), message);
  refused({ size: 2 ** 53 }, /value\[1\]\.size: expected u64 .* as a bigint, found 9007199254740992/);
  refused(
    { size: 1n, nickname: "a" },
    /value\[1\]: unknown field "nickname": expected one of nickName, size/,
  );
  refused({ size: 1n, nickName: "\ud800" }, /nickName: expected string without lone surrogates/);
  refused({ size: "9".repeat(9999) }, ({ message }) => message.length < 200);
  assert.throws(
    () =>
      t.map(t.u64, t.bool).encode(
        new Map([
          [1, true],
          [1n, true],
        ]),
      ),
    /duplicate/,
  );
  assert.throws(() => t.list(t.u32).encode(new Array(1)), /value\[0\]/);
});

test("rows and answers may come from a newer machine", () => {
  const Rights = t.flags("rights", ["read"]);
  const Colour = t.enum("colour", ["red"]);
  const Shape = t.variant("shape", { point: t.none });
  const Thing = t.record("thing", { rights: Rights });
  assert.deepEqual(Thing.decode('{"rights":["fly","read"],"age":3}', "row"), { rights: new Set(["read"]) });
  assert.throws(() => Shape.decode('"line"', "row"), /unknown case "line"/);
  assert.deepEqual(Shape.decode('{"line":5}', "answer"), { tag: "$unknown", name: "line" });
  assert.equal(Colour.decode('{"rgb":[1,2,3]}', "answer"), "$unknown");
  assert.throws(() => Colour.encode("$unknown"), /unknown case/);
});

test("fields do not inherit from Object", () => {
  const Odd = t.record("odd", { constructor: t.option(t.u8) });
  assert.equal(Odd.encode({}), "{}");
  assert.equal(Odd.decode("{}").constructor, undefined);
});

test("types that WIT or JSON cannot express are refused by name", () => {
  assert.throws(() => t.record("a", { nick_name: t.u8 }), /record a: "nick_name" cannot be a name/);
  assert.throws(() => t.record("a", { b: "string" }), /record a: b: expected a type/);
  assert.throws(() => t.record("a", { b: t.list }), /record a: b: expected a type .* a function/);
  assert.throws(() => t.record("a", { userId: t.u8, userID: t.u8 }), /duplicate name user-id/);
  assert.throws(() => t.enum("a", ["b", "b"]), /enum a: duplicate name b/);
  assert.throws(() => t.variant("a", {}), /variant a is empty/);
  assert.throws(
    () =>
      t.flags(
        "a",
        Array.from({ length: 33 }, (_, n) => `f${n}`),
      ),
    /33 names.* 32/,
  );
  assert.throws(() => t.option(t.option(t.u8)), /use a variant/);
  assert.throws(() => t.list(t.u8), /t.bytes/);
  assert.throws(() => t.map(t.bool, t.u8), /strings or integers/);
});

test("both parsers give the same values and errors", () => {
  const Odd = t.record("odd", { constructor: t.option(t.u64), counts: t.option(t.map(t.s8, t.f32)) });
  const outcome = (text) => {
    try {
      return Odd.decode(text);
    } catch (error) {
      return error.message;
    }
  };
  const numbers = ["1", "1.5", "1e+21", "9007199254740992", "-1"];
  const texts = ["{}", '{"__proto__":1}', '{"counts":{"1":0.1,"-1":2}}', '{"counts":{"NaN":1}}'];
  for (const text of [...texts, ...numbers.map((number) => `{"constructor":${number}}`)]) {
    // White space leads to the library's own parser.
    assert.deepEqual(outcome(text), outcome(` ${text}`), text);
  }
});
