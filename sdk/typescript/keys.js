// Encodes the keys of rows and the fields of indexes as bytes that sort as the values do. The bytes are held in
// strings, with one character for each.

import { Decimal, canonicalDecimal } from "./decimal.js";
import { CodecError } from "./errors.js";
import { DAY_MS, fromMicroseconds, isInCalendar, microsecondsOf, startOfDay } from "./everyday.js";
import { fromBinary, fromUtf8, textToBinary, toBinary } from "./json.js";

/** @import { AnyType } from "./codec.js" */

export const KEY_BYTES_MAX = 64 << 10;
const TOP_BIT = 2n ** 63n;
/** @type {Record<string, string>} */
const LETTERS = {
  bool: "b",
  string: "s",
  char: "s",
  enum: "s",
  bytes: "y",
  timestamp: "t",
  date: "d",
  decimal: "n",
  uuid: "g",
  u8: "u",
  u16: "u",
  u32: "u",
  u64: "u",
  s8: "i",
  s16: "i",
  s32: "i",
  s64: "i",
  f32: "f",
  f64: "f",
};

const word = new DataView(new ArrayBuffer(8));
const wordBytes = new Uint8Array(word.buffer);

/**
 * Returns the letters of a type in the definition of an index, or `undefined` if it cannot be indexed.
 * @param {AnyType} type
 * @returns {string | undefined}
 */
export function lettersOf({ kind, children: [some] }) {
  return kind === "option" && some ? lettersOf(some)?.padStart(2, "?") : LETTERS[kind];
}

/**
 * @param {AnyType} type
 * @returns {boolean}
 */
export function isKeyType({ kind, children }) {
  return kind === "tuple"
    ? children.every(isKeyType)
    : kind in LETTERS && kind !== "char" && LETTERS[kind] !== "f";
}

/**
 * Returns the lowest string of bytes above all that have this prefix.
 * @param {string} prefix
 */
export function above(prefix) {
  let last = prefix.length - 1;
  while (prefix[last] === "\xff") last--;
  return prefix.slice(0, last) + String.fromCharCode(prefix.charCodeAt(last) + 1);
}

