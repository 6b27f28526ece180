// `Date`, reading texts as Node.js does. The language defines only one format, and in others QuickJS takes an
// offset west of Greenwich for a time of day or a year.
//
// A text that repeats a part is an invalid date, where Node.js guesses. These unambiguous forms, which
// Node.js lacks, are read as in QuickJS: the zones of Europe, an offset of whole hours after `T`, a comma or a
// word right after the seconds, U+2212 as a sign, and years below 100 with four digits.

import { define } from "../stage.js";

const { parse: parseStandard, UTC } = Date;
const { getTime } = Date.prototype;

const TIME_MS_MAX = 8.64e15;
/** After 400 years the calendar repeats. */
const CYCLE_MS = 146_097 * 86_400_000;
const STANDARD =
  /^(?!-0{6})(?:\d{4}|[+-]\d{6})(?:-(?:0[1-9]|1[0-2])(?:-(?!00)\d\d)?)?(?:T\d\d:\d\d(?::\d\d(?:[.,]\d{1,9})?)?(?:Z|[+-](?:[01]\d|2[0-3])(?::?[0-5]\d)?)?)?$/;
/** Starts like the standard format, and goes on in a way that `Reader` would take for other parts. */
const DAMAGED_STANDARD = /^[+-]\d{6}|^\d{4}(?:-\d\d){0,2}(?::|\.-)|^\d{4}-\d\d-\d\d-/;
/** A word, as Node.js delimits it. */
const WORD = /[^\0-@\s]+/y;
const TIME = /(\d\d?):(\d\d?)(?::(\d\d?)(?:[.,](\d+))?(?![\d.:])|(?=$|[\s+-]|Z(?![^\0-@\s])))/y;
const OFFSET = /([+-])(\d\d??)(?::?([0-5]\d))?(?![\d:])/y;
const NUMBER = /(\d{1,6})(?![\d:])\.?-?/y;
const MONTHS = "JAN FEB MAR APR MAY JUN JUL AUG SEP OCT NOV DEC".split(" ");
/** The hours east of Greenwich. */
const ZONES = new Map([
  ...Object.entries({ Z: 0, UT: 0, UTC: 0, GMT: 0, WET: 0, WEST: 1, CET: 1, CEST: 2, EET: 2, EEST: 3 }),
  ...Object.entries({ EDT: -4, EST: -5, CDT: -5, CST: -6, MDT: -6, MST: -7, PDT: -7, PST: -8 }),
]);

/** Collects the parts of a text in capitals. Its methods return false for an invalid date. */
class Reader {
  at = 0;
  /** @type {string[]} */
  numbers = [];
  /** The month that is named, from 1. */
  month = 0;
  /** @type {RegExpExecArray | undefined} */
  time;
  /** @type {string | undefined} */
  halfOfDay;
  /** @type {number | undefined} */
  offsetMinutes;

  /** @param {string} text */
  constructor(text) {
    this.text = text;
  }

  /** Before the first digit, unknown words and signs are skipped, such as the day of the week. */
  get hasDigits() {
    return this.numbers.length > 0 || this.time !== undefined;
  }

  /** @param {RegExp} pattern */
  take(pattern) {
    pattern.lastIndex = this.at;
    const found = pattern.exec(this.text);
    if (found) this.at = pattern.lastIndex;
    return found ?? undefined;
  }

  readPart() {
    const next = this.text.charAt(this.at);
    if (next >= "0" && next <= "9") return this.readDigits();
    if (next === "(") return this.skipComment();
    if ("+-)".includes(next) && this.hasDigits) return this.readOffset();
    const word = next >= "A" && this.take(WORD);
    if (word) return this.readWord(word[0]);
    this.at++;
    return next !== "\0";
  }

  readDigits() {
    const number = this.take(NUMBER);
    if (number) return this.numbers.push(number[1] ?? "") <= 3;
    if (this.time) return false;
    this.time = this.take(TIME);
    return this.time !== undefined;
  }

  readOffset() {
    const offset = this.take(OFFSET);
    if (!offset || !(this.time || this.offsetMinutes === 0)) return false;
    const [, sign, hours, minutes = 0] = offset;
    this.offsetMinutes = (sign === "-" ? -1 : 1) * (60 * Number(hours) + Number(minutes));
    return true;
  }

