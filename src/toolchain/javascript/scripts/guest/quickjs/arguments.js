// Checks and converts the arguments of the engine's native functions. `guests/quickjs/imports.c` names a
// converter for each parameter, and takes only a Uint8Array, a BigInt, `undefined` or arrays of those from it.

import { encode } from "statehouse:engine";

import { shown } from "../crash.js";

/** @param {unknown} value */
function viewOf(value) {
  if (value instanceof ArrayBuffer) return new Uint8Array(value);
  if (ArrayBuffer.isView(value)) return new Uint8Array(value.buffer, value.byteOffset, value.byteLength);
  return undefined;
}

/** @param {unknown} value */
export function bytes(value) {
  const view = viewOf(value);
  if (view) return view;
  if (Array.isArray(value) && value.every((each) => each === (each & 0xff))) return Uint8Array.from(value);
  const found = typeof value === "string" ? "a string: encode it with new TextEncoder()" : typeof value;
  throw new TypeError(`the host takes bytes, such as a Uint8Array, and was given ${found}`);
}

/**
 * Converts the input of a `TextDecoder`.
 * @param {unknown} value
 */
export function buffer(value = new Uint8Array()) {
  const view = viewOf(value);
  if (view) return view;
  throw new TypeError(`decode takes bytes, such as a Uint8Array, and was given ${typeof value}`);
}

/**
 * @param {any} value
 * @param {32 | 64} bits
 */
function unsigned(value, bits) {
  const number = Number.isInteger(value) ? BigInt(value) : value;
  if (typeof number === "bigint" && BigInt.asUintN(bits, number) === number) return number;
  throw new RangeError(`the host takes a whole number from 0 to 2^${bits}-1, and was given ${shown(value)}`);
}

/**
 * Returns the number of an enum's case.
 * @param {any} value
 * @param {string[]} cases
 */
function oneOf(value, cases) {
  if (cases.includes(value)) return BigInt(cases.indexOf(value));
  throw new TypeError(`the host takes one of ${cases.join(", ")}, and was given ${shown(value)}`);
}

/** @param {unknown} value */
function text(value) {
  if (typeof value === "string") return encode(value);
  throw new TypeError(`the host takes a string, and was given ${shown(value)}`);
}

/** @param {Iterable<[unknown, unknown]>} pairs */
function flatPairs(pairs) {
  return Array.from(pairs).flatMap(([name, value]) => [text(name), text(value)]);
}

/** @type {Record<string, (value: any) => unknown>} */
export const converters = {
  buffer,
  bytes,
  optionalBytes: (value) => (value === undefined || value === null ? undefined : bytes(value)),
  bytesList: (values) => Array.from(values, (value) => (value instanceof Uint8Array ? value : bytes(value))),
  text,
  request: ({ method, path, query, headers, body, deadlineMs }) => [
    text(method),
    Array.from(path, text),
    flatPairs(query),
    flatPairs(headers),
    bytes(body),
    unsigned(deadlineMs, 64),
  ],
  line: (value) => encode(String(value)),
  u32: (value) => unsigned(value, 32),
  u64: (value) => unsigned(value, 64),
  limit: (value) => unsigned(value ?? 0, 32),
  kind: (value) => oneOf(value, ["put", "delete"]),
  level: (value) => oneOf(value, ["debug", "info", "warn", "error"]),
};
