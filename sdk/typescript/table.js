// Ordered tables in the host's store. The libraries of all languages read the same keys and rows.

import { currentCall, reading, writing } from "./call.js";
import { Changes, snapshotsOf } from "./changes.js";
import { checkType, encodeRow, isObject, isText, t } from "./codec.js";
import { CodecError, RowError, within } from "./errors.js";
import { fromBinary, fromUtf8, show, textToBinary, toBinary, toUtf8 } from "./json.js";
import { surplus } from "./options.js";

/** @import { Call } from "./call.js" */
/** @import { AnyType, Type } from "./codec.js" */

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

const RANGE_OPTIONS = ["start", "end", "after", "prefix", "reverse"];
/** Rows of the first scan of an iteration, and of any scan. */
const SCAN_ROWS_FIRST = 16;
const SCAN_ROWS_MAX = 1024;
const VALUE_BYTES_MAX = 4 << 20;
/** The first byte of a version's tag, with which no JSON begins. */
const TAG_START = 0x76;
const TAG = /^v([2-9]|[1-9]\d{1,9}):/;

/**
 * The tables that were declared at import, with all their versions, for the checks of the build.
 * @type {Table<any, any>[]}
 */
export const declaredTables = [];

/**
 * Counts the writes to each name, so that an iteration notices when its scanned rows are stale.
 * @type {Map<string, {count: number}>}
 */
const writeCounters = new Map();

const word = new DataView(new ArrayBuffer(8));
const wordBytes = new Uint8Array(word.buffer);

/**
 * @param {AnyType} type
 * @returns {boolean}
 */
function isKeyType(type) {
  if (type.kind === "tuple") return type.children.every(isKeyType);
  return /^(bool|string|bytes|[us]\d+)$/.test(type.kind);
}

/** @param {Call} call */
function changesOf(call) {
  call.changes ??= new Changes(call);
  return call.changes;
}

/**
 * Encodes a valid key, or the first members of a tuple, as a string of bytes in the order of the values.
 * @param {AnyType} type
 * @param {any} key
 * @returns {string}
 */
function encodeKey({ kind, children }, key) {
  if (kind === "tuple") {
    return children
      .slice(0, key.length)
      .map((child, at) => encodeKey(child, key[at]))
      .join("");
  }
  if (kind === "bool") return key ? "\x01" : "\0";
  if (kind === "string" || kind === "bytes") {
    return `${(kind === "string" ? textToBinary(key) : toBinary(key)).replaceAll("\0", "\0\xff")}\0\x01`;
  }
  word.setBigUint64(0, kind[0] === "s" ? BigInt(key) + 2n ** 63n : BigInt(key));
  return toBinary(wordBytes);
}

/**
 * Decodes the key at the start of `input.rest`, and removes it.
 * @param {AnyType} type
 * @param {{rest: string}} input
 * @returns {unknown}
 */
function decodeKey({ kind, children }, input) {
  if (kind === "tuple") return children.map((child) => decodeKey(child, input));
  const isDelimited = kind === "string" || kind === "bytes";
  const length = isDelimited ? input.rest.indexOf("\0\x01") : kind === "bool" ? 1 : 8;
  if (length < 0 || length > input.rest.length) throw new CodecError(`a stored key is not a ${kind}`);
  const binary = input.rest.slice(0, length);
  input.rest = input.rest.slice(isDelimited ? length + 2 : length);
  if (kind === "bool") return binary !== "\0";
  if (isDelimited) {
    const bytes = fromBinary(binary.replaceAll("\0\xff", "\0"));
    return kind === "string" ? fromUtf8(bytes) : bytes;
  }
  wordBytes.set(fromBinary(binary));
  const value = word.getBigUint64(0) - (kind[0] === "s" ? 2n ** 63n : 0n);
  return kind.endsWith("64") ? value : Number(value);
}

/**
 * Returns the lowest string of bytes above all that have this prefix.
 * @param {string} prefix
 */
function above(prefix) {
  let last = prefix.length - 1;
  while (prefix[last] === "\xff") last--;
  return prefix.slice(0, last) + String.fromCharCode(prefix.charCodeAt(last) + 1);
}

