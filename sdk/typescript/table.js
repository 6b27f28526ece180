// Ordered tables in the host's store, as machines declare and use them.

import { current } from "./call.js";
import { changesOf } from "./changes.js";
import { checkType, t } from "./codec.js";
import { readPage } from "./cursors.js";
import { nextId, recordId } from "./ids.js";
import { checkEntries, clearIndexes, countOf, removeEntries, writeEntries } from "./indexes.js";
import { show } from "./json.js";
import { above, isKeyType } from "./keys.js";
import { Index } from "./lookup.js";
import { accelerateMethods } from "./native.js";
import { checkRange, surplus } from "./options.js";
import { Rows, SCAN_ROWS_MAX } from "./rows.js";

/** @import { AnyType, Type } from "./codec.js" */
/** @import { Decimal } from "./decimal.js" */
/** @import { Schema } from "./rows.js" */

/**
 * The first members of a tuple.
 * @template K
 * @typedef {K extends [...infer Start, unknown] ? K | Prefix<Start> : never} Prefix
 */

/**
 * @template K
 * @typedef {object} Range
 * @property {K | undefined} [start] The lowest key.
 * @property {K | undefined} [end] The key above the highest one.
 * @property {K | undefined} [after] Continues after this key, in the order of the iteration.
 * @property {Prefix<K> | undefined} [prefix] The first members of a tuple key.
 * @property {boolean | undefined} [reverse] Begins with the highest key.
 */

/**
 * @template K
 * @typedef {Range<K> & {limit?: number | undefined}} LoopRange
 */

/**
 * The fields of a record that an index can have.
 * @template V
 * @typedef {string & keyof {[F in keyof V as V[F] extends
 *   string | number | bigint | boolean | Uint8Array | Date | Decimal | undefined ? F : never]: 0}} Indexable
 */

/**
 * A value `W` without fields that `V` lacks. TypeScript itself lets a spread bring them.
 * @template W, V
 * @typedef {(W & NoInfer<{[F in keyof W]: V[F & keyof V]}>) |
 *   NoInfer<V & ({tag: string} | Iterable<unknown>) | (undefined extends V ? V : never)>} WithoutOtherFields
 */

const RANGE_OPTIONS = ["start", "end", "after", "prefix", "reverse"];
const LOOP_OPTIONS = [...RANGE_OPTIONS, "limit"];
const INDEXES_MAX = 16;
const NATIVE_METHODS = ["get", "has", "set", "insert", "delete", "entries", "keys", "values"];

/**
 * The tables that were declared at import, with each step of their declarations.
 * @type {Map<unknown, Rows>}
 */
export const declaredTables = new Map();

/**
 * Cuts off the keys of a span before a key, or else from it on.
 * @param {[string, string]} span
 * @param {string} key
 * @param {boolean} isEnd
 */
function narrow(span, key, isEnd) {
  if (isEnd ? key < span[1] : key > span[0]) span[Number(isEnd)] = key;
}

/** @param {unknown} name */
function checkName(name) {
  if (typeof name === "string" && name !== "" && !name.includes("\0")) return name;
  throw new TypeError(`${show(name)} cannot name a table: use a text without U+0000`);
}

/**
 * @param {string} name
 * @param {AnyType} keys
 * @param {AnyType} values
 * @returns {Table<any, any>}
 */
export function newTable(name, keys, values) {
  const label = `table ${checkName(name)}`;
  checkType(keys, `${label}: key`);
  checkType(values, `${label}: value`);
  if (!isKeyType(keys)) {
    const allowed =
      "an integer, bool, string, bytes, enum, timestamp, date, decimal, uuid, or a tuple of those";
    throw new TypeError(`${label}: ${keys.wit()} cannot be a key: use ${allowed}`);
  }
  const origin = current ? undefined : {};
  return new Table({
    name,
    storedName: name,
    keys,
    values,
    former: [],
    indexes: [],
    isCounted: false,
    removed: [],
    origin,
  });
}

/**
 * Updates the indexes and the check for lost changes, before a row is stored. Either may refuse it.
 * @param {Rows} rows
 * @param {import("./call.js").Call} call
 * @param {string} key
 * @param {unknown} value
 * @param {import("./native.js").Bytes} row
 */
function noteSet(rows, call, key, value, row) {
  const { store } = call.host;
  const former = rows.isIndexed ? store.get(key) : undefined;
  let entries;
  try {
    if (rows.isIndexed) entries = checkEntries(rows, store, key, former, value);
  } catch (error) {
    changesOf(call).noteRefused(key, value);
    throw error;
  }
  if (rows.source) changesOf(call).noteSet(rows.source, key, value, row);
  if (entries) writeEntries(rows, store, key, entries, former === undefined);
}

