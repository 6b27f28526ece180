// Reads JSON without the losses of `JSON.parse`, which rounds large numbers and hides duplicate keys, and
// converts the scalars that JSON does not have.

import { CodecError } from "./errors.js";

/**
 * A `number` was written as `String` writes it, and any other number is a `JsonNumber`. The members of arrays
 * and objects are also `Json`, but a type in JSDoc cannot refer to itself.
 * @typedef {null | boolean | string | number | JsonNumber | JsonObject | any[]} Json
 */

/** @typedef {{[key: string]: any, [DUPLICATE]?: string, [ORDER]?: string[]}} JsonObject */

/** The property of an object with the first key that occurs twice. */
export const DUPLICATE = Symbol("duplicate");
/** The keys in their order, of an object that begins with a space. JavaScript itself puts integers first. */
export const ORDER = Symbol("order");

const DEPTH_MAX = 64;
const DEEPEST_LINE = `\n${"\t".repeat(DEPTH_MAX)}`;
const SHOWN_CHARS_MAX = 60;
const NUMBER = /-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?/y;
/** @type {[string, Json][]} */
const WORDS = [
  ["true", true],
  ["false", false],
  ["null", null],
];

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
/**
 * Older engines lack it.
 * @type {((text: string) => Uint8Array) | undefined}
 */
const decodeBase64 = Reflect.get(Uint8Array, "fromBase64");

/** A number, as it was written. */
export class JsonNumber {
  /** @param {string} text */
  constructor(text) {
    this.text = text;
  }
}

/**
 * @param {Json} json
 * @returns {json is JsonObject}
 */
export function isJsonObject(json) {
  return typeof json === "object" && json !== null && !Array.isArray(json) && !(json instanceof JsonNumber);
}

/**
 * Returns the number of a text, as the parser does.
 * @param {string} text
 */
export function numberOf(text) {
  const value = Number(text);
  return Number.isFinite(value) && String(value) === text ? value : new JsonNumber(text);
}

class Parser {
  at = 0;

  /**
   * @param {string} text
   * @param {boolean} keepsOrder
   */
  constructor(text, keepsOrder) {
    this.text = text;
    this.keepsOrder = keepsOrder;
  }

  /** Skips white space, and returns the next character. */
  peek() {
    let next = this.text[this.at];
    while (next === " " || next === "\n" || next === "\r" || next === "\t") next = this.text[++this.at];
    return next;
  }

  /** @param {string} character */
  accept(character) {
    if (this.peek() !== character) return false;
    this.at++;
    return true;
  }

  /** @param {string} expected */
  unexpected(expected) {
    const rest = this.text.slice(this.at, this.at + 20);
    const found = rest === "" ? "the end" : rest[0] === "\ufeff" ? "a byte order mark" : show(rest);
    return new CodecError(`not JSON: expected ${expected} at character ${this.at + 1}, found ${found}`);
  }

  /**
   * @param {number} depth
   * @returns {Json}
   */
  value(depth) {
    const next = this.peek();
    if (next === '"') return this.string();
    if (next === "{" || next === "[") {
      if (depth >= DEPTH_MAX) throw new CodecError(`the JSON is nested more than ${DEPTH_MAX} levels deep`);
      this.at++;
      return next === "{" ? this.object(depth + 1) : this.array(depth + 1);
    }
    NUMBER.lastIndex = this.at;
    if (NUMBER.test(this.text)) {
      const start = this.at;
      this.at = NUMBER.lastIndex;
      return numberOf(this.text.slice(start, this.at));
    }
    const word = WORDS.find(([text]) => this.text.startsWith(text, this.at));
    if (!word) throw this.unexpected("a value");
    this.at += word[0].length;
    return word[1];
  }

