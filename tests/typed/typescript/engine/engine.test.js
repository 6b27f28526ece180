// Compares the committed engine with Node.js on generated dates, numbers and texts. SEED and COUNT select other cases.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { fileURLToPath } from "node:url";

import { KINDS, play } from "./cases.js";

process.env["TZ"] = "UTC";
const [seed, count] = [Number(process.env["SEED"] ?? 1), Number(process.env["COUNT"] ?? 1000)];
const path = (/** @type {string} */ name) => fileURLToPath(new URL(name, import.meta.url));

const module = new WebAssembly.Module(readFileSync(path("../../../../guests/quickjs/quickjs.wasm")));
const bytesAt = (at = 0, length = 0) => Buffer.from(engine.memory.buffer, at, length);
const keyAt = (at = 0, length = 0) => bytesAt(at, length).toString("hex");
const setWords = (at = 0, words = [0]) => new Uint32Array(engine.memory.buffer, at, words.length).set(words);
/** @type {Map<string, Buffer>} */
const rows = new Map();

/**
 * Copies bytes into the engine, and returns their address and length.
 * @param {Buffer} bytes
 */
function give(bytes) {
  const at = engine.cabi_realloc(0, 0, 1, bytes.length);
  bytes.copy(bytesAt(at, bytes.length));
  return [at, bytes.length];
}

/** @type {(start: string, end: string) => [string, Buffer][]} */
const rowsIn = (start, end) =>
  [...rows].filter(([key]) => start <= key && key < end).sort(([one], [other]) => (one < other ? -1 : 1));

/** @type {Record<string | symbol, (...words: number[]) => unknown>} */
const store = {
  set: (key, keyLength, value, length) =>
    rows.set(keyAt(key, keyLength), Buffer.from(bytesAt(value, length))),
  delete: (key, length) => rows.delete(keyAt(key, length)),
  "delete-span"(start, startLength, _, end, endLength) {
    for (const [key] of rowsIn(keyAt(start, startLength), keyAt(end, endLength))) rows.delete(key);
  },
  get(key, keyLength, result) {
    const row = rows.get(keyAt(key, keyLength));
    setWords(result, row ? [1, ...give(row)] : [0]);
  },
  scan(start, startLength, _, end, endLength, limit, isBackward, result) {
    const all = rowsIn(keyAt(start, startLength), keyAt(end, endLength));
    let bytes = 0;
    const words = (isBackward ? all.reverse() : all).slice(0, limit).flatMap(([key, row]) => {
      if (bytes >= 1 << 20) return [];
      bytes += key.length / 2 + row.length;
      return [...give(Buffer.from(key, "hex")), ...give(row)];
    });
    setWords(result, [give(Buffer.from(Uint32Array.from(words).buffer))[0], words.length / 4]);
  },
};
/** The engine itself reads the clock and random bytes, which stay 0. */
const imports = new Proxy({}, { get: () => new Proxy({}, { get: (_, name) => store[name] ?? (() => 0) }) });
/** @type {any} */
const engine = new WebAssembly.Instance(module, imports).exports;

/**
 * Calls the engine by the canonical ABI. The first query is the bundle.
 * @param {string} text
 */
function query(text) {
  const bytes = Buffer.from(text);
  const at = engine.cabi_realloc(0, 0, 1, bytes.length);
  new Uint8Array(engine.memory.buffer).set(bytes, at);
  const result = engine["statehouse:machine/behavior@0.1.0#query"](0n, 0n, 0n, at, bytes.length);
  const isRefused = new Uint8Array(engine.memory.buffer)[result] === 1;
  const [start, length] = new Uint32Array(engine.memory.buffer, result + (isRefused ? 8 : 4), 2);
  const answer = Buffer.from(engine.memory.buffer, start, length).toString();
  assert.ok(!isRefused, answer);
  return answer;
}

query(
  String(
    execFileSync("esbuild", [path("machine.js"), "--bundle", "--format=esm", "--external:statehouse:*"]),
  ),
);

