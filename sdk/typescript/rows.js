// The stored form of one table: the bytes of its keys and rows, and the conversion of former versions. The
// libraries of all languages read the same bytes.

import { current, reading, writing } from "./call.js";
import { Source, changesOf } from "./changes.js";
import { encodeRow } from "./codec.js";
import { RowError, within } from "./errors.js";
import { IndexEntries, countKey } from "./indexes.js";
import { show, textToBinary, toUtf8 } from "./json.js";
import { above, decodeKey, encodeKey, toHex } from "./keys.js";
import { accelerate, binaryOf, nativeTables, planOf, textOf } from "./native.js";
import { snapshotsOf } from "./snapshots.js";

/** @import { Call } from "./call.js" */
/** @import { AnyType } from "./codec.js" */
/** @import { Bytes } from "./native.js" */

/**
 * @typedef {object} Schema
 * @property {string} name
 * @property {string} storedName The table's first name.
 * @property {AnyType} keys
 * @property {AnyType} values
 * @property {{type: AnyType, convert: (value: any) => unknown}[]} former The type of each former version, from 1
 *   on, with the function to the next one.
 * @property {{fields: string[], isUnique: boolean}[]} indexes
 * @property {boolean} isCounted
 * @property {string[]} removed The fields whose stored values an upgrade may give up.
 * @property {object | undefined} origin Shared by the results of one `table(...)` and its methods. Absent if a
 *   call has declared the table: such a declaration is repeated.
 */

/** Rows of the first scan of an iteration, and of any scan. */
export const SCAN_ROWS_FIRST = 16;
export const SCAN_ROWS_MAX = 1024;
const VALUE_BYTES_MAX = 4 << 20;
const TAG = /^v([2-9]|[1-9]\d{1,9}):/;

/**
 * Counts the writes to each stored name, so that an iteration notices when its scanned rows are stale.
 * @type {Map<string, {count: number}>}
 */
const writeCounters = new Map();

/** @param {unknown} error */
function messageOf(error) {
  return error instanceof Error ? error.message : show(error);
}

/** @type {(version: number) => string} */
const tagOf = (version) => (version === 1 ? "" : `v${version}:`);

/** @type {(input: any) => any} */
const decline = () => undefined;

/** The rows of a table. Here a `key` is the store's key, unless its type says otherwise. */
export class Rows {
  /**
   * The last registry that has accepted the table.
   * @type {Call["tables"] | null}
   */
  registry = null;
  /** @type {Call | undefined} */
  #conversionCheckedIn;