  /** @returns {string} */
  string() {
    const { text, at } = this;
    for (let end = text.indexOf('"', at + 1); end !== -1; end = text.indexOf('"', end + 1)) {
      let backslashes = 0;
      while (text[end - backslashes - 1] === "\\") backslashes++;
      if (backslashes % 2 === 1) continue;
      try {
        const value = JSON.parse(text.slice(at, end + 1));
        this.at = end + 1;
        return value;
      } catch {
        throw this.unexpected("a string with valid escapes and no control characters");
      }
    }
    throw this.unexpected("a string that ends");
  }

  /** @param {number} depth */
  array(depth) {
    /** @type {Json[]} */
    const items = [];
    if (this.accept("]")) return items;
    do items.push(this.value(depth));
    while (this.accept(","));
    if (!this.accept("]")) throw this.unexpected("`,` or `]`");
    return items;
  }

  /** @param {number} depth */
  object(depth) {
    /** @type {JsonObject} */
    const object = Object.create(null);
    if (this.keepsOrder || this.text[this.at] === " ") object[ORDER] = [];
    if (this.accept("}")) return object;
    do {
      if (this.peek() !== '"') throw this.unexpected("a key");
      const key = this.string();
      if (!this.accept(":")) throw this.unexpected("`:`");
      if (key in object) object[DUPLICATE] ??= key;
      object[ORDER]?.push(key);
      object[key] = this.value(depth);
    } while (this.accept(","));
    if (!this.accept("}")) throw this.unexpected("`,` or `}`");
    return object;
  }
}

/**
 * Parses JSON of at most 64 levels.
 * @param {string} text
 * @param {number} [envelopes] Outer levels that do not count.
 * @param {boolean} [keepsOrder] Reads each object as if it began with a space.
 * @returns {Json}
 */
export function parse(text, envelopes = 0, keepsOrder = false) {
  // A component interprets JavaScript, so the engine's parser takes far less fuel. It has lost nothing if
  // writing its result gives the same text, as it does for nearly all JSON of nodes and machines.
  try {
    const json = JSON.parse(text);
    const isShallow =
      text.length <= 2 * DEPTH_MAX || !JSON.stringify(json, null, "\t").includes(DEEPEST_LINE);
    if (isShallow && JSON.stringify(json) === text) return json;
  } catch {
    // The parser below says what is wrong.
  }
  const parser = new Parser(text, keepsOrder);
  const json = parser.value(-envelopes);
  if (parser.peek() !== undefined) throw parser.unexpected("the end");
  return json;
}

/**
 * Describes a parsed or a native value for a message, shortened.
 * @param {unknown} value
 * @returns {string}
 */
export function show(value) {
  if (typeof value === "string" || value instanceof JsonNumber) {
    const text = typeof value === "string" ? value : value.text;
    const start = text.length > SHOWN_CHARS_MAX ? `${text.slice(0, SHOWN_CHARS_MAX)}...` : text;
    return typeof value === "string" ? JSON.stringify(start) : start;
  }
  if (typeof value === "bigint") return `${show(new JsonNumber(String(value)))}n`;
  if (typeof value === "function") return "a function";
  if (typeof value !== "object" || value === null) return String(value);
  if (Array.isArray(value)) return `an array of length ${value.length}`;
  if (value instanceof Date)
    return Number.isNaN(value.getTime()) ? "an invalid Date" : `the Date ${value.toJSON()}`;
  const count = Object.keys(value).length;
  return count > 1 ? `an object with ${count} members` : "an object";
}

/**
 * @param {string} expected
 * @param {unknown} found
 */
export function mismatch(expected, found) {
  return new CodecError(`expected ${expected}, found ${show(found)}`);
}

/** @param {Json} json */
export function numberText(json) {
  return typeof json === "number" ? `${json}` : json instanceof JsonNumber ? json.text : undefined;
}

/** @param {string} text */
export function toUtf8(text) {
  return encoder.encode(text);
}

/** @param {Uint8Array} bytes */
export function fromUtf8(bytes) {
  try {
    return decoder.decode(bytes);
  } catch {
    throw new CodecError("the bytes are not UTF-8");
  }
}

/**
 * Returns a string with one character for each byte. Such strings compare as the bytes do.
 * @param {Uint8Array} bytes
 */