/** @param {string} binary */
export function toHex(binary) {
  return Array.from(binary, (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0")).join("");
}

/** @param {string} binary */
function inverted(binary) {
  return toBinary(fromBinary(binary).map((byte) => ~byte));
}

/** @param {string} binary */
function delimited(binary) {
  return `${binary.replaceAll("\0", "\0\xff")}\0\x01`;
}

/** @param {bigint} bits */
function encodeWord(bits) {
  word.setBigUint64(0, bits);
  return toBinary(wordBytes);
}

/** @param {number} value */
function encodeFloat(value) {
  word.setFloat64(0, value === 0 ? 0 : value);
  const bits = Number.isNaN(value) ? 0x7ff8n << 48n : word.getBigUint64(0);
  return encodeWord(bits < TOP_BIT ? bits + TOP_BIT : ~bits);
}

/** @param {Decimal} value */
function encodeDecimal({ text }) {
  const [whole = "", fraction = ""] = text.replace("-", "").split(".");
  const digits = (whole + fraction).replace(/^0+/, "");
  if (digits === "") return "\x02";
  const size = `${String.fromCharCode(128 + digits.length - fraction.length)}${digits.replace(/0+$/, "")}\0`;
  return text[0] === "-" ? `\x01${inverted(size)}` : `\x03${size}`;
}

/** @param {string} binary */
function decodeDecimal(binary) {
  if (binary === "\x02") return new Decimal(0);
  const isNegative = binary[0] === "\x01";
  const size = isNegative ? inverted(binary) : binary;
  const [exponent, digits] = [size.charCodeAt(1) - 128, size.slice(2, -1)];
  const padded = exponent > 0 ? digits.padEnd(exponent, "0") : "0".repeat(1 - exponent) + digits;
  const point = Math.max(exponent, 1);
  const fraction = point < padded.length ? `.${padded.slice(point)}` : "";
  const text = canonicalDecimal((isNegative ? "-" : "") + padded.slice(0, point) + fraction);
  const value = text === undefined ? undefined : new Decimal(text);
  return value && encodeDecimal(value) === binary ? value : undefined;
}

/**
 * Encodes a valid value.
 * @param {AnyType} type
 * @param {any} key
 * @returns {string}
 */
export function encodeKey({ kind, children, write }, key) {
  switch (kind) {
    case "string":
    case "char":
      return delimited(textToBinary(key));
    case "tuple":
      return children.map((child, at) => encodeKey(child, key[at])).join("");
    case "option":
      return key === undefined || key === null
        ? "\0"
        : `\x01${encodeKey(/** @type {AnyType} */ (children[0]), key)}`;
    case "bool":
      return key ? "\x01" : "\0";
    case "bytes":
      return delimited(toBinary(key));
    case "enum":
      return delimited(write(key).slice(1, -1));
    case "timestamp":
      return encodeWord(microsecondsOf(key) + TOP_BIT);
    case "date":
      return encodeWord(BigInt(startOfDay(key) / DAY_MS) + TOP_BIT);
    case "decimal":
      return encodeDecimal(key);
    case "uuid":
      return unescape(key.replace(/-?(..)/g, "%$1"));
    case "f32":
      return encodeFloat(Math.fround(key));
    case "f64":
      return encodeFloat(key);
    default:
      return encodeWord(kind[0] === "s" ? BigInt(key) + TOP_BIT : BigInt(key));
  }
}

/**
 * Returns the end of the value that begins at `at`, which is no tuple. It may be beyond the end of the bytes.
 * @param {string | undefined} letters
 * @param {string} binary
 * @param {number} at
 * @returns {number}
 */
export function endOfValue(letters, binary, at) {
  switch (letters?.[0]) {
    case "s":
    case "y":
      return (binary.indexOf("\0\x01", at) + 1 || Infinity) + 1;
    case "?":
      return binary[at] === "\0" ? at + 1 : endOfValue(letters?.[1], binary, at + 1);
    case "n":
      if (binary[at] === "\x02") return at + 1;
      return binary.indexOf(binary[at] === "\x01" ? "\xff" : "\0", at + 2) + 1 || Infinity;
    case "b":
      return at + 1;
    case "g":
      return at + 16;
    default:
      return at + 8;
  }
}

/**
 * Returns `undefined` if the bytes are no value of the type.
 * @param {AnyType} type
 * @param {string} binary
 */
function decodeValue({ kind, read }, binary) {
  if (kind === "string" || kind === "bytes" || kind === "enum") {
    const bytes = fromBinary(binary.slice(0, -2).replaceAll("\0\xff", "\0"));
    return kind === "bytes" ? bytes : read(fromUtf8(bytes), "row");
  }
  if (kind === "bool") return binary !== "\0";
  if (kind === "decimal") return decodeDecimal(binary);
  if (kind === "uuid") return toHex(binary).replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  wordBytes.set(fromBinary(binary));
  const value = word.getBigUint64(0) - (kind[0] === "u" ? 0n : TOP_BIT);
  if (kind !== "timestamp" && kind !== "date") return kind.endsWith("64") ? value : Number(value);
  const time = kind === "date" ? new Date(Number(value) * DAY_MS) : fromMicroseconds(value);
  if (!isInCalendar(time.getTime())) return undefined;
  return kind === "date" ? time.toISOString().slice(0, 10) : time;
}

/**
 * Decodes the key of a row, from `at` to the end.
 * @param {AnyType} type
 * @param {string} binary
 * @param {number} at
 */
export function decodeKey(type, binary, at) {
  /** @type {(part: AnyType) => unknown} */
  const next = (part) => {
    if (part.kind === "tuple") return part.children.map(next);
    const start = at;
    at = endOfValue(LETTERS[part.kind], binary, start);
    const value = at > binary.length ? undefined : decodeValue(part, binary.slice(start, at));
    if (value === undefined) throw new CodecError(`a stored key is not a ${part.kind}`);
    return value;
  };
  const key = next(type);
  if (at < binary.length) throw new CodecError(`a stored key is not a ${type.wit()}`);
  return key;
}
