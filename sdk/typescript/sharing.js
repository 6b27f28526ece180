// Structural sharing: the unchanged parts of an answer stay the same objects, so that React can skip them.

import { Decimal } from "./decimal.js";
import { microsecondsOf } from "./everyday.js";
import { toBinary } from "./json.js";

/**
 * Returns a value equal to `next` that has the equal objects of `former`, also those that have moved. It takes
 * linear time, and changes neither argument. It compares present contents, since a program may change an answer.
 * @template T
 * @param {unknown} former
 * @param {T} next
 * @returns {T}
 */
export function keepUnchanged(former, next) {
  if (!isObject(former) || !isObject(next)) return next;
  const contents = new Contents();
  contents.nameOf(former);
  /**
   * The former objects by their names, the first one last. Equal rows stay different objects.
   * @type {Map<string, object[]>}
   */
  const unused = new Map();
  for (const [object, name] of [...contents.names].reverse()) {
    if (!unused.get(name)?.push(object)) unused.set(name, [object]);
  }
  /** @type {(value: any) => any} */
  const keep = (value) => {
    if (!isObject(value)) return value;
    const equal = unused.get(contents.nameOf(value))?.pop();
    if (equal) return equal;
    if (Array.isArray(value)) return value.map(keep);
    if (value instanceof Map) return new Map(Array.from(value, ([key, item]) => [key, keep(item)]));
    if (!isRecord(value)) return value;
    return Object.fromEntries(Object.entries(value).map(([key, item]) => [key, keep(item)]));
  };
  return keep(next);
}

/** Gives values short names, which are equal only if their contents are. */
class Contents {
  /** @type {Map<object, string>} */
  names = new Map();
  /** @type {Map<string, string>} */
  #byText = new Map();

  /** @type {(value: any) => string} */
  nameOf = (value) => {
    if (typeof value === "string") return `"${value.length}:${value}`;
    if (typeof value === "bigint") return `${value}n`;
    if (!isObject(value)) return Object.is(value, -0) ? "-0" : String(value);
    const known = this.names.get(value);
    if (known) return known;
    // A name of its own comes first, since a program may have added a cycle.
    const own = `#${this.names.size}`;
    this.names.set(value, own);
    const text = this.#textOf(value) ?? own;
    const name = this.#byText.get(text) ?? own;
    this.#byText.set(text, name);
    this.names.set(value, name);
    return name;
  };

  /** @param {object} value */
  #textOf(value) {
    const { nameOf } = this;
    if (Array.isArray(value)) return `list ${value.map(nameOf)}`;
    if (isRecord(value)) return `record ${Object.keys(value)} ${Object.values(value).map(nameOf)}`;
    if (value instanceof Map) return `map ${[...value].flat().map(nameOf)}`;
    if (value instanceof Set) return `set ${[...value].map(nameOf)}`;
    if (value instanceof Uint8Array) return `bytes ${toBinary(value)}`;
    if (value instanceof Date)
      return Number.isNaN(value.getTime()) ? undefined : `date ${microsecondsOf(value)}`;
    return value instanceof Decimal ? `decimal ${value.text}` : undefined;
  }
}

/** @param {unknown} value */
function isObject(value) {
  return Object(value) === value;
}

/** @param {object} value */
function isRecord(value) {
  return Object.getPrototypeOf(value) === Object.prototype;
}