/**
 * Ends an iteration after `limit` steps, without reading a further row.
 * @template R
 * @param {Iterable<R>} steps
 * @param {number} limit
 */
function* take(steps, limit) {
  if (limit === 0) return;
  for (const step of steps) {
    yield step;
    if (--limit === 0) return;
  }
}

/**
 * An ordered map in the machine's state. Values are copies: a command that changes one must `set` it.
 * @template K
 * @template V
 * @template {string[]} [I=never] The fields of each index.
 */
export class Table {
  #rows;
  /** @type {Map<string, Index<any, any, any>>} */
  #indexes;

  /** @param {Schema} schema */
  constructor(schema) {
    /** @readonly */
    this.name = schema.name;
    const rows = new Rows(schema);
    this.#rows = rows;
    this.#indexes = new Map(rows.indexes.map((entries) => [entries.title, new Index(entries)]));
    if (!current) declaredTables.set(this, rows);
    accelerateMethods(this, NATIVE_METHODS, rows.native);
    // `table[key] = value` would store nothing.
    Object.preventExtensions(this);
  }

  /** The version in which rows are written. */
  get version() {
    return this.#rows.version;
  }

  /**
   * Returns the table in its next version, which the machine must export. Rows are converted when they are
   * read, and after an upgrade in the background.
   * @template W
   * @param {number} version
   * @param {Type<W, any>} values
   * @param {NoInfer<(former: V) => W>} convert
   * @returns {Table<K, W>}
   */
  withVersion(version, values, convert) {
    const { label, schema } = this.#rows;
    if (version !== this.version + 1) {
      const problem = `has version ${this.version}, so the next is ${this.version + 1}, not ${show(version)}`;
      throw new TypeError(`${label} ${problem}: keep every former version`);
    }
    if (typeof convert !== "function") {
      throw new TypeError(`${label}: expected a function, found ${show(convert)}`);
    }
    if (schema.indexes.length > 0) {
      throw new TypeError(`${label}: indexes belong to the last version: move them after \`withVersion\``);
    }
    const former = [...schema.former, { type: schema.values, convert }];
    return new Table({ ...schema, values: checkType(values, `${label}: value`), former });
  }

  /**
   * Returns the table with the rows that it had under its first name. They stay there, so keep this line.
   * @param {string} firstName
   * @param {never} [extra]
   * @returns {Table<K, V, I>}
   */
  formerly(firstName, extra) {
    const { label, schema } = this.#rows;
    if (extra !== undefined || schema.storedName !== schema.name || firstName === schema.name) {
      throw new TypeError(`${label}: \`formerly\` takes only the table's first name, if that is another one`);
    }
    return new Table({ ...schema, storedName: checkName(firstName) });
  }

  /**
   * Names fields that the rows no longer have, such as `note` or `address.zip`. An upgrade then gives up their
   * stored values.
   * @param {string[]} fields
   * @returns {Table<K, V, I>}
   */
  removed(...fields) {
    const { label, schema } = this.#rows;
    if (fields.length === 0 || fields.some((field) => typeof field !== "string" || field === "")) {
      throw new TypeError(`${label}: expected the names of fields, as in \`removed("note", "address.zip")\``);
    }
    return new Table({ ...schema, removed: [...schema.removed, ...fields] });
  }

  /**
   * Returns the table with an index of these fields, for `by`. The machine must export it.
   * @template {[Indexable<V>, ...Indexable<V>[]]} F
   * @param {F} fields
   * @returns {Table<K, V, I | F>}
   */
  index(...fields) {
    return this.#withIndex(fields, false);
  }

  /**
   * The same for an index that refuses a second row with the same values, with a `DuplicateError`.
   * @template {[Indexable<V>, ...Indexable<V>[]]} F
   * @param {F} fields
   * @returns {Table<K, V, I | F>}
   */
  unique(...fields) {
    return this.#withIndex(fields, true);
  }

