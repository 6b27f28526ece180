// Compares the engine's codec with the general one, on generated types, values and damaged bytes. It runs inside
// the engine. The engine's codec must handle each plain value, and may decline anything else, but never differ.

import { encodeRow, t } from "../../../../sdk/typescript/codec.js";
import { Decimal } from "../../../../sdk/typescript/decimal.js";
import { fromMicroseconds, microsecondsOf } from "../../../../sdk/typescript/everyday.js";
import { textToBinary } from "../../../../sdk/typescript/json.js";
import { decodeKey, encodeKey, isKeyType, lettersOf } from "../../../../sdk/typescript/keys.js";
import { accelerate, arrayOf, newPlan, planOf, textOf } from "../../../../sdk/typescript/native.js";

let state = 1;

function below(end) {
  state ^= state << 13;
  state ^= state >>> 17;
  state ^= state << 5;
  return (state >>> 0) % end;
}

const pick = (items) => items[below(items.length)];
const several = (count, make) => Array.from({ length: count }, (_, at) => make(at));
const word = (letters, length) => several(length, () => pick(letters)).join("");
const bits = () => (BigInt(below(2 ** 32)) << 32n) | BigInt(below(2 ** 32));

const ALPHABETS = [
  "ab !#[]\x7f",
  'abcdefg"\\/\0\x01\b\n\x1f',
  "aé\x80ÿ\0",
  'aé"ĀЖ\u07ff\u0800\ud7ff\ue000\ufeff\uffff😀\u{10ffff}',
];
const NAMES = ["a", "ab", "nickName", "tag", "value", "length", "HTTP"];
const MAP_KEYS = ["0", "2", "10", "01", "-1", "4294967294", "4294967295", "__proto__", "\uffff", "😀", ""];
const [FIRST_US, SPAN_US] = [-62_135_596_800_000_000n, 315_537_897_600_000_000n];

function time() {
  const unit = pick([1n, 1000n, 1_000_000n]);
  const leapDay = BigInt(Date.UTC(pick([1900, 2000, 2023, 2024]), 1, 28 + below(3))) * 1000n - FIRST_US;
  return fromMicroseconds(
    FIRST_US +
      (pick([0n, SPAN_US - 1n, -FIRST_US - 1n, leapDay, bits() % SPAN_US, bits() % SPAN_US]) / unit) * unit,
  );
}

function integer(kind) {
  const width = Number(kind.slice(1));
  const raw = pick([
    bits() >> BigInt(below(64)),
    pick([0n, 1n << BigInt(width - 1), 1n << 31n]) - pick([0n, 1n]),
  ]);
  const cut = raw & ((1n << BigInt(width)) - 1n);
  const value = kind[0] === "s" && cut >> BigInt(width - 1) ? cut - (1n << BigInt(width)) : cut;
  return width === 64 ? value : Number(value);
}

const SCALARS = {
  bool: () => below(2) === 0,
  f64: () =>
    pick([
      0,
      -0,
      1e21,
      5e-324,
      Number.MAX_VALUE,
      pick([Infinity, -Infinity]),
      below(1000),
      (below(2 ** 32) - 2 ** 31) * 10 ** (below(80) - 40),
    ]),
  f32: () =>
    pick([
      pick([0, -0, 1e-50, 3.4028234e38, Infinity]),
      2 ** (below(277) - 149),
      below(1000) / 100,
      below(2 ** 24) * 2 ** (below(20) - 10),
      (below(2 ** 32) - 2 ** 31) * 10 ** (below(80) - 54),
    ]),
  // The sum of long strings is a rope.
  string: () =>
    word([...pick(ALPHABETS)], below(20)).repeat(below(30) ? 1 : 70) + "z".repeat(below(30) ? 0 : 600),
  bytes: () => Uint8Array.from(several(below(8), () => pick([0, 255, below(256)]))),
  timestamp: time,
  date: () => time().toISOString().slice(0, 10),
  decimal: () =>
    new Decimal(
      pick(["", "-"]) +
        pick(["0", `1${word("009", pick([0, 3, 49]))}`]) +
        pick(["", `.${word("005", pick([1, 3, 50]))}`]),
    ),
  uuid: () => [8, 4, 4, 4, 12].map((length) => word("019af", length)).join("-"),
  ...Object.fromEntries(
    "u8 u16 u32 u64 s8 s16 s32 s64".split(" ").map((kind) => [kind, () => integer(kind)]),
  ),
};

