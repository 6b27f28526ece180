// Keeps the entries of indexes and the counts in step with the rows. `docs/table-format.md` defines their bytes.

import { t } from "./codec.js";
import { CodecError, DuplicateError, IndexNotReadyError, RowError } from "./errors.js";
import { show, toBinary, toUtf8 } from "./json.js";
import { KEY_BYTES_MAX, above, endOfValue, lettersOf } from "./keys.js";
import { Failures } from "./migration.js";
import { accelerate, binaryOf, entryReader, newPlan, planOf, textOf } from "./native.js";

/** @import { Store } from "./call.js" */
/** @import { Infer, Member } from "./codec.js" */
/** @import { Bytes } from "./native.js" */
/** @import { Rows } from "./rows.js" */

/** @typedef {Member & {letters: string, encode(value: unknown): string, isInherited: boolean}} Field */

export const PROGRESS_KEY = "\0indexes";
const FIELDS_MAX = 8;

const Pass = t.record("pass", {
  table: t.string,
  indexes: t.list(t.record("index", { definition: t.string, unique: t.bool })),
  counted: t.bool,
  done: t.bool,
  visited: t.u64,
  count: t.u64,
  failed: t.u64,
  duplicates: t.u64,
  failures: Failures,
  cursor: t.option(t.bytes),
});
/** @typedef {Infer<typeof Pass>} Pass The progress of one table. */
const Dropped = t.record("dropped", { table: t.string, definition: t.string });
/** @typedef {Infer<typeof Dropped>} Dropped A former index that still has entries. */
const Progress = t.record("progress", {
  timer: t.option(t.u64),
  tables: t.list(Pass),
  dropped: t.option(t.list(Dropped)),
});
/** @typedef {Infer<typeof Progress>} Progress */
/** @type {(row: Bytes) => Progress} */
const decodeProgress = accelerate("readRow", planOf(Progress), "", (row) =>
  Progress.decode(textOf(row), "row", "the progress of indexes"),
);
/** @type {(progress: Progress) => Bytes} */
const encodeProgress = accelerate("write", planOf(Progress), "", (progress) =>
  toUtf8(Progress.encode(progress)),
);

// The store's keys, from the bytes of a table's stored name.
/** @type {(table: string, definition: string) => string} */
export const entriesPrefix = (table, definition) => `\0i\0${table}\0${definition}\0`;
/** @type {(table: string, definition: string) => string} */
export const markKey = (table, definition) => `\0ready\0${table}\0${definition}`;
/** @type {(table: string) => string} */
export const countKey = (table) => `\0count\0${table}`;

/**
 * @param {Store} store
 * @returns {Progress | undefined}
 */
export function loadProgress(store) {
  const row = store.get(PROGRESS_KEY);
  return row === undefined ? undefined : decodeProgress(row);
}

/**
 * @param {Store} store
 * @param {Progress} progress
 */
export function saveProgress(store, progress) {
  store.set(PROGRESS_KEY, encodeProgress(progress));
}

/**
 * @param {Progress | undefined} progress
 * @param {Rows} rows
 */
export function passOf(progress, { storedName }) {
  return progress?.tables.find(({ table }) => table === storedName);
}

/** @param {string} subject */
function notReady(subject) {
  return new IndexNotReadyError(`the ${subject} is not ready: see \`statehouse table list\``);
}

/**
 * @param {Rows} rows
 * @param {string[]} keys
 * @returns {Field[]}
 */
function checkFields(rows, keys) {
  const { label, values } = rows;
  const members = values.kind === "record" ? values.definition?.members : undefined;
  if (!members) throw new TypeError(`${label}: an index needs the fields of a t.record, not ${values.wit()}`);
  if (keys.length === 0 || keys.length > FIELDS_MAX || new Set(keys).size < keys.length) {
    throw new TypeError(
      `${label}: an index has 1 to ${FIELDS_MAX} different fields, not (${keys.join(", ")})`,
    );
  }
  return keys.map((key) => {
    const member = members.find((each) => each.key === key);
    if (!member) {
      const known = members.map((each) => each.key).join(", ");
      throw new TypeError(`${label}: cannot index ${show(key)}: expected one of ${known}`);
    }
    const letters = lettersOf(member.type);
    if (letters)
      return {
        ...member,
        letters,
        encode: rows.keyEncoder(member.type, "", key),
        isInherited: key in Object.prototype,
      };
    throw new TypeError(
      `${label}: cannot index ${key}, a ${member.type.wit()}: use a field with a single value`,
    );
  });
}

