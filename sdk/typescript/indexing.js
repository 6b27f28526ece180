// Builds the indexes and counts of tables that already have rows: an upgrade begins a pass over each such table,
// and a chain of timers finishes it. That chain also deletes the entries of former indexes.

import { writing } from "./call.js";
import { CodecError, DuplicateError, RowError } from "./errors.js";
import {
  PROGRESS_KEY,
  countKey,
  entriesPrefix,
  loadProgress,
  markKey,
  passOf,
  saveProgress,
} from "./indexes.js";
import { compareTexts, fromBinary, textToBinary, toBinary, toUtf8 } from "./json.js";
import { above } from "./keys.js";
import { scheduleCommand } from "./messages.js";
import { STEP_BYTES_MAX, STEP_ROWS_MAX, addFailure } from "./migration.js";
import { textOf } from "./native.js";

/** @import { Store } from "./call.js" */
/** @import { Dropped, Pass, Progress } from "./indexes.js" */
/** @import { Bytes } from "./native.js" */
/** @import { Rows } from "./rows.js" */

/** @typedef {Map<string, Rows>} Tables The tables with an index or a count, by stored name. */

export const STEP = "$index";
export const STEP_COMMAND = `{"${STEP}":{}}`;
/** The rows of all tables that an upgrade visits itself, which leaves most of the default fuel to its hook. */
const UPGRADE_BYTES_MAX = 6 * STEP_BYTES_MAX;
const SWEEP_ENTRIES_MAX = 1000;
const SWEEP_BYTES_MAX = 1 << 20;

/**
 * @param {Rows} rows
 * @returns {Pass}
 */
function newPass({ storedName, indexes, schema }) {
  return {
    table: storedName,
    indexes: indexes
      .map(({ definition, isUnique }) => ({ definition, unique: isUnique }))
      .sort((a, b) => compareTexts(a.definition, b.definition)),
    counted: schema.isCounted,
    done: false,
    visited: 0n,
    count: 0n,
    failed: 0n,
    duplicates: 0n,
    failures: [],
  };
}

/**
 * Sets the next timer if work remains, and writes the progress.
 * @param {Store} store
 * @param {Pass[]} passes
 * @param {Dropped[]} dropped
 */
function save(store, passes, dropped = []) {
  if (passes.length + dropped.length === 0) return store.delete(PROGRESS_KEY);
  // A component without timers sweeps only at each upgrade.
  const continues = passes.some(({ done }) => !done) || (dropped.length > 0 && writing(STEP).host.messages);
  const timer = continues ? scheduleCommand(STEP, toUtf8(STEP_COMMAND), 0n, 0n) : undefined;
  saveProgress(store, { timer, tables: passes, dropped: dropped.length > 0 ? dropped : undefined });
}

/**
 * Cancels the chain's timer. A component without timers cannot, and the host then discards it.
 * @param {Progress | undefined} progress
 */
function cancelTimer(progress) {
  if (progress?.timer !== undefined) writing(STEP).host.messages?.cancel(progress.timer);
}

/**
 * @param {Store} store
 * @param {Rows} rows
 */
function lacksCount(store, rows) {
  return rows.schema.isCounted && store.get(countKey(rows.binaryName)) === undefined;
}

/**
 * @param {Store} store
 * @param {Rows} rows
 * @param {Pass} pass
 */
function finish(store, rows, pass) {
  if (lacksCount(store, rows)) store.set(countKey(rows.binaryName), `${pass.count}`);
  if (pass.failed === 0n) for (const { mark } of rows.indexes) store.set(mark, "1");
  return Object.assign(pass, { done: true, count: 0n, cursor: undefined });
}

/**
 * Records that the indexes and counts of a new machine are complete.
 * @param {Tables} tables
 */
export function recordCreation(tables) {
  if (tables.size === 0) return;
  const { store } = writing(STEP).host;
  save(
    store,
    Array.from(tables.values(), (rows) => finish(store, rows, newPass(rows))),
  );
}

/**
 * Deletes the marks and counts that are no longer declared. Returns all former indexes.
 * @param {Store} store
 * @param {Progress} former
 * @param {Tables} tables
 */
function dropUndeclared(store, former, tables) {
  const known = [...(former.dropped ?? [])];
  for (const { table, indexes, counted } of former.tables) {
    for (const { definition } of indexes) known.push({ table, definition });
    if (counted && !tables.get(table)?.schema.isCounted) store.delete(countKey(textToBinary(table)));
  }
  const dropped = known.filter(
    ({ table, definition }) => !tables.get(table)?.indexes.some((index) => index.definition === definition),
  );
  for (const { table, definition } of dropped) store.delete(markKey(textToBinary(table), definition));
  return dropped.sort((a, b) => compareTexts(a.table, b.table) || compareTexts(a.definition, b.definition));
}

/**
 * Deletes some entries of former indexes, and removes from the list those that have none left.
 * @param {Store} store
 * @param {Dropped[]} dropped
 */
function sweep(store, dropped) {
  let [entries, bytes] = [0, 0];
  while (dropped[0] && entries < SWEEP_ENTRIES_MAX && bytes < SWEEP_BYTES_MAX) {
    const prefix = entriesPrefix(textToBinary(dropped[0].table), dropped[0].definition);
    const pairs = store.scan(prefix, above(prefix), SWEEP_ENTRIES_MAX - entries, false);
    if (pairs.length > 0) store.deleteSpan(prefix, `${pairs.at(-2)}\0`);
    if (store.scan(prefix, above(prefix), 1, false).length > 0) return;
    dropped.shift();
    entries += pairs.length / 2;
    for (const { length } of pairs) bytes += length;
  }
}