export function toBinary(bytes) {
  if (bytes.length <= 4096) return Reflect.apply(String.fromCharCode, undefined, bytes);
  let binary = "";
  for (let at = 0; at < bytes.length; at += 4096) {
    binary += Reflect.apply(String.fromCharCode, undefined, bytes.subarray(at, at + 4096));
  }
  return binary;
}

/**
 * Returns the UTF-8 of a text, with one character for each byte.
 * @param {string} text
 */
export function textToBinary(text) {
  return unescape(encodeURIComponent(/** @type {any} */ (text).toWellFormed()));
}

/** @param {string} binary */
export function fromBinary(binary) {
  // A component interprets JavaScript, so the loop would use much of an input's fuel.
  if (decodeBase64) return decodeBase64(btoa(binary));
  const ascii = encoder.encode(binary);
  if (ascii.length === binary.length) return ascii;
  const bytes = new Uint8Array(binary.length);
  for (let at = 0; at < binary.length; at++) bytes[at] = binary.charCodeAt(at);
  return bytes;
}

/**
 * Returns the bytes of padded base64, or `undefined` for any other text.
 * @param {string} text
 * @returns {Uint8Array | undefined}
 */
export function fromBase64(text) {
  try {
    const binary = atob(text);
    if (btoa(binary) !== text) return undefined;
    return decodeBase64?.(text) ?? fromBinary(binary);
  } catch {
    return undefined;
  }
}

/**
 * Rounds a decimal number to the nearest f32. `Math.fround` alone would round twice.
 * @param {string} text
 */
export function parseF32(text) {
  const double = Number(text);
  const rounded = Math.fround(double);
  if (rounded === double) return rounded;
  const size = Math.abs(double);
  const near = Math.min(Math.abs(rounded), 2 ** 128);
  const other = 2 * size - near;
  if (other >= 2 ** 128 || Math.fround(other) !== other) return rounded;

  // The double is halfway between two floats, and so a multiple of 2^-150. The text decides.
  const [mantissa = "", exponent = "0"] = text.toLowerCase().split("e");
  const [whole = "", fraction = ""] = mantissa.replace("-", "").split(".");
  const scale = Number(exponent) - fraction.length;
  const exact = (BigInt(whole + fraction) << 150n) * 10n ** BigInt(Math.max(scale, 0));
  const halfway = BigInt(size * 2 ** 150) * 10n ** BigInt(Math.max(-scale, 0));
  if (exact === halfway) return rounded;
  return Math.fround(Math.sign(double) * (exact > halfway ? Math.max(near, other) : Math.min(near, other)));
}

/**
 * Writes a finite f32 other than zero with the fewest digits that identify it. Of two such numbers it takes
 * the nearer one, and then the even one.
 * @param {number} value
 */
export function formatF32(value) {
  const size = Math.abs(value);
  const [mantissa = "", exponent] = size.toExponential(40).split("e");
  const digits = mantissa.replace(".", "");
  for (let count = 1; ; count++) {
    const low = Number(digits.slice(0, count));
    const rest = digits.slice(count);
    const half = "5".padEnd(rest.length, "0");
    const isHighNearer = rest > half || (rest === half && low % 2 === 1);
    for (const candidate of isHighNearer ? [low + 1, low] : [low, low + 1]) {
      const text = `${candidate}e${Number(exponent) - count + 1}`;
      if (parseF32(text) === size) return String(Math.sign(value) * Number(text));
    }
  }
}

/**
 * Compares two texts by their UTF-8, as the libraries of all languages sort them.
 * @param {string} a
 * @param {string} b
 */
export function compareTexts(a, b) {
  return a === b ? 0 : textToBinary(a) < textToBinary(b) ? -1 : 1;
}

/** @param {Uint8Array[]} parts */
export function concat(parts) {
  const whole = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  let at = 0;
  for (const part of parts) {
    whole.set(part, at);
    at += part.length;
  }
  return whole;
}