/**
 * @param {any} value
 * @param {Field} field
 */
function fieldOf(value, { key, isInherited }) {
  return isInherited && !Object.hasOwn(value, key) ? undefined : value[key];
}

/**
 * Returns the value of a stored record, or `undefined` if it is missing or unreadable.
 * @param {Rows} rows
 * @param {string} key
 * @param {Bytes | undefined} row
 */
function readable(rows, key, row) {
  try {
    return row === undefined ? undefined : rows.decode(row, key);
  } catch (error) {
    if (error instanceof RowError) return undefined;
    throw error;
  }
}

/** The stored form of one index. */
export class IndexEntries {
  /**
   * @param {Rows} rows
   * @param {string[]} keys
   * @param {boolean} isUnique
   */
  constructor(rows, keys, isUnique) {
    this.rows = rows;
    this.isUnique = isUnique;
    this.fields = checkFields(rows, keys);
    this.optionalFields = this.fields.filter(({ type }) => type.kind === "option");
    this.hasOptions = this.optionalFields.length > 0;
    this.title = keys.join(", ");
    const names = this.fields.map(({ name }) => name).join(", ");
    this.label = `index of the ${rows.label} by ${names}`;
    this.duplicateText = `the ${rows.label} already has a row with this ${names}`;
    const parts = this.fields.map(({ name, type, letters }) => `${type.formerNames[0] ?? name}:${letters}`);
    this.definition = `${rows.version},${parts}`;
    this.prefix = entriesPrefix(rows.binaryName, this.definition);
    this.mark = markKey(rows.binaryName, this.definition);
    const plan = newPlan("record", this.fields);
    this.plan = plan;
    /** @type {(entry: string) => any} */
    this.readEntry = entryReader(plan, this.prefix, planOf(rows.values), rows.prefix, rows.tag);
    /**
     * Returns the start that all entries with the same fields as this valid value have.
     * @type {(value: unknown) => string}
     */
    this.startOf = accelerate("writeKey", plan, this.prefix, (value) =>
      this.fields.reduce((start, field) => start + field.encode(fieldOf(value, field)), this.prefix),
    );
  }

  /**
   * Returns a row's entry, or throws if that is too long.
   * @param {string} key
   * @param {unknown} value
   */
  entryOf(key, value) {
    const entry = this.startOf(value) + key.slice(this.rows.prefix.length);
    if (entry.length <= KEY_BYTES_MAX) return entry;
    throw this.tooLong(entry);
  }

  /** @param {string} entry */
  tooLong(entry) {
    const problem = `has ${entry.length} bytes, and the limit is ${KEY_BYTES_MAX}`;
    return new CodecError(`an entry in the ${this.label} ${problem}: index shorter values`);
  }

  /**
   * Returns the store's key of an entry's row.
   * @param {string} entry
   */
  keyOf(entry) {
    const { fields } = this;
    let end = this.prefix.length;
    for (let at = 0; at < fields.length; at++) end = endOfValue(fields[at]?.letters, entry, end);
    return this.rows.prefix + entry.slice(end);
  }

  /**
   * Whether no other row may have the fields of this value.
   * @param {unknown} value
   */
  constrains(value) {
    const { optionalFields } = this;
    for (let at = 0; at < optionalFields.length; at++) {
      const field = fieldOf(value, /** @type {Field} */ (optionalFields[at]));
      if (field === undefined || field === null) return false;
    }
    return this.isUnique;
  }

  /** @param {Store} store */
  checkReady(store) {
    if (store.get(this.mark) === undefined) throw notReady(this.label);
  }

  /**
   * Returns the smallest key of another row with the same fields. Entries may remain of rows that were
   * unreadable when they were replaced, so only the row itself proves that.
   * @param {Store} store
   * @param {string} key
   * @param {unknown} value
   */
  findOther(store, key, value) {
    const start = this.startOf(value);
    const end = above(start);
    for (let from = start; ; ) {
      const entry = store.scan(from, end, 1, false)[0];
      if (entry === undefined) return undefined;
      const other = this.rows.prefix + entry.slice(start.length);
      const found = other !== key && readable(this.rows, other, store.get(other));
      if (found && this.startOf(found) === start) return other;
      from = `${entry}\0`;
    }
  }
}

/**
 * For each index, the entry to add. Unless the row is new, the entries to remove follow.
 * @typedef {(string | undefined)[]} EntryChanges
 */