  /** @param {Schema} schema */
  constructor(schema) {
    const { name, storedName, keys, values, former } = schema;
    this.schema = schema;
    this.name = name;
    this.storedName = storedName;
    this.keys = keys;
    this.values = values;
    this.former = former;
    this.version = former.length + 1;
    this.label = `table ${name}`;
    this.binaryName = textToBinary(storedName);
    this.prefix = `${this.binaryName}\0`;
    this.end = above(this.prefix);
    /** The store's key of the last generated id. */
    this.idKey = `\0id\0${this.binaryName}`;
    this.tag = tagOf(this.version);
    /** The conversion of each former version, with the engine's codecs. */
    this.quickSteps = former.map(({ type, convert }, at) => ({
      read: accelerate("readRow", planOf(type), tagOf(at + 1), decline),
      convert,
      write: accelerate("writeRow", planOf(former[at + 1]?.type ?? values), tagOf(at + 2), decline),
    }));
    /** Returns the store's key of a row. */
    this.encodeKey = this.keyEncoder(keys, this.prefix, "key");
    /** The encoders of a tuple key's members. */
    this.partEncoders = keys.children.map((type, at) => this.keyEncoder(type, "", `key[${at}]`));
    this.decodeKey = accelerate("readKey", planOf(keys), this.prefix, this.#decodeKey.bind(this));
    this.encode = accelerate("writeRow", planOf(values), this.tag, this.#encode.bind(this));
    /** @type {(row: Bytes, key: string) => any} */
    this.decode = accelerate("readRow", planOf(values), this.tag, this.#decode.bind(this));
    this.writes = writeCounters.get(storedName) ?? { count: 0 };
    writeCounters.set(storedName, this.writes);
    /** @type {IndexEntries[]} */
    this.indexes = schema.indexes.map(({ fields, isUnique }) => new IndexEntries(this, fields, isUnique));
    /** Whether writes must also change entries or a count. */
    this.isIndexed = schema.isCounted || this.indexes.length > 0;
    const snapshots = snapshotsOf(values);
    /** @type {(key: string) => string} */
    const nameRow = (key) => `the row ${this.#showKey(key).slice(0, 100)} of the ${this.label}`;
    /** @type {Source | undefined} */
    this.source = snapshots && new Source(values, snapshots, this, nameRow);
    /** Whether a write needs more than storing the row. */
    this.isWatched = this.isIndexed || snapshots !== undefined;
    this.read = snapshots ? this.#follow.bind(this) : this.decode;
    /** The table as the engine knows it. That is not worth its cost if a call declares the table. */
    this.native = current ? undefined : nativeTables?.table(this, this.source, this.writes, this.#parts());
  }

  #parts() {
    const counter = this.schema.isCounted ? countKey(this.binaryName) : "";
    const indexes = this.indexes.flatMap(({ plan, prefix, mark, isUnique }) => [
      plan,
      prefix,
      mark,
      isUnique,
    ]);
    return [planOf(this.keys), planOf(this.values), this.prefix, this.tag, this.idKey, counter, ...indexes];
  }

  /**
   * Notes that a machine has checked the declaration.
   * @param {Call["tables"]} registry
   */
  accept(registry) {
    this.registry = registry;
    if (this.native) nativeTables?.accept(this.native);
  }

  /**
   * Throws unless an index is ready. The engine calls this.
   * @param {number} position
   */
  checkIndex(position) {
    this.indexes[position]?.checkReady(this.reading().host.store);
  }

  /** Returns the call in progress. */
  reading() {
    return current && current.tables === this.registry ? current : this.#register(reading(this.label));
  }

  /** Returns the call in progress, which is about to change the table. */
  writing() {
    const call =
      current && !current.isQuery && current.tables === this.registry
        ? current
        : this.#register(writing(this.label));
    this.writes.count++;
    call.journal?.undo.push(this.#countWrite);
    return call;
  }

  #countWrite = () => this.writes.count++;

  /** @param {Call} call */
  #register(call) {
    call.tables?.use(this);
    this.accept(call.tables);
    return call;
  }

  /**
   * Returns the function that checks and encodes a key, or a part of a key or of an entry.
   * @param {AnyType} type
   * @param {string} prefix
   * @param {string} path
   * @returns {(value: unknown) => string}
   */
  keyEncoder(type, prefix, path) {
    return accelerate("writeKey", planOf(type), prefix, (value) => {
      type.encode(value, `${this.label}: ${path}`);
      return prefix + encodeKey(type, value);
    });
  }

  /**
   * @param {string} key
   * @returns {any}
   */
  #decodeKey(key) {
    try {
      return decodeKey(this.keys, key, this.prefix.length);
    } catch (error) {
      throw within(this.label, error);
    }
  }

  /**
   * @param {unknown} value
   * @returns {Bytes}
   */
  #encode(value) {
    return toUtf8(this.tag + encodeRow(this.values, value, `${this.label}: value`));
  }

  /**
   * Returns the value of a row in the present version, or throws a `RowError`.
   * @param {Bytes} row
   * @param {string} key
   */
  #decode(row, key) {
    if (!this.isPresentVersion(row)) return this.decode(this.#convertForReading(key, row), key);
    try {
      return this.values.decode(textOf(row).slice(this.tag.length), "row", "");
    } catch (error) {
      throw this.#rowError(key, messageOf(error), error);
    }
  }

  /**
   * Decodes a row for the machine's code, which may change the value in place.
   * @param {Bytes} row
   * @param {string} key
   */
  #follow(row, key) {
    const call = current;
    const value = this.decode(row, key);
    if (call && !call.isQuery && this.source) changesOf(call).follow(this.source, key, value, row);
    return value;
  }

  /**
   * Whether a stored row needs no conversion. No JSON begins with the `v` of a version.
   * @param {Bytes} row
   */
  isPresentVersion(row) {
    const { tag } = this;
    return tag === "" ? row[0] !== "v" && row[0] !== 0x76 : binaryOf(row.slice(0, tag.length)) === tag;
  }

  /**
   * Iterates over a span of the store, and sees the changes that the loop makes to this table.
   * @template T
   * @param {[start: string, end: string]} span
   * @param {boolean} reverse
   * @param {(row: Bytes, key: string) => T} convert
   * @returns {Generator<T, void, undefined>}
   */
  *scan([start, end], reverse, convert, limit = SCAN_ROWS_FIRST) {
    const { writes } = this;
    while (start < end) {
      const pairs = this.reading().host.store.scan(start, end, limit, reverse);
      const { count } = writes;
      let at = 0;
      for (; at < pairs.length && writes.count === count; at += 2) yield convert(pairs[at + 1], pairs[at]);
      if (at === 0) return;
      if (reverse) end = pairs[at - 2];
      else start = `${pairs[at - 2]}\0`;
      limit = writes.count === count ? Math.min(2 * limit, SCAN_ROWS_MAX) : 1;
    }
  }

