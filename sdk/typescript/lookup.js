// Reads the rows of a table through an index.

import { checkLimit, readPage } from "./cursors.js";
import { show } from "./json.js";
import { KEY_BYTES_MAX, above } from "./keys.js";
import { accelerateMethods } from "./native.js";
import { checkRange } from "./options.js";
import { SCAN_ROWS_FIRST, SCAN_ROWS_MAX } from "./rows.js";

/** @import { IndexEntries } from "./indexes.js" */

/**
 * The values of the first fields as `prefix`, with bounds for the next field.
 * @template T The values of all fields.
 * @template [N=never] The value of the field after them.
 * @typedef {({start?: N | undefined, end?: N | undefined} & (T extends [] ? {prefix?: [] | undefined} : {prefix: T}))
 *   | (T extends [...infer Start, infer Last] ? Bounds<Start, Last> : never)} Bounds
 */

/**
 * @template T
 * @typedef {Bounds<T> & {reverse?: boolean | undefined}} PageRange
 */

/**
 * @template T
 * @typedef {PageRange<T> & {limit?: number | undefined}} IndexRange
 */

/** @typedef {{prefix?: unknown, start?: unknown, end?: unknown, reverse?: unknown, limit?: number}} AnyRange */

/**
 * @template R
 * @typedef {((key: string, value: any) => R) | undefined} Conversion Without one, the result is the value.
 */

const PAGE_OPTIONS = ["prefix", "start", "end", "reverse"];
const RANGE_OPTIONS = [...PAGE_OPTIONS, "limit"];

/**
 * Returns the entries of a range.
 * @param {IndexEntries} index
 * @param {AnyRange} range
 * @returns {[start: string, end: string]}
 */
function spanOf(index, { prefix = [], start, end }) {
  const { fields, label } = index;
  if (!Array.isArray(prefix) || prefix.length > fields.length) {
    throw new TypeError(
      `${label}: a prefix is an array with the values of the first fields, not ${show(prefix)}`,
    );
  }
  const equal = prefixOf(index, prefix);
  let low = equal;
  let high = above(equal);
  if (start !== undefined || end !== undefined) {
    const field = fields[prefix.length];
    if (!field)
      throw new TypeError(`${label}: the prefix leaves no field for \`start\` and \`end\`: shorten it`);
    const type = field.type.children[0] ?? field.type;
    if (type.kind === "enum") {
      throw new TypeError(
        `${label}: a range of the enum ${field.key} would be alphabetical: put each case into a prefix`,
      );
    }
    if (start === null || end === null) throw new TypeError(`${label}: a bound is null: leave it out`);
    // A bound excludes none, whose byte is 00.
    low += start !== undefined ? field.encode(start) : type === field.type ? "" : "\x01";
    if (end !== undefined) high = equal + field.encode(end);
  }
  // No entry is this long, so the rest of a bound makes no difference.
  return [low.slice(0, KEY_BYTES_MAX + 1), high.slice(0, KEY_BYTES_MAX + 1)];
}

/**
 * Returns the start of all entries with these values in their first fields.
 * @param {IndexEntries} index
 * @param {readonly unknown[]} values
 */
function prefixOf({ prefix, fields }, values) {
  for (let at = 0; at < values.length; at++) prefix += fields[at]?.encode(values[at]);
  return prefix;
}

/**
 * An index of a table. Rows come in the order of its fields, and then of their keys.
 * @template K
 * @template V
 * @template {unknown[]} T The values of the fields.
 */
export class Index {
  #index;

  /** @param {IndexEntries} index */
  constructor(index) {
    this.#index = index;
    const { native, indexes } = index.rows;
    accelerateMethods(this, ["entries", "keys", "values"], native, indexes.indexOf(index));
  }

  /**
   * Returns the key and the value of the row with these fields, in a unique index. `undefined` finds no row.
   * @param {T} values
   * @returns {[K, V] | undefined}
   */
  get(...values) {
    const index = this.#index;
    const { label, rows } = index;
    if (!index.isUnique || values.length !== index.fields.length) {
      throw new TypeError(
        `${label}: \`get\` takes all fields of a unique index: use \`entries({ prefix })\``,
      );
    }
    const limit = values.some((value) => value === undefined || value === null) ? 0 : 2;
    const found = [...this.entries(/** @type {any} */ ({ prefix: values, limit }))];
    if (found.length < 2) return found[0];
    const keys = found.map(([key]) => rows.keys.encode(key).slice(0, 100)).join(" and ");
    throw new Error(`the unique ${label} has the duplicates ${keys}: change one of these rows`);
  }