function newType(depth) {
  if (depth === 0) return t[below(5) ? pick(Object.keys(SCALARS)) : "string"];
  const inner = () => newType(below(depth));
  const except = (kind) => [inner(), t.string].find((type) => type.kind !== kind);
  const option = () => t.option(except("option"));
  const orNone = () => (below(3) ? pick([inner, option])() : t.none);
  const withDefault = (type) => type.default(newValue(type));
  const field = (name) => pick([inner, option, () => withDefault(except("option"))])().formerly(`${name}0`);
  const names = NAMES.filter((_, at) => at === 1 || below(2));
  const members = (make) => Object.fromEntries(names.map((name) => [name, make(name)]));
  const record = () => t.record("r", members(field));
  return pick([
    option,
    record,
    record,
    () => t.list(except("u8")),
    () => t.map(t.string, pick([inner, option])()),
    () => t.map(pick([t.u8, t.s32, t.u32, t.u64, t.s64]), inner()),
    () => t.tuple(...several(1 + below(3), inner)),
    () => t.variant("v", members(orNone)),
    () => t.result(orNone(), orNone()),
    () => t.enum("e", names),
  ])();
}

/** Values that are invalid or unusual, each made from a valid one. */
const ODD = [
  () =>
    pick([
      undefined,
      null,
      true,
      -1,
      -0,
      0.5,
      256,
      2 ** 32,
      2 ** 53,
      NaN,
      -Infinity,
      1n,
      -1n,
      2n ** 63n,
      2n ** 64n,
      -(2n ** 63n) - 1n,
    ]),
  () =>
    pick([
      "",
      "\ud800",
      "a\udc00\udc00",
      "\ud800a",
      {},
      [],
      new Map(),
      new Array(2),
      new Date(NaN),
      new Date(3e14),
      Symbol.iterator,
    ]),
  (value) => (typeof value === "string" ? damage(value) : new Proxy(Object(value), {})),
  (value) => (Object.isExtensible(value) ? Object.assign(value, { other: 1 }) : { ...value }),
  (value) => Object.create(Object(value)),
  (value) => Object.fromEntries(Object.entries(Object(value)).reverse().slice(below(2))),
  (value) => Object.defineProperty({ ...value }, "ab", { get: () => value?.ab, enumerable: true }),
  (value) => {
    if (Array.isArray(value)) value.length++;
    else if (value instanceof Map) for (const [key, each] of [...value]) value.set(Number(key), each);
    else if (value instanceof Date) value.setTime(value.getTime() + 1);
    else Reflect.deleteProperty(Object(value), "ab");
    return value;
  },
];

function newValue(type, isOdd) {
  if (isOdd && below(3) === 0) return pick(ODD)(newValue(type));
  const { kind, children, definition } = type;
  const inner = (each) => newValue(each, isOdd);
  if (kind === "_" || kind === "option") return children[0] && below(3) ? inner(children[0]) : undefined;
  if (kind in SCALARS) return SCALARS[kind]();
  if (kind === "map") {
    const key = () => (children[0] === t.string && below(2) ? pick(MAP_KEYS) : inner(children[0]));
    return new Map(several(below(5), () => [key(), inner(children[1])]));
  }
  if (kind === "tuple") return children.map(inner);
  if (kind === "list")
    return several(children[0].kind in SCALARS && below(40) === 0 ? 99 + below(4) : below(3), () =>
      inner(children[0]),
    );
  if (kind === "record")
    return Object.fromEntries(definition.members.map((field) => [field.key, inner(field.type)]));
  const member = pick(
    definition?.members ?? children.map((side, at) => ({ key: ["ok", "err"][at], type: side })),
  );
  return kind === "enum" ? member.key : { tag: member.key, value: inner(member.type) };
}

const PIECES = [
  ...'"\\{}[],:-+.0129eE= \0\x01\x80\xc2\xe0\xf0\xff',
  "",
  "null",
  "\\u00e9",
  "\\u00",
  "\\ud800",
  "\xc0\x80",
  "\xe0\x9f\xbf",
  "\xed\xa0\x80",
  "\xf0\x8f\xbf\xbf",
  "\xf4\x90\x80\x80",
];