  /**
   * Returns the table with a `count`. The machine must export it.
   * @returns {Table<K, V, I>}
   */
  counted() {
    return new Table({ ...this.#rows.schema, isCounted: true });
  }

  /**
   * @param {string[]} fields
   * @param {boolean} isUnique
   * @returns {any}
   */
  #withIndex(fields, isUnique) {
    const { label, schema } = this.#rows;
    if (this.#indexes.has(fields.join(", "))) {
      throw new TypeError(
        `${label} has two indexes by ${fields.join(", ")}: keep one, since \`unique\` is an index too`,
      );
    }
    if (schema.indexes.length === INDEXES_MAX)
      throw new TypeError(`${label} has more than ${INDEXES_MAX} indexes: remove one`);
    return new Table({ ...schema, indexes: [...schema.indexes, { fields, isUnique }] });
  }

  /**
   * Returns the index of exactly these fields.
   * @template {I} F
   * @param {F} fields
   * @returns {Index<K, V, {[P in keyof F]: V[F[P] & keyof V]}>}
   */
  by(...fields) {
    const index = this.#indexes.get(fields.join(", "));
    if (index) return index;
    const known = Array.from(this.#indexes.keys(), (title) => `(${title})`).join(", ") || "none";
    throw new TypeError(`${this.#rows.label} has no index by (${fields.join(", ")}); its indexes: ${known}`);
  }

  /**
   * @param {K} key
   * @param {never} [extra]
   * @returns {V | undefined}
   */
  get(key, extra) {
    const rows = this.#rows;
    if (extra !== undefined) throw surplus(`${rows.label}: get(key)`, extra, "write `get(key) ?? value`");
    const stored = rows.encodeKey(key);
    const row = rows.reading().host.store.get(stored);
    return row === undefined ? undefined : rows.read(row, stored);
  }

  /**
   * @param {K} key
   * @param {never} [extra]
   */
  has(key, extra) {
    const rows = this.#rows;
    if (extra !== undefined) throw surplus(`${rows.label}: has(key)`, extra);
    return rows.reading().host.store.get(rows.encodeKey(key)) !== undefined;
  }

  /**
   * @template {V} W
   * @param {K} key
   * @param {WithoutOtherFields<W, V>} value
   * @param {never} [extra]
   */
  set(key, value, extra) {
    const rows = this.#rows;
    if (extra !== undefined) throw surplus(`${rows.label}: set(key, value)`, extra);
    const row = rows.encode(value);
    const call = rows.writing();
    const stored = rows.encodeKey(key);
    if (rows.isWatched) noteSet(rows, call, stored, value, row);
    call.host.store.set(stored, row);
  }

  /**
   * Stores a row under a new id, and returns that. Ids begin with 1, and are never generated twice.
   * @template {V} W
   * @param {[K] extends [number | bigint] ? WithoutOtherFields<W, V> : never} value
   * @param {never} [extra]
   * @returns {K}
   */
  insert(value, extra) {
    const rows = this.#rows;
    if (extra !== undefined) throw surplus(`${rows.label}: insert(value)`, extra, "use `set(key, value)`");
    const id = nextId(rows);
    this.set(id, /** @type {V} */ (value));
    recordId(rows, id);
    return id;
  }

  /**
   * Reserves a new id, for a row that contains its own.
   * @returns {K & (number | bigint)}
   */
  nextId() {
    const id = nextId(this.#rows);
    recordId(this.#rows, id);
    return id;
  }

  /**
   * Returns the number of rows of a `counted` table, without reading them.
   * @param {never} [extra]
   */
  count(extra) {
    if (extra !== undefined) throw surplus(`${this.#rows.label}: count()`, extra, "count the `keys(range)`");
    return countOf(this.#rows);
  }

  /**
   * Deletes a row, and returns whether it existed.
   * @param {K} key
   * @param {never} [extra]
   */
  delete(key, extra) {
    const rows = this.#rows;
    if (extra !== undefined) throw surplus(`${rows.label}: delete(key)`, extra);
    const call = rows.writing();
    const stored = rows.encodeKey(key);
    changesOf(call).noteDelete(stored);
    call.hasDeleted = true;
    const { store } = call.host;
    const former = store.get(stored);
    if (former === undefined) return false;
    if (rows.isIndexed) removeEntries(rows, store, stored, former);
    store.delete(stored);
    return true;
  }

  /**
   * Deletes all rows, or those of a range.
   * @param {Range<K>} [range]
   * @param {never} [extra]
   */
  clear(range = {}, extra = undefined) {
    const rows = this.#rows;
    const call = rows.writing();
    const [start, end] = this.#span(range);
    if (extra !== undefined) throw surplus(`${rows.label}: clear(range)`, extra);
    if (start >= end) return;
    changesOf(call).noteClear(start, end);
    if (rows.isIndexed) clearIndexes(rows, call.host.store, start, end);
    call.host.store.deleteSpan(start, end);
  }

  /**
   * Iterates over the rows in the order of their keys. The loop may change the table, and sees its changes.
   * @param {LoopRange<K>} [range]
   * @returns {Generator<[K, V], void, undefined>}
   */
  entries(range = {}) {
    const rows = this.#rows;
    return this.#iterate(range, (row, key) => [rows.decodeKey(key), rows.read(row, key)]);
  }

  /**
   * @param {LoopRange<K>} [range]
   * @returns {Generator<K, void, undefined>}
   */
  keys(range = {}) {
    const rows = this.#rows;
    return this.#iterate(range, (_, key) => rows.decodeKey(key));
  }

  /**
   * @param {LoopRange<K>} [range]
   * @returns {Generator<V, void, undefined>}
   */
  values(range = {}) {
    const rows = this.#rows;
    return this.#iterate(range, rows.read);
  }

  [Symbol.iterator]() {
    return this.entries();
  }

  /**
   * Returns up to `limit` rows after a key, or from the first row on. The last key leads to the next page.
   * @param {K | undefined} after
   * @param {number} limit
   * @param {Omit<Range<K>, "after">} [range]
   * @returns {[K, V][]}
   */
  page(after, limit, range = {}) {
    const rows = this.#rows;
    t.u32.encode(limit, `${rows.label}: limit`);
    const span = this.#span(range, after);
    if (Object(range).after !== undefined) {
      throw new TypeError(`${rows.label}: page takes \`after\` as its first argument, not in the range`);
    }
    return this.#read(span, Boolean(range.reverse), limit);
  }

  /**
   * Returns a page in the order of the keys, with the same cursors and result as `page` of an index.
   * @param {string | undefined} cursor
   * @param {number} limit
   * @param {Range<K>} [range]
   * @returns {{rows: [K, V][], next: string | undefined}}
   */
  paginate(cursor, limit, range = {}) {
    const span = this.#span(range);
    const prefix = range.prefix === undefined ? this.#rows.prefix : this.#encodePrefix(range.prefix);
    const request = { prefix, span, reverse: Boolean(range.reverse), cursor, limit };
    return readPage(
      this.#rows.label,
      request,
      (span, count) => this.#read(span, request.reverse, count),
      ([key]) => this.#rows.encodeKey(key),
    );
  }

  /**
   * @template R
   * @param {LoopRange<K>} range
   * @param {(row: import("./native.js").Bytes, key: string) => R} convert
   * @returns {Generator<R, void, undefined>}
   */
  #iterate(range, convert) {
    const rows = this.#rows;
    const span = this.#span(range, undefined, LOOP_OPTIONS);
    const { limit, reverse } = range;
    if (limit === undefined) return rows.scan(span, Boolean(reverse), convert);
    t.u32.encode(limit, `${rows.label}: limit`);
    return take(rows.scan(span, Boolean(reverse), convert, Math.min(limit, SCAN_ROWS_MAX)), limit);
  }

  /**
   * @param {[string, string]} span
   * @param {boolean} reverse
   * @param {number} limit
   */
  #read([start, end], reverse, limit) {
    const rows = this.#rows;
    /** @type {[K, V][]} */
    const page = [];
    while (page.length < limit && start < end) {
      const call = rows.reading();
      const count = Math.min(limit - page.length, SCAN_ROWS_MAX);
      const pairs = call.host.store.scan(start, end, count, reverse);
      const { length } = pairs;
      const { decodeKey } = rows;
      const read = call.isQuery ? rows.decode : rows.read;
      if (length === 0) break;
      for (let at = 0; at < length; at += 2)
        page.push([decodeKey(pairs[at]), read(pairs[at + 1], pairs[at])]);
      if (reverse) end = pairs[length - 2];
      else start = `${pairs[length - 2]}\0`;
    }
    return page;
  }

  /**
   * @param {Range<K>} range
   * @returns {[string, string]}
   */
  #span(range, after = range?.after, options = RANGE_OPTIONS) {
    const rows = this.#rows;
    checkRange(rows.label, range, options);
    const prefix = range.prefix === undefined ? rows.prefix : this.#encodePrefix(range.prefix);
    /** @type {[string, string]} */
    const span = [prefix, prefix === rows.prefix ? rows.end : above(prefix)];
    if (range.start !== undefined) narrow(span, rows.encodeKey(range.start), false);
    if (range.end !== undefined) narrow(span, rows.encodeKey(range.end), true);
    if (after !== undefined && range.reverse) narrow(span, rows.encodeKey(after), true);
    if (after !== undefined && !range.reverse) narrow(span, `${rows.encodeKey(after)}\0`, false);
    return span;
  }

  /** @param {unknown} prefix */
  #encodePrefix(prefix) {
    const rows = this.#rows;
    const { partEncoders } = rows;
    if (!Array.isArray(prefix) || prefix.length === 0 || prefix.length > partEncoders.length) {
      throw new TypeError(`${rows.label}: a prefix is an array with the first members of a tuple key`);
    }
    return partEncoders.reduce(
      (bytes, encode, at) => (at < prefix.length ? bytes + encode(prefix[at]) : bytes),
      rows.prefix,
    );
  }
}

// A `Map` or an array has these, and `undefined` would pass for a number.
for (const name of ["size", "length"]) {
  Object.defineProperty(Table.prototype, name, {
    get() {
      throw new TypeError(
        `table ${this.name} has no \`${name}\`: declare it \`counted()\`, and call \`count()\``,
      );
    },
  });
}