/** @param {unknown} error */
function messageOf(error) {
  return error instanceof Error ? error.message : show(error);
}

/**
 * An ordered map in the machine's state. Values are copies: a command that changes one must `set` it.
 * @template K
 * @template V
 */
export class Table {
  #label;
  #prefix;
  #keys;
  #values;
  #tag = "";
  /**
   * The type of each former version, from 1 on, with the function to the next one.
   * @type {{type: AnyType, convert: (value: any) => unknown}[]}
   */
  #former = [];
  #writes;
  /**
   * The first version, unless a call has declared the table: such a declaration is repeated.
   * @type {object | undefined}
   */
  #origin;
  /** @type {Call["tables"] | undefined} */
  #registry;
  /** @type {import("./changes.js").Source | undefined} */
  #source;
  /** @type {Call | undefined} */
  #conversionCheckedIn;

  /**
   * @param {string} name
   * @param {Type<K, any>} keys
   * @param {Type<V, any>} values
   */
  constructor(name, keys, values) {
    if (typeof name !== "string" || name === "" || name.includes("\0")) {
      throw new TypeError(`${show(name)} cannot name a table: use a text without U+0000`);
    }
    /** @readonly */
    this.name = name;
    this.#label = `table ${name}`;
    this.#prefix = `${textToBinary(name)}\0`;
    this.#keys = checkType(keys, `${this.#label}: key`);
    this.#values = checkType(values, `${this.#label}: value`);
    if (!isKeyType(keys)) {
      const allowed = "an integer, bool, string, bytes, or a tuple of those";
      throw new TypeError(`${this.#label}: ${keys.wit()} cannot be a key: use ${allowed}`);
    }
    this.#writes = writeCounters.get(name) ?? { count: 0 };
    writeCounters.set(name, this.#writes);
    const snapshots = snapshotsOf(values);
    if (snapshots) {
      this.#source = {
        type: values,
        snapshots,
        nameRow: (key) => `the row ${this.#showKey(key).slice(0, 100)} of the ${this.#label}`,
      };
    }
    if (!currentCall()) {
      this.#origin = this;
      declaredTables.push(this);
    }
    // `table[key] = value` would store nothing.
    Object.preventExtensions(this);
  }