function damage(text) {
  const at = below(text.length + 1);
  const [head, tail] = [text.slice(0, at), text.slice(at)];
  const splice = () => pick(PIECES) + tail.slice(below(3));
  return (
    head +
    pick([
      splice,
      splice,
      () => "",
      () => String.fromCharCode((tail.charCodeAt(0) + pick([1, -1, below(256)])) & 255) + tail.slice(1),
      () => tail.replace('":', '0":'),
      () => tail.replace(/,"[^,}]*/, pick(["", "$&$&"])),
    ])()
  );
}

/** Returns a text that differs for values that a machine can tell apart. */
function shown(value) {
  if (typeof value !== "object" || value === null)
    return `${typeof value} ${Object.is(value, -0) ? "-0" : escape(String(value))}`;
  if (value instanceof Map) return `Map ${shown([...value])}`;
  if (value instanceof Date) return `Date ${value.getTime()} ${microsecondsOf(value)}`;
  return `${value.constructor.name} ${Object.isFrozen(value)} {${Object.entries(value).map(([key, each]) => `${key}: ${shown(each)}`)}}`;
}

/** Returns the numbers of results that agreed and that were declined. */
export function compare(seed, count) {
  const counts = { agreed: 0, declined: 0 };
  for (let round = 0; round < count; round++) {
    state = Math.imul(seed * 100_003 + round, 0x9e3779b1) || 1;
    const type = newType(pick([0, 0, 1, 1, 2, 3]));
    compareType(type, (name, isRequired, found, general) => {
      counts[found === null ? "declined" : "agreed"]++;
      if (found === null && !isRequired) return;
      let expected;
      try {
        expected = shown(general());
      } catch (error) {
        expected = String(error);
      }
      if (shown(found) === expected) return;
      throw new Error(
        `SEED=${seed} COUNT=${round + 1}: ${name} of ${type.wit()} gives ${shown(found)}, not ${expected}`,
      );
    });
  }
  return JSON.stringify(counts);
}

function compareType(type, check) {
  const native = (operation, argument, plan = planOf(type)) =>
    accelerate(operation, plan, "", () => null)(argument);
  const indexed =
    type.kind === "record" ? type.definition.members.filter((field) => lettersOf(field.type)).reverse() : [];
  // Unlike a string, an array has no byte after its end, so the sanitizer sees each read beyond it.
  const variants = (bytes) => [bytes, ...several(12, () => arrayOf(damage(bytes)))];
  for (let round = 0; round < 12; round++) {
    const isPlain = round < 4;
    const value = newValue(type, !isPlain);
    const [json, sorted] = [native("writeRow", value), native("write", value)];
    check("writeRow", isPlain, json, () => textToBinary(encodeRow(type, value, "")));
    check("write", isPlain, sorted, () => textToBinary(type.encode(value)));
    for (const bytes of isPlain ? [sorted, ...variants(json)] : [json ?? ""]) {
      const isRow = below(2) === 0;
      check(
        "read",
        isPlain && bytes === json && (isRow || json === sorted),
        native(isRow ? "readRow" : "read", bytes),
        () => type.decode(textOf(bytes), isRow ? "row" : "strict"),
      );
    }
    const answer = native("writeAnswer", value);
    check("writeAnswer", isPlain, answer instanceof Uint8Array ? textOf(answer) : answer, () =>
      type.encode(value),
    );
    check(
      "writeText",
      isPlain && type === t.string,
      native("writeText", value),
      () => t.string.encode(value) && textToBinary(value),
    );
    check("entry", isPlain && indexed.length > 0, native("writeKey", value, newPlan("record", indexed)), () =>
      indexed
        .map((field) => field.type.encode(value[field.key]) && encodeKey(field.type, value[field.key]))
        .join(""),
    );
    if (!isKeyType(type) && !lettersOf(type)) continue;
    const key = native("writeKey", value);
    check("writeKey", isPlain, key, () => type.encode(value) && encodeKey(type, value));
    for (const bytes of isPlain && isKeyType(type) ? variants(key) : []) {
      const isRequired = bytes === key && !/decimal|list/.test(type.wit());
      check("readKey", isRequired, native("readKey", bytes), () =>
        decodeKey(type, String.fromCharCode(...arrayOf(bytes)), 0),
      );
    }
  }
}

/** The first run creates the engine's lazy objects, so only a second one shows a leak. */
export function withoutLeaks(compare, seed, count, countAllocations) {
  const counts = compare(seed, count);
  const before = countAllocations();
  compare(seed, count);
  const leaked = countAllocations() - before;
  if (leaked !== 0) throw new Error(`SEED=${seed} COUNT=${count}: ${leaked} allocations leaked`);
  return counts;
}
