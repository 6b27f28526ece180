// Checks and converts the arguments of host functions. The bindings would trap on a wrong type, without a hint
// at the machine's code.

import { shown } from "../crash.js";

/** @param {unknown} value */
export function bytes(value) {
  if (value instanceof Uint8Array) return value;
  if (value instanceof ArrayBuffer) return new Uint8Array(value);
  if (ArrayBuffer.isView(value)) return new Uint8Array(value.buffer, value.byteOffset, value.byteLength);
  if (Array.isArray(value) && value.every((each) => each === (each & 0xff))) return Uint8Array.from(value);
  const found = typeof value === "string" ? "a string: encode it with new TextEncoder()" : typeof value;
  throw new TypeError(`the host takes bytes, such as a Uint8Array, and was given ${found}`);
}

/** @param {unknown} value */
export function optionalBytes(value) {
  return value === undefined || value === null ? undefined : bytes(value);
}

/** @param {unknown} value */
export function text(value) {
  if (typeof value === "string") return value.toWellFormed();
  throw new TypeError(`the host takes a string, and was given ${shown(value)}`);
}

/**
 * @param {any} value
 * @param {32 | 64} bits
 */
export function unsigned(value, bits) {
  const number = Number.isInteger(value) ? BigInt(value) : value;
  if (typeof number === "bigint" && BigInt.asUintN(bits, number) === number) return number;
  throw new RangeError(`the host takes a whole number from 0 to 2^${bits}-1, and was given ${shown(value)}`);
}

/**
 * @template T
 * @param {T} value
 * @param {T[]} cases
 */
export function oneOf(value, cases) {
  if (cases.includes(value)) return value;
  throw new TypeError(`the host takes one of ${cases.join(", ")}, and was given ${shown(value)}`);
}
