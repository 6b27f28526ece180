// Exact decimal numbers, which JavaScript lacks.

import { show } from "./json.js";

/** @typedef {Decimal | string | bigint | number} DecimalLike A `number` must be a safe integer. */

/**
 * The rounding modes of `Intl.NumberFormat`. `halfExpand` is the commercial one, and `halfEven` the banker's.
 * @typedef {"halfExpand" | "halfEven" | "trunc" | "expand" | "floor" | "ceil"} Rounding
 */

export const DIGITS_MAX = 100;
const TEXT = /^-?(?:0|[1-9]\d*)(?:\.\d+)?$/;
/** Each generated client has its own copy of the library, and they accept each other's values. */
const BRAND = Symbol.for("statehouse.decimal");

/**
 * Returns the canonical form of a text, or `undefined` if it is no decimal.
 * @param {string} text
 */
export function canonicalDecimal(text) {
  const isTooLong = text.length > DIGITS_MAX && text.replace(/[-.]/g, "").length > DIGITS_MAX;
  if (isTooLong || !TEXT.test(text)) return undefined;
  return text[0] === "-" && !/[1-9]/.test(text) ? text.slice(1) : text;
}

/**
 * @param {DecimalLike} value
 * @returns {string}
 */
function textOf(value) {
  if (value instanceof Decimal) return value.text;
  const isExact = typeof value === "string" || typeof value === "bigint" || Number.isSafeInteger(value);
  const text = isExact ? canonicalDecimal(`${value}`) : undefined;
  if (text !== undefined) return text;
  const forms = `an integer, or a text such as "-12.50" with at most ${DIGITS_MAX} digits`;
  throw new RangeError(`${show(value)} is not an exact decimal: give ${forms}`);
}

/**
 * Splits a number into its digits and the count of those after the point.
 * @param {DecimalLike} value
 */
function partsOf(value) {
  const text = textOf(value);
  const point = text.indexOf(".");
  return { units: BigInt(text.replace(".", "")), scale: point < 0 ? 0 : text.length - point - 1 };
}

/** @type {(units: bigint, places: number) => bigint} */
const shifted = (units, places) => (places === 0 ? units : units * 10n ** BigInt(places));
/** @type {(units: bigint) => bigint} */
const magnitude = (units) => (units < 0n ? -units : units);

/**
 * Returns the digits of two numbers at the larger of their scales.
 * @param {DecimalLike} first
 * @param {DecimalLike} second
 */
function aligned(first, second) {
  const a = partsOf(first);
  const b = partsOf(second);
  const scale = Math.max(a.scale, b.scale);
  return { left: shifted(a.units, scale - a.scale), right: shifted(b.units, scale - b.scale), scale };
}

/**
 * @param {bigint} units
 * @param {number} scale
 */
function fromParts(units, scale) {
  const digits = `${magnitude(units)}`.padStart(scale + 1, "0");
  if (digits.length > DIGITS_MAX) {
    throw new RangeError(
      `a decimal has ${digits.length} digits, and the limit is ${DIGITS_MAX}: \`round\` it earlier`,
    );
  }
  const text = scale === 0 ? digits : `${digits.slice(0, -scale)}.${digits.slice(-scale)}`;
  return new Decimal(units < 0n ? `-${text}` : text);
}

/**
 * @param {bigint} dividend
 * @param {bigint} divisor
 * @param {Rounding} rounding
 */
function roundedQuotient(dividend, divisor, rounding) {
  const quotient = dividend / divisor;
  const rest = magnitude(dividend % divisor);
  const beyondHalf = 2n * rest - magnitude(divisor);
  const isNegative = dividend < 0n !== divisor < 0n;
  const expands = {
    halfExpand: beyondHalf >= 0n,
    halfEven: beyondHalf > 0n || (beyondHalf === 0n && quotient % 2n !== 0n),
    trunc: false,
    expand: true,
    floor: isNegative,
    ceil: !isNegative,
  };
  if (!Object.hasOwn(expands, rounding)) {
    throw new RangeError(
      `unknown rounding ${show(rounding)}: expected one of ${Object.keys(expands).join(", ")}`,
    );
  }
  return rest !== 0n && expands[rounding] ? quotient + (isNegative ? -1n : 1n) : quotient;
}

/** An exact, immutable number of up to 100 digits, which keeps its decimal places. Operators throw. */
export class Decimal {
  /** @param {DecimalLike} value */
  constructor(value) {
    /** @readonly */
    this.text = textOf(value);
    Object.freeze(this);
  }

  /** @param {any} value */
  static [Symbol.hasInstance](value) {
    return value?.[BRAND] === true;
  }

  /** @param {DecimalLike} other */
  plus(other) {
    const { left, right, scale } = aligned(this, other);
    return fromParts(left + right, scale);
  }

  /** @param {DecimalLike} other */
  minus(other) {
    const { left, right, scale } = aligned(this, other);
    return fromParts(left - right, scale);
  }

  /** @param {DecimalLike} other */
  times(other) {
    const a = partsOf(this);
    const b = partsOf(other);
    return fromParts(a.units * b.units, a.scale + b.scale);
  }

  /**
   * Returns the quotient with exactly this many decimal places.
   * @param {DecimalLike} other
   * @param {number} places
   * @param {Rounding} [rounding]
   */
  dividedBy(other, places, rounding = "halfExpand") {
    if (!Number.isInteger(places) || places < 0 || places >= DIGITS_MAX) {
      throw new RangeError(`expected 0 to ${DIGITS_MAX - 1} decimal places, found ${show(places)}`);
    }
    const { left, right } = aligned(this, other);
    return fromParts(roundedQuotient(shifted(left, places), right, rounding), places);
  }

  /**
   * Returns the number with exactly this many decimal places.
   * @param {number} places
   * @param {Rounding} [rounding]
   */
  round(places, rounding) {
    return this.dividedBy(1, places, rounding);
  }

  /**
   * Returns -1, 0 or 1 if this number is less than, equal to or greater than the other.
   * @param {DecimalLike} other
   */
  compare(other) {
    const { left, right } = aligned(this, other);
    return left < right ? -1 : left > right ? 1 : 0;
  }

  /** @param {DecimalLike} other */
  equals(other) {
    return this.compare(other) === 0;
  }

  /** Returns the nearest `number`. */
  toNumber() {
    return Number(this.text);
  }

  toString() {
    return this.text;
  }

  toJSON() {
    return this.text;
  }

  /** @returns {never} */
  valueOf() {
    const remedy =
      "use plus, minus, times, dividedBy, compare or equals, or convert it with toString or toNumber";
    throw new TypeError(`operators such as + and < do not work on the decimal ${this.text}: ${remedy}`);
  }
}

Object.defineProperty(Decimal.prototype, BRAND, { value: true });