  /**
   * Iterates over rows. The loop may change the table, and visits no row twice.
   * @param {IndexRange<T>} [range]
   * @returns {Generator<[K, V], void, undefined>}
   */
  entries(range) {
    return this.#iterate(range, this.#pair);
  }

  /**
   * @param {IndexRange<T>} [range]
   * @returns {Generator<K, void, undefined>}
   */
  keys(range) {
    return this.#iterate(range, (key) => this.#index.rows.decodeKey(key));
  }

  /**
   * @param {IndexRange<T>} [range]
   * @returns {Generator<V, void, undefined>}
   */
  values(range) {
    return this.#iterate(range, undefined);
  }

  [Symbol.iterator]() {
    return this.entries();
  }

  /**
   * Returns up to `limit` rows, from the first one on or after a cursor. If more follow, `next` is their cursor.
   * A page whose cursor also names its end, as those of `usePages` do, may have twice as many.
   * @param {string | undefined} cursor
   * @param {number} limit
   * @param {PageRange<T>} [range]
   * @returns {{rows: [K, V][], next: string | undefined}}
   */
  page(cursor, limit, range = /** @type {any} */ ({})) {
    const index = this.#index;
    checkRange(index.label, range, PAGE_OPTIONS);
    const reverse = Boolean(range.reverse);
    return readPage(
      index.label,
      { span: spanOf(index, range), prefix: prefixOf(index, range.prefix ?? []), reverse, cursor, limit },
      (span, count) => [...this.#visit(span, reverse, count, this.#pair)],
      ([key, value]) => index.entryOf(index.rows.encodeKey(key), value),
    );
  }

  /** @type {(key: string, value: any) => [any, any]} */
  #pair = (key, value) => [this.#index.rows.decodeKey(key), value];

  /**
   * @template R
   * @param {any} given
   * @param {Conversion<R>} convert
   */
  #iterate(given, convert) {
    const index = this.#index;
    /** @type {AnyRange} */
    const range = given === undefined ? {} : given;
    checkRange(index.label, range, RANGE_OPTIONS);
    const { limit } = range;
    if (limit !== undefined) checkLimit(index.label, limit);
    return this.#visit(spanOf(index, range), Boolean(range.reverse), limit ?? Infinity, convert);
  }

  /**
   * Iterates over the rows of some entries, and skips the entries that their rows no longer yield.
   * @template R
   * @param {[string, string]} span
   * @param {boolean} reverse
   * @param {number} limit
   * @param {Conversion<R>} convert
   * @returns {Generator<R, void, undefined>}
   */
  *#visit(span, reverse, limit, convert) {
    const index = this.#index;
    const { rows } = index;
    const call = rows.reading();
    index.checkReady(call.host.store);
    if (limit === 0) return;
    let count = limit === Infinity ? SCAN_ROWS_FIRST : Math.min(limit, SCAN_ROWS_MAX);
    if (!call.isQuery) {
      // A change may move a row ahead of the loop.
      const visited = new Set();
      for (const entry of rows.scan(span, reverse, (_, key) => key, count)) {
        const key = index.keyOf(entry);
        const value = visited.has(key) ? undefined : this.#read(entry, key, rows.read);
        if (!value) continue;
        visited.add(key);
        yield convert ? convert(key, value) : value;
        if (--limit === 0) return;
      }
      return;
    }
    // Nothing changes during a query, so its loop needs no second generator, and often no keys.
    const { readEntry } = index;
    for (let start = span[0], end = span[1]; start < end; count = Math.min(2 * count, SCAN_ROWS_MAX)) {
      const pairs = call.host.store.scan(start, end, count, reverse);
      const { length } = pairs;
      for (let at = 0; at < length; at += 2) {
        const entry = pairs[at];
        const value = readEntry(entry) ?? this.#read(entry, index.keyOf(entry), rows.decode);
        if (!value) continue;
        yield convert ? convert(index.keyOf(entry), value) : value;
        if (--limit === 0) return;
      }
      if (length === 0) return;
      if (reverse) end = pairs[length - 2];
      else start = `${pairs[length - 2]}\0`;
    }
  }

  /**
   * Returns the value of an entry's row, if that row still has the entry.
   * @param {string} entry
   * @param {string} key
   * @param {IndexEntries["rows"]["decode"]} decode
   */
  #read(entry, key, decode) {
    const index = this.#index;
    const row = index.rows.reading().host.store.get(key);
    const value = row === undefined ? undefined : decode(row, key);
    return value && entry.startsWith(index.startOf(value)) ? value : undefined;
  }
}