  /** The version in which rows are written. */
  get version() {
    return this.#former.length + 1;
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
    if (version !== this.version + 1) {
      const problem = `has version ${this.version}, so the next is ${this.version + 1}, not ${show(version)}`;
      throw new TypeError(`${this.#label} ${problem}: keep every former version`);
    }
    if (typeof convert !== "function") {
      throw new TypeError(`${this.#label}: expected a function, found ${show(convert)}`);
    }
    const table = new Table(this.name, this.#keys, values);
    table.#tag = `v${version}:`;
    table.#former = [...this.#former, { type: this.#values, convert }];
    table.#origin = this.#origin;
    return table;
  }

  /**
   * @param {K} key
   * @param {never} [extra]
   * @returns {V | undefined}
   */
  get(key, extra) {
    if (extra !== undefined) throw surplus(`${this.#label}: get(key)`, extra, "write `get(key) ?? value`");
    const stored = this.#bytesOf(key);
    const row = this.#reading().host.store.get(stored);
    return row === undefined ? undefined : this.#decodeRow(stored, row);
  }

  /**
   * @param {K} key
   * @param {never} [extra]
   */
  has(key, extra) {
    if (extra !== undefined) throw surplus(`${this.#label}: has(key)`, extra);
    return this.#reading().host.store.get(this.#bytesOf(key)) !== undefined;
  }

  /**
   * @param {K} key
   * @param {V} value
   * @param {never} [extra]
   */
  set(key, value, extra) {
    if (extra !== undefined) throw surplus(`${this.#label}: set(key, value)`, extra);
    const json = encodeRow(this.#values, value, `${this.#label}: value`);
    const call = this.#writing();
    const stored = this.#bytesOf(key);
    if (this.#source) changesOf(call).noteSet(this.#source, toBinary(stored), value, json);
    call.host.store.set(stored, toUtf8(this.#tag + json));
  }

  /**
   * Deletes a row, and returns whether it existed.
   * @param {K} key
   * @param {never} [extra]
   */
  delete(key, extra) {
    if (extra !== undefined) throw surplus(`${this.#label}: delete(key)`, extra);
    const call = this.#writing();
    const stored = this.#bytesOf(key);
    call.changes?.noteDelete(toBinary(stored));
    const existed = call.host.store.get(stored) !== undefined;
    if (existed) call.host.store.delete(stored);
    call.hasDeleted = true;
    return existed;
  }

  /**
   * Deletes all rows, or those of a range.
   * @param {Range<K>} [range]
   * @param {never} [extra]
   */
  clear(range = {}, extra = undefined) {
    const call = this.#writing();
    const [start, end] = this.#span(range);
    if (extra !== undefined) throw surplus(`${this.#label}: clear(range)`, extra);
    if (start >= end) return;
    call.changes?.noteClear(start, end);
    call.host.store.deleteSpan(fromBinary(start), fromBinary(end));
  }

  /**
   * Iterates over the rows in the order of their keys. The loop may change the table, and sees its changes.
   * @param {Range<K>} [range]
   * @returns {Generator<[K, V], void, undefined>}
   */
  *entries(range = {}) {
    for (const [key, row] of this.#scan(range)) yield [this.#decodeKey(key), this.#decodeRow(key, row)];
  }

  /**
   * @param {Range<K>} [range]
   * @returns {Generator<K, void, undefined>}
   */
  *keys(range = {}) {
    for (const [key] of this.#scan(range)) yield this.#decodeKey(key);
  }

  /**
   * @param {Range<K>} [range]
   * @returns {Generator<V, void, undefined>}
   */
  *values(range = {}) {
    for (const [key, row] of this.#scan(range)) yield this.#decodeRow(key, row);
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
    t.u32.encode(limit, `${this.#label}: limit`);
    this.#checkRange(range);
    if (Object(range).after !== undefined) {
      throw new TypeError(`${this.#label}: page takes \`after\` as its first argument, not in the range`);
    }
    /** @type {[K, V][]} */
    const rows = [];
    if (limit === 0) return rows;
    for (const [key, row] of this.#scan({ ...range, after }, Math.min(limit, SCAN_ROWS_MAX))) {
      if (rows.push([this.#decodeKey(key), this.#decodeRow(key, row)]) === limit) break;
    }
    return rows;
  }

  /**
   * Whether a stored row needs no conversion. For the library's own use.
   * @param {Uint8Array} row
   */
  isPresentVersion(row) {
    const tag = this.#tag;
    if (tag === "") return row[0] !== TAG_START;
    for (let at = 0; at < tag.length; at++) if (row[at] !== tag.charCodeAt(at)) return false;
    return true;
  }

  /**
   * Returns the next stored rows, or none at the table's end. For the library's own use.
   * @param {string | undefined} after
   * @param {number} limit
   * @returns {[string, Uint8Array][]}
   */
  storedRows(after, limit) {
    const start = fromBinary(after === undefined ? this.#prefix : `${after}\0`);
    const pairs = reading(this.#label).host.store.scan(start, fromBinary(above(this.#prefix)), limit, false);
    return pairs.map(({ key, value }) => [toBinary(key), value]);
  }

  /**
   * Converts a stored row in place, or throws a `RowError`. For the library's own use.
   * @param {string} key
   * @param {Uint8Array} row
   */
  rewrite(key, row) {
    const converted = toUtf8(this.#tag + this.#convert(key, row));
    if (converted.length > VALUE_BYTES_MAX) {
      throw this.#rowError(key, `it grows to ${converted.length} bytes, and the limit is ${VALUE_BYTES_MAX}`);
    }
    this.#writing().host.store.set(fromBinary(key), converted);
  }

  /**
   * Adds the table to those of a machine, unless another one has its name. For the library's own use.
   * @param {Call["tables"]} tables
   */
  register(tables) {
    const origin = this.#origin;
    if (origin && (tables.get(this.name) ?? origin) !== origin) {
      const remedy = "rename one, or declare the table once and import it";
      throw new TypeError(`two tables are named ${this.name}, and would share their rows: ${remedy}`);
    }
    if (origin) tables.set(this.name, origin);
    this.#registry = tables;
  }

  #reading() {
    const call = reading(this.#label);
    if (call.tables !== this.#registry) this.register(call.tables);
    return call;
  }

  #writing() {
    const call = writing(this.#label);
    if (call.tables !== this.#registry) this.register(call.tables);
    this.#writes.count++;
    call.journal?.undo.push(() => this.#writes.count++);
    return call;
  }

  /**
   * @param {unknown} key
   * @param {AnyType} type
   */
  #encode(key, type = this.#keys) {
    type.encode(key, `${this.#label}: key`);
    return this.#prefix + encodeKey(type, key);
  }

  /**
   * Returns the stored bytes of a key.
   * @param {any} key
   */
  #bytesOf(key) {
    // Such a text needs no escapes, and one conversion instead of four.
    const isPlain =
      this.#keys.kind === "string" && typeof key === "string" && !key.includes("\0") && isText(key);
    return isPlain ? toUtf8(`${this.name}\0${key}\0\x01`) : fromBinary(this.#encode(key));
  }

  /** @param {string} key */
  #decodeKey(key) {
    const input = { rest: key.slice(this.#prefix.length) };
    try {
      const value = decodeKey(this.#keys, input);
      if (input.rest !== "") throw new CodecError(`a stored key is not a ${this.#keys.wit()}`);
      return /** @type {K} */ (value);
    } catch (error) {
      throw within(this.#label, error);
    }
  }

  /**
   * @param {string | Uint8Array} key
   * @param {Uint8Array} row
   * @returns {V}
   */
  #decodeRow(key, row) {
    let json = this.isPresentVersion(row) ? undefined : this.#convertForReading(key, row);
    let value;
    try {
      json ??= fromUtf8(row).slice(this.#tag.length);
      value = this.#values.decode(json, "row", "");
    } catch (error) {
      throw this.#rowError(key, messageOf(error), error);
    }
    const source = this.#source;
    const call = source && currentCall();
    if (source && call && !call.isQuery) {
      changesOf(call).follow(source, typeof key === "string" ? key : toBinary(key), value, json);
    }
    return value;
  }

  /**
   * Each read converts a row again, so the result must not vary. A node checks that for one row of each call.
   * @param {string | Uint8Array} key
   * @param {Uint8Array} row
   */
  #convertForReading(key, row) {
    const convert = () => this.#convert(key, row);
    const json = convert();
    const call = reading(this.#label);
    const { later } = call.host;
    if ((later || this.#conversionCheckedIn !== call) && json !== (later ? later(convert) : convert())) {
      const remedy = "compute it only from the former value, without random numbers, the clock or a global";
      throw this.#rowError(key, `its conversion gives another value at each read: ${remedy}`);
    }
    this.#conversionCheckedIn = call;
    return json;
  }

  /**
   * Returns the JSON of a row in the present version.
   * @param {string | Uint8Array} key
   * @param {Uint8Array} row
   */
  #convert(key, row) {
    const tag = row[0] === TAG_START ? TAG.exec(toBinary(row.subarray(0, 12))) : null;
    const version = tag ? Number(tag[1]) : 1;
    if (version > this.version) {
      const problem = `it has version ${version}, and this module knows only up to ${this.version}`;
      const remedy =
        "upgrade again, or return to the former state with `statehouse machine rollback --state`";
      throw this.#rowError(key, `${problem}: ${remedy}`);
    }
    let json;
    try {
      json = fromUtf8(row).slice(tag ? tag[0].length : 0);
    } catch (error) {
      throw this.#rowError(key, messageOf(error), error);
    }
    // Each step passes through JSON, so that a value does not depend on when its row was converted.
    for (let at = version, former = this.#former[at - 1]; former; former = this.#former[at++]) {
      let value;
      try {
        value = former.type.decode(json, "row", "");
      } catch (error) {
        throw this.#rowError(key, `it does not fit version ${at}: ${messageOf(error)}`, error);
      }
      try {
        json = encodeRow(this.#former[at]?.type ?? this.#values, former.convert(value), "");
      } catch (error) {
        throw this.#rowError(key, `the conversion to version ${at + 1} failed: ${messageOf(error)}`, error);
      }
    }
    return json;
  }

  /**
   * @param {string | Uint8Array} stored
   * @param {string} reason
   * @param {unknown} [cause]
   */
  #rowError(stored, reason, cause) {
    const key = typeof stored === "string" ? stored : toBinary(stored);
    return new RowError(this.name, this.#showKey(key), reason, cause);
  }

  /** @param {string} key */
  #showKey(key) {
    return this.keyJson(key).replace(/^"|"$/g, "");
  }

  /**
   * Returns the JSON of a stored key, or else its bytes. For the library's own use.
   * @param {string} key
   */
  keyJson(key) {
    try {
      return this.#keys.encode(this.#decodeKey(key));
    } catch {
      const bytes = fromBinary(key.slice(this.#prefix.length));
      return `0x${Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("")}`;
    }
  }

  /** @param {unknown} range */
  #checkRange(range) {
    if (!isObject(range) || Symbol.iterator in range || range instanceof Date) {
      const remedy = "for one row, use `get` or `delete`";
      throw new TypeError(
        `${this.#label}: expected a range such as { start, end }, found ${show(range)}: ${remedy}`,
      );
    }
    const wrong = Object.keys(range).find((key) => !RANGE_OPTIONS.includes(key));
    if (wrong) throw new TypeError(`${this.#label}: a range has ${RANGE_OPTIONS.join(", ")}, not ${wrong}`);
  }

  /**
   * @param {Range<K>} range
   * @returns {[string, string]}
   */
  #span(range) {
    this.#checkRange(range);
    const prefix = range.prefix === undefined ? this.#prefix : this.#encodePrefix(range.prefix);
    const [starts, ends] = [[prefix], [above(prefix)]];
    if (range.start !== undefined) starts.push(this.#encode(range.start));
    if (range.end !== undefined) ends.push(this.#encode(range.end));
    if (range.after !== undefined && range.reverse) ends.push(this.#encode(range.after));
    if (range.after !== undefined && !range.reverse) starts.push(`${this.#encode(range.after)}\0`);
    return /** @type {[string, string]} */ ([starts.sort().at(-1), ends.sort()[0]]);
  }

  /** @param {unknown} prefix */
  #encodePrefix(prefix) {
    if (this.#keys.kind !== "tuple" || !Array.isArray(prefix) || prefix.length === 0) {
      throw new TypeError(`${this.#label}: a prefix is an array with the first members of a tuple key`);
    }
    return this.#encode(prefix, t.tuple(...this.#keys.children.slice(0, prefix.length)));
  }

  /**
   * @param {Range<K>} range
   * @returns {Generator<[string, Uint8Array], void, undefined>}
   */
  *#scan(range, limit = SCAN_ROWS_FIRST) {
    let [start, end] = this.#span(range);
    const reverse = Boolean(range.reverse);
    while (start < end) {
      const pairs = this.#reading().host.store.scan(fromBinary(start), fromBinary(end), limit, reverse);
      if (pairs.length === 0) return;
      const writes = this.#writes.count;
      for (const pair of pairs) {
        const key = toBinary(pair.key);
        if (reverse) end = key;
        else start = `${key}\0`;
        yield [key, pair.value];
        if (this.#writes.count !== writes) break;
      }
      limit = this.#writes.count === writes ? Math.min(2 * limit, SCAN_ROWS_MAX) : 1;
    }
  }
}

// A `Map` or an array has these, and `undefined` would pass for a number.
for (const name of ["size", "length"]) {
  Object.defineProperty(Table.prototype, name, {
    get() {
      throw new TypeError(
        `table ${this.name} has no \`${name}\`: count its \`keys()\`, or keep the count in a row`,
      );
    },
  });
}