  /** @param {string} word */
  readWord(word) {
    const month = MONTHS.indexOf(word.slice(0, 3)) + 1;
    if (month > 0) {
      this.month = month;
      if (this.text[this.at] === "-") this.at++;
      return true;
    }
    if (!this.hasDigits) return !/\d/.test(this.text.charAt(this.at));
    if (word === "AM" || word === "PM") {
      this.halfOfDay = word;
      return this.time !== undefined;
    }
    this.offsetMinutes = 60 * (ZONES.get(word) ?? NaN);
    return ZONES.has(word);
  }

  skipComment() {
    let depth = 0;
    do {
      const next = this.text[this.at++];
      depth += Number(next === "(") - Number(next === ")");
    } while (depth > 0 && this.at < this.text.length);
    return true;
  }
}

/**
 * Returns the start of the day. A first number that cannot be a day is the year, and a missing number is 1.
 * @param {Reader} parts
 */
function dayMs({ numbers, month: named }) {
  const [first, second = "1", third = "1"] = numbers;
  if (first === undefined || (named > 0 && numbers.length > 2)) return NaN;
  const isYearFirst = first.length === 4 || Number(first) < 1 || Number(first) > 31;
  const yearText = isYearFirst ? first : named ? second : third;
  const month = named || Number(isYearFirst ? second : first);
  const day = Number(isYearFirst ? (named ? second : third) : named ? first : second);
  if (month < 1 || month > 12 || day < 1 || day > 31) return NaN;
  const year = Number(yearText);
  if (year >= 100) return UTC(year, month - 1, day);
  if (yearText.length === 4) return UTC(year + 400, month - 1, day) - CYCLE_MS;
  return UTC(year + (year < 50 ? 2000 : 1900), month - 1, day);
}

/** @param {Reader} parts */
function timeOfDayMs({ time, halfOfDay }) {
  if (!time) return 0;
  const [hour, minute, second] = [Number(time[1]), Number(time[2]), Number(time[3] ?? 0)];
  if (minute > 59 || second > 59 || (halfOfDay && hour > 12)) return NaN;
  const hours = halfOfDay ? (hour % 12) + (halfOfDay === "PM" ? 12 : 0) : hour;
  const ms = ((hours * 60 + minute) * 60 + second) * 1000 + Number(`${time[4] ?? ""}000`.slice(0, 3));
  return ms <= 86_400_000 ? ms : NaN;
}

/** @param {string} given */
function parseOther(given) {
  const text = given
    .toUpperCase()
    .replaceAll("\u2212", "-")
    .replace(/(:\d\d\.\d{9})\d+/, "$1");
  if (STANDARD.test(text)) return parseStandard(text);
  if (DAMAGED_STANDARD.test(text)) return NaN;
  const reader = new Reader(text);
  while (reader.at < text.length) if (!reader.readPart()) return NaN;
  return dayMs(reader) + timeOfDayMs(reader) - (reader.offsetMinutes ?? 0) * 60_000;
}

/** @param {unknown} value */
function parse(value) {
  const text = `${value}`;
  const time = STANDARD.test(text) ? parseStandard(text) : parseOther(text);
  return Math.abs(time) <= TIME_MS_MAX ? time : NaN;
}

/**
 * Converts the only argument of `new Date` to a primitive, as the language does.
 * @param {any} value
 */
function primitiveOf(value) {
  if (Object(value) !== value) return value;
  if (value instanceof Date) return getTime.call(value);
  const convert = value[Symbol.toPrimitive];
  return convert ? convert.call(value, "default") : Date.prototype[Symbol.toPrimitive].call(value, "number");
}

define(Date, { parse });

export const PortableDate = new Proxy(Date, {
  construct(target, values, derived) {
    if (values.length !== 1 || typeof values[0] === "number")
      return Reflect.construct(target, values, derived);
    const value = primitiveOf(values[0]);
    return Reflect.construct(target, [typeof value === "string" ? parse(value) : value], derived);
  },
});