/**
 * @param {Store} store
 * @param {Rows} rows
 * @param {Pass} known
 */
function needsPass(store, rows, known) {
  if (!known.done || known.failed > 0n || known.duplicates > 0n || lacksCount(store, rows)) return true;
  const checked = known.indexes.filter(({ unique }) => unique).map(({ definition }) => definition);
  return rows.indexes.some(
    ({ mark, isUnique, definition }) =>
      store.get(mark) === undefined || (isUnique && !checked.includes(definition)),
  );
}

/**
 * Adapts the indexes and counts to the module of an upgrade.
 * @param {Tables} tables
 */
export function start(tables) {
  const { store } = writing(STEP).host;
  const former = loadProgress(store);
  cancelTimer(former);
  const dropped = former ? dropUndeclared(store, former, tables) : [];
  sweep(store, dropped);
  let bytesLeft = UPGRADE_BYTES_MAX;
  const passes = Array.from(tables.values(), (rows) => {
    const [known, pass] = [passOf(former, rows), newPass(rows)];
    if (known && !needsPass(store, rows, known))
      return { ...known, indexes: pass.indexes, counted: pass.counted };
    bytesLeft -= advance(store, rows, pass, Math.min(bytesLeft, 2 * STEP_BYTES_MAX), true);
    return pass;
  });
  if (former || passes.length > 0) save(store, passes, dropped);
}

/**
 * Begins a new pass over one table.
 * @param {Tables} tables
 * @param {Rows} table
 */
export function restart(tables, table) {
  const { store } = writing(STEP).host;
  const former = loadProgress(store);
  cancelTimer(former);
  save(
    store,
    Array.from(tables.values(), (rows) => (rows !== table && passOf(former, rows)) || newPass(rows)),
    former?.dropped,
  );
}

/**
 * Visits some rows of one table or sweeps, if the timer is the chain's.
 * @param {Tables} tables
 * @param {bigint} timer
 */
export function step(tables, timer) {
  const { store } = writing(STEP).host;
  const progress = loadProgress(store);
  const pass = progress?.tables.find(({ table, done }) => !done && tables.has(table));
  const rows = pass && tables.get(pass.table);
  if (timer !== progress?.timer) return;
  if (pass && rows) advance(store, rows, pass, STEP_BYTES_MAX, false);
  else if (progress.dropped) sweep(store, progress.dropped);
  else return;
  save(store, progress.tables, progress.dropped);
}

/**
 * Visits the next rows, and returns their bytes. A timer also takes one row that exceeds `bytesMax`.
 * @param {Store} store
 * @param {Rows} rows
 * @param {Pass} pass
 * @param {number} bytesMax
 * @param {boolean} isUpgrade
 */
function advance(store, rows, pass, bytesMax, isUpgrade) {
  const counts = lacksCount(store, rows);
  let cursor = pass.cursor && toBinary(pass.cursor);
  let bytes = 0;
  for (const [key, row] of rows.storedRows(cursor, STEP_ROWS_MAX)) {
    if (rows.indexes.length > 0) {
      if ((isUpgrade || bytes > 0) && bytes + key.length + row.length > bytesMax) break;
      bytes += key.length + row.length;
      visit(store, rows, pass, key, row, isUpgrade);
    }
    pass.visited++;
    if (counts) pass.count++;
    cursor = key;
  }
  if (rows.storedRows(cursor, 1).length === 0) finish(store, rows, pass);
  else if (cursor !== undefined) pass.cursor = fromBinary(cursor);
  return bytes;
}

/**
 * Whether an indexed field of a row comes from a default, which a later module could change.
 * @param {Rows} rows
 * @param {Bytes} row
 */
function usesDefault({ indexes, tag }, row) {
  const fields = indexes
    .flatMap((index) => index.fields)
    .filter(({ type }) => type.defaultJson !== undefined);
  const json = fields.length > 0 && JSON.parse(textOf(row).slice(tag.length));
  return fields.some(
    ({ name, type }) => ![name, ...type.formerNames].some((each) => Object.hasOwn(json, each)),
  );
}

/**
 * Writes the entries of one row.
 * @param {Store} store
 * @param {Rows} rows
 * @param {Pass} pass
 * @param {string} key
 * @param {Bytes} row
 * @param {boolean} isUpgrade
 */
function visit(store, rows, pass, key, row, isUpgrade) {
  /** @type {unknown} */
  let value;
  try {
    rows.decodeKey(key);
    value = rows.decode(row, key);
    const entries = rows.indexes.map((index) => index.entryOf(key, value));
    if (!rows.isPresentVersion(row) || usesDefault(rows, row)) rows.rewrite(key, row, rows.encode(value));
    for (const entry of entries) store.set(entry, "");
  } catch (error) {
    if (!(error instanceof CodecError)) throw error;
    pass.failed++;
    addFailure(pass.failures, rows.keyJson(key), error instanceof RowError ? error.reason : error.problem);
    return;
  }
  for (const index of rows.indexes) {
    const other = index.constrains(value) ? index.findOther(store, key, value) : undefined;
    if (other === undefined || other > key) continue;
    const [first, second] = [rows.keyJson(other), rows.keyJson(key)];
    if (isUpgrade) throw new DuplicateError(`${index.duplicateText} (keys ${first} and ${second})`);
    pass.duplicates++;
    addFailure(pass.failures, second, `${index.duplicateText} (key ${first})`);
    return;
  }
}