/** Texts with a part that Node.js misreads or lacks. A test below has their times. */
const EXTENDED = /t\d[\d:.]+[+-]\d\d$|:\d+:\d+[^\d\s+-]/i;
const PADDED_YEAR = /(?<![\d+])00\d\d(?!\d)/;

/**
 * The differences that the language allows, and that give no wrong result.
 * @type {Record<string, (found: any, expected: any, values: any[]) => boolean>}
 */
const ALLOWED = {
  damagedDateTexts: (found, expected, [text]) =>
    found === "NaN" || PADDED_YEAR.test(text) || (expected === "NaN" && EXTENDED.test(text)),
  dateFormats: (found, expected) => `${found} (Coordinated Universal Time)` === expected,
  approximateMath: (found, expected) => Math.abs(found - expected) <= 2 * Number.EPSILON * Math.abs(expected),
};

for (const kind of Object.keys(KINDS)) {
  test(`the engine answers like Node.js: ${kind}`, () => {
    const found = JSON.parse(unescape(query(`play("${kind}", ${seed}, ${count})`)));
    /** @type {[unknown[], unknown][]} */
    const cases = JSON.parse(unescape(play(kind, seed, count)));
    const differences = cases.flatMap(([values, node], at) => {
      const isSame = JSON.stringify(found[at]) === JSON.stringify([values, node]);
      const engine = found[at][1];
      return isSame || ALLOWED[kind]?.(engine, node, values) ? [] : JSON.stringify({ values, node, engine });
    });
    const again = `SEED=${seed} COUNT=${count} tests/typed/typescript/run engine`;
    assert.equal(differences.length, 0, [again, ...differences.slice(0, 20)].join("\n"));
  });
}

test("offsets west of Greenwich are read, and so are the unambiguous forms that Node.js lacks", () => {
  for (const time of [
    " 10:00:00-05:00",
    " 07:00:00-0800",
    "T10:00-05",
    "T10:00\u221205:00",
    " 16:00 CET",
    " 15:00:00,000",
    " 3:00:00PM",
  ]) {
    assert.equal(query(`new Date("2024-03-05${time}").toJSON()`), "2024-03-05T15:00:00.000Z", time);
  }
  assert.equal(query('new Date("0001-01-01 00:00:00").toJSON()'), "0001-01-01T00:00:00.000Z");
});

test("deep JSON and the legacy properties of RegExp fail by name", () => {
  assert.match(query('JSON.parse("[".repeat(100000))'), /RangeError: .* more than 2000 levels/);
  assert.match(query('/(a)/.test("a") && RegExp.$1'), /RegExp.\$1 is not available/);
});

test("the engine's codec agrees with the general one", () => {
  assert.match(query(`compare(${seed}, ${count})`), /^{"agreed":[1-9]\d*,"declined":[1-9]\d*}$/);
});

test("the engine reads the row of a current entry, and declines a stale one", () => {
  assert.equal(query("compareEntries()"), "120");
});

test("the engine's tables give the same results, rows and errors as the library's", () => {
  assert.equal(query(`compareTables(${seed}, ${count})`), "accepted,already has,not stored,read twice");
});

test("the objects of the top level can change, and outlive collections of garbage", () => {
  query("frozen.list.push({ number: 2 }), frozen.self = frozen, globalThis.first = frozen.list.shift()");
  const before = engine.memory.buffer.byteLength;
  const litter =
    "for (let n = 0; n < 3000; n++) { const cycle = [frozen, new Uint8Array(1e5)]; cycle.push(cycle) }";
  assert.equal(query(`(() => { ${litter} })()`), "undefined");
  assert.ok(engine.memory.buffer.byteLength < before + 1e8);
  assert.equal(query("JSON.stringify([first, frozen.self.list])"), '[{"number":1},[{"number":2}]]');
});

test("every power of two has the shortest digits", () => {
  const powers = () => Array.from({ length: 2098 }, (_, at) => 2 ** (at - 1074)).join();
  assert.deepEqual(query(`(${powers})()`).split(","), powers().split(","));
});