  /**
   * Returns the next stored rows, or none at the table's end.
   * @param {string | undefined} after
   * @param {number} limit
   * @returns {[string, Bytes][]}
   */
  storedRows(after, limit) {
    const start = after === undefined ? this.prefix : `${after}\0`;
    const pairs = this.reading().host.store.scan(start, this.end, limit, false);
    return Array.from({ length: pairs.length / 2 }, (_, at) => [pairs[2 * at], pairs[2 * at + 1]]);
  }

  /**
   * Stores a row again with the same value, by default as the result of its conversion. Throws a `RowError`.
   * @param {string} key
   * @param {Bytes} row
   * @param {Bytes} converted
   */
  rewrite(key, row, converted = this.#convert(key, row)) {
    if (converted.length > VALUE_BYTES_MAX) {
      throw this.#rowError(key, `it grows to ${converted.length} bytes, and the limit is ${VALUE_BYTES_MAX}`);
    }
    this.writing().host.store.set(key, converted);
  }

  /**
   * Each read converts a row again, so the result must not vary. A node checks that for one row of each call.
   * @param {string} key
   * @param {Bytes} row
   */
  #convertForReading(key, row) {
    const convert = () => binaryOf(this.#convert(key, row));
    const bytes = convert();
    const call = reading(this.label);
    const { later } = call.host;
    if ((later || this.#conversionCheckedIn !== call) && bytes !== (later ? later(convert) : convert())) {
      const remedy = "compute it only from the former value, without random numbers, the clock or a global";
      throw this.#rowError(key, `its conversion gives another value at each read: ${remedy}`);
    }
    this.#conversionCheckedIn = call;
    return bytes;
  }

  /**
   * Returns a row in the present version.
   * @param {string} key
   * @param {Bytes} row
   * @returns {Bytes}
   */
  #convert(key, row) {
    const { quickSteps } = this;
    /** @type {Bytes | undefined} */
    let converted;
    try {
      // Each reader declines the rows of other versions.
      for (let at = 0, step = quickSteps[0]; step; step = quickSteps[++at]) {
        const value = step.read(converted ?? row);
        converted = value === undefined ? undefined : step.write(step.convert(value));
      }
    } catch {
      // The general codec repeats the failure, with its message.
      converted = undefined;
    }
    return converted ?? toUtf8(this.tag + this.#convertToJson(key, row));
  }

  /**
   * Returns the JSON of a row in the present version.
   * @param {string} key
   * @param {Bytes} row
   */
  #convertToJson(key, row) {
    const tag = TAG.exec(binaryOf(row.slice(0, 12)));
    const version = tag ? Number(tag[1]) : 1;
    if (version > this.version) {
      const problem = `it has version ${version}, and this module knows only up to ${this.version}`;
      const remedy =
        "upgrade again, or return to the former state with `statehouse machine rollback --state`";
      throw this.#rowError(key, `${problem}: ${remedy}`);
    }
    let json;
    try {
      json = textOf(row).slice(tag ? tag[0].length : 0);
    } catch (error) {
      throw this.#rowError(key, messageOf(error), error);
    }
    // Each step passes through JSON, so that a value does not depend on when its row was converted.
    for (let at = version, former = this.former[at - 1]; former; former = this.former[at++]) {
      let value;
      try {
        value = former.type.decode(json, "row", "");
      } catch (error) {
        throw this.#rowError(key, `it does not fit version ${at}: ${messageOf(error)}`, error);
      }
      try {
        json = encodeRow(this.former[at]?.type ?? this.values, former.convert(value), "");
      } catch (error) {
        throw this.#rowError(key, `the conversion to version ${at + 1} failed: ${messageOf(error)}`, error);
      }
    }
    return json;
  }

  /**
   * @param {string} key
   * @param {string} reason
   * @param {unknown} [cause]
   */
  #rowError(key, reason, cause) {
    return new RowError(this.name, this.#showKey(key), reason, cause);
  }

  /** @param {string} key */
  #showKey(key) {
    return this.keyJson(key).replace(/^"|"$/g, "");
  }

  /**
   * Returns the JSON of a key, or else its bytes.
   * @param {string} key
   */
  keyJson(key) {
    try {
      return this.keys.encode(this.decodeKey(key));
    } catch {
      return `0x${toHex(key.slice(this.prefix.length))}`;
    }
  }
}
