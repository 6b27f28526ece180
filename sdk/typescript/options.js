// Refuses the arguments and options that a function would ignore. JavaScript itself checks neither.

import { show } from "./json.js";

/**
 * Checks that options are an object, and that each one with a value is known.
 * @param {string} subject
 * @param {unknown} options
 * @param {string[]} known
 */
export function checkOptions(subject, options, known) {
  if (Object.prototype.toString.call(options) !== "[object Object]") {
    throw new TypeError(
      `${subject}: expected options such as { ${known.join(", ")} }, found ${show(options)}`,
    );
  }
  const [wrong] = unknownOptions(Object(options), known);
  if (wrong !== undefined) {
    throw new TypeError(`${subject}: \`${wrong}\` is unknown; the options are ${known.join(", ")}`);
  }
}

/**
 * @param {Record<string, unknown>} options
 * @param {string[]} known
 */
export function unknownOptions(options, known) {
  return Object.keys(options).filter((name) => options[name] !== undefined && !known.includes(name));
}

/**
 * Returns the error for an argument too many.
 * @param {string} usage
 * @param {unknown} extra
 */
export function surplus(usage, extra, remedy = "leave it out") {
  return new TypeError(`${usage} takes no further argument, found ${show(extra)}: ${remedy}`);
}

/**
 * Checks that a range is an object with known options, and not a key.
 * @param {string} subject
 * @param {unknown} range
 * @param {string[]} known
 */
export function checkRange(subject, range, known) {
  const isObject = typeof range === "object" && range !== null;
  if (!isObject || Symbol.iterator in range || range instanceof Date) {
    const remedy = "for one row, use `get` or `delete`";
    throw new TypeError(
      `${subject}: expected a range such as { start, end } or { prefix }, found ${show(range)}: ${remedy}`,
    );
  }
  const keys = Object.keys(range);
  for (let at = 0, key = keys[0]; key !== undefined; key = keys[++at]) {
    if (!known.includes(key)) throw new TypeError(`${subject}: a range has ${known.join(", ")}, not ${key}`);
  }
}
