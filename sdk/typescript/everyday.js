// Reads and writes the JSON of timestamps, dates, decimals and UUIDs.

import { DIGITS_MAX, Decimal, canonicalDecimal } from "./decimal.js";
import { mismatch, numberText } from "./json.js";

/** @import { Parts } from "./codec.js" */

/** The hidden property of a decoded `Date` whose time is no whole millisecond: that time in microseconds. */
export const MICROSECONDS = Symbol.for("statehouse.microseconds");
export const DAY_MS = 86_400_000;
/** The years 1 to 9999. */
const TIME_MS_MIN = -62_135_596_800_000;
const TIME_MS_END = 253_402_300_800_000;
const TIMESTAMP =
  /^(\d{4}-\d\d-\d\d)[Tt ]([01]\d|2[0-3]):([0-5]\d):([0-5]\d)(?:\.(\d{1,9}))?(?:[Zz]|([+-])([01]\d|2[0-3]):([0-5]\d))$/;
const DATE = /^\d{4}-(?:0[1-9]|1[0-2])-\d\d$/;
const UUID = /^[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}$/;

/** @param {number} ms */
export function isInCalendar(ms) {
  return ms >= TIME_MS_MIN && ms < TIME_MS_END;
}

/**
 * Returns the milliseconds at the start of a day, or `NaN` if the text names none.
 * @param {string} text
 */
export function startOfDay(text) {
  if (!DATE.test(text)) return NaN;
  const [start, day] = [new Date(0), Number(text.slice(8))];
  start.setUTCFullYear(Number(text.slice(0, 4)), Number(text.slice(5, 7)) - 1, day);
  return start.getUTCDate() === day ? start.getTime() : NaN;
}

/** @param {Date} time */
export function microsecondsOf(time) {
  const whole = BigInt(time.getTime()) * 1000n;
  const exact = Reflect.get(time, MICROSECONDS);
  return typeof exact === "bigint" && exact > whole && exact < whole + 1000n ? exact : whole;
}

/** @param {bigint} microseconds */
export function fromMicroseconds(microseconds) {
  const rest = ((microseconds % 1000n) + 1000n) % 1000n;
  const time = new Date(Number((microseconds - rest) / 1000n));
  return rest === 0n ? time : Object.defineProperty(time, MICROSECONDS, { value: microseconds });
}

/** @type {Parts<Date>} */
export const timestamp = {
  kind: "timestamp",
  read(json) {
    const [, day = "", hour, minute, second, fraction = "", sign, offsetHours = 0, offsetMinutes = 0] =
      (typeof json === "string" && TIMESTAMP.exec(json)) || [];
    const offset = (sign === "-" ? -1 : 1) * (Number(offsetHours) * 60 + Number(offsetMinutes));
    const ms = startOfDay(day) + ((Number(hour) * 60 + Number(minute) - offset) * 60 + Number(second)) * 1000;
    if (!isInCalendar(ms)) throw mismatch('timestamp with an offset, such as "2027-01-31T10:00:00Z"', json);
    return fromMicroseconds(BigInt(ms) * 1000n + BigInt(fraction.padEnd(6, "0").slice(0, 6)));
  },
  write(value) {
    if (!(value instanceof Date && isInCalendar(value.getTime()))) {
      throw mismatch("timestamp as a Date of the years 1 to 9999", value);
    }
    const rest = microsecondsOf(value) - BigInt(value.getTime()) * 1000n;
    // Subclasses for time zones replace this method.
    const text = Date.prototype.toISOString.call(value).slice(0, -1);
    return `"${rest === 0n ? text.replace(".000", "") : text + `${rest}`.padStart(3, "0")}Z"`;
  },
};

/** @param {unknown} value */
function checkDate(value) {
  if (typeof value === "string" && isInCalendar(startOfDay(value))) return value;
  throw mismatch('date such as "2027-01-31"', value);
}

/** @type {Parts<string>} */
export const date = { kind: "date", read: checkDate, write: (value) => `"${checkDate(value)}"` };

/** @param {unknown} value */
function checkUuid(value) {
  if (typeof value === "string" && UUID.test(value)) return value.toLowerCase();
  throw mismatch("uuid of 8-4-4-4-12 hexadecimal digits", value);
}

/** @type {Parts<string>} */
export const uuid = { kind: "uuid", read: checkUuid, write: (value) => `"${checkUuid(value)}"` };

/** @type {Parts<Decimal>} */
export const decimal = {
  kind: "decimal",
  read(json) {
    const text = canonicalDecimal(typeof json === "string" ? json : (numberText(json) ?? ""));
    if (text !== undefined) return new Decimal(text);
    throw mismatch(`decimal such as "-12.50", with at most ${DIGITS_MAX} digits`, json);
  },
  write(value) {
    if (value instanceof Decimal) return `"${value.text}"`;
    throw mismatch('decimal such as new Decimal("12.50")', value);
  },
};