/**
 * Checks a write against the indexes. Closures, small arrays and `push` cost much fuel, so this path avoids them.
 * @param {Rows} rows
 * @param {Store} store
 * @param {string} key
 * @param {Bytes | undefined} formerRow
 * @param {unknown} value Absent for a deletion.
 * @param {boolean} [skipsMarks] Whether the indexes are known to be ready, or the write repairs them.
 */
export function checkEntries(rows, store, key, formerRow, value, skipsMarks) {
  const { indexes } = rows;
  const count = indexes.length;
  const former = formerRow !== undefined && count > 0 ? readable(rows, key, formerRow) : undefined;
  const suffix = key.slice(rows.prefix.length);
  /** @type {EntryChanges} */
  const changes = [];
  for (let at = 0; at < count; at++) {
    const index = /** @type {IndexEntries} */ (indexes[at]);
    const added = value ? index.startOf(value) + suffix : undefined;
    if (added && added.length > KEY_BYTES_MAX) throw index.tooLong(added);
    changes[at] = added;
  }
  for (let at = 0; former && at < count; at++) {
    const removed = /** @type {IndexEntries} */ (indexes[at]).startOf(former) + suffix;
    const isKept = removed === changes[at];
    if (isKept) changes[at] = undefined;
    changes[count + at] = isKept ? undefined : removed;
  }
  for (let at = 0; at < count; at++) {
    const index = /** @type {IndexEntries} */ (indexes[at]);
    if (!index.isUnique || !changes[at] || (index.hasOptions && !index.constrains(value))) continue;
    if (!skipsMarks) index.checkReady(store);
    const other = index.findOther(store, key, value);
    if (other !== undefined)
      throw Object.assign(new DuplicateError(index.duplicateText), { key: rows.decodeKey(other) });
  }
  return changes;
}

/**
 * Changes the entries after their check, and counts a new row.
 * @param {Rows} rows
 * @param {Store} store
 * @param {string} key
 * @param {EntryChanges} changes
 * @param {boolean} isNew
 */
export function writeEntries(rows, store, key, changes, isNew) {
  const count = rows.indexes.length;
  for (let at = 0, end = changes.length; at < end; at++) {
    const entry = changes[at];
    if (!entry) continue;
    if (at < count) store.set(entry, "");
    else if (entry.length <= KEY_BYTES_MAX) store.delete(entry);
  }
  if (isNew && rows.schema.isCounted) changeCount(rows, store, key, (count) => count + 1n);
}

/**
 * Removes a row from the indexes and the count.
 * @param {Rows} rows
 * @param {Store} store
 * @param {string} key
 * @param {Bytes} row
 */
export function removeEntries(rows, store, key, row) {
  writeEntries(rows, store, key, checkEntries(rows, store, key, row, undefined), false);
  if (rows.schema.isCounted) changeCount(rows, store, key, (count) => count - 1n);
}

/**
 * Changes the complete count, or else that of the rows which the pass has visited.
 * @param {Rows} rows
 * @param {Store} store
 * @param {string} key
 * @param {(count: bigint) => bigint} change
 */
function changeCount(rows, store, key, change) {
  const count = store.get(countKey(rows.binaryName));
  if (count !== undefined) return store.set(countKey(rows.binaryName), `${change(BigInt(binaryOf(count)))}`);
  const progress = loadProgress(store);
  const pass = passOf(progress, rows);
  if (!progress || !pass?.cursor || key > toBinary(pass.cursor)) return;
  pass.count = change(pass.count);
  saveProgress(store, progress);
}

/**
 * Removes a span of rows from the indexes and the count.
 * @param {Rows} rows
 * @param {Store} store
 * @param {string} start
 * @param {string} end
 */
export function clearIndexes(rows, store, start, end) {
  if (start === rows.prefix && end === above(start)) {
    const all = entriesPrefix(rows.binaryName, "").slice(0, -1);
    store.deleteSpan(all, above(all));
    if (rows.schema.isCounted) changeCount(rows, store, start, () => 0n);
    return;
  }
  for (const { key, row } of rows.scan([start, end], false, (row, key) => ({ key, row })))
    removeEntries(rows, store, key, row);
}

/** @param {Rows} rows */
export function countOf(rows) {
  if (!rows.schema.isCounted)
    throw new TypeError(`${rows.label} keeps no count: add \`.counted()\` to its declaration`);
  const count = rows.reading().host.store.get(countKey(rows.binaryName));
  if (count === undefined) throw notReady(`count of the ${rows.label}`);
  return Number(binaryOf(count));
}
