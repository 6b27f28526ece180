// Converts the rows of former versions in the background, with a chain of timers. `docs/encoding.md` defines
// the reserved calls and the row of progress.

import { reading, writing } from "./call.js";
import { t } from "./codec.js";
import { CodecError, RowError } from "./errors.js";
import { fromBinary, fromUtf8, toBinary, toUtf8 } from "./json.js";
import { cancel, scheduleCommand } from "./messages.js";

/** @import { Infer } from "./codec.js" */
/** @import { Table } from "./table.js" */

/** @typedef {Map<string, Table<any, any>>} Tables The last version of each table that has several. */

export const STEP = "$migrate";
export const STEP_COMMAND = `{"${STEP}":{}}`;
export const STATUS = "$migrations";
const PROGRESS_KEY = `\0${STATUS}`;

// A step stays well within the default fuel, also if its rows consist of many small values.
const STEP_ROWS_MAX = 100;
const STEP_BYTES_MAX = 16 << 10;
/** Half of the lines that an input may log. */
const STEP_LOG_LINES_MAX = 32;
const FAILURES_MAX = 100;
const FAILURE_CHARS_MAX = 300;

const Migration = t.record("migration", {
  table: t.string,
  version: t.u32,
  done: t.bool,
  converted: t.u64,
  failed: t.u64,
  failures: t.list(t.record("failure", { key: t.string, reason: t.string })),
});
/** @typedef {Infer<typeof Migration>} MigrationStatus */
const TableProgress = t.record("table-progress", { migration: Migration, cursor: t.option(t.bytes) });
const Progress = t.record("progress", { timer: t.option(t.u64), tables: t.list(TableProgress) });

/**
 * Reads the reserved row. Without one that can be read, the conversion starts again, which is harmless.
 * @returns {Infer<typeof Progress>}
 */
function load() {
  const row = reading(STATUS).host.store.get(toUtf8(PROGRESS_KEY));
  try {
    if (row) return Progress.decode(fromUtf8(row), "row");
  } catch (error) {
    if (!(error instanceof CodecError)) throw error;
  }
  return { tables: [] };
}

/**
 * Sets the next timer if rows remain, and writes the reserved row.
 * @param {Infer<typeof Progress>} progress
 * @param {Tables} tables
 */
function save(progress, tables) {
  progress.timer = pending(progress, tables) && scheduleCommand(STEP, toUtf8(STEP_COMMAND), 0n, 0n);
  writing(STEP).host.store.set(toUtf8(PROGRESS_KEY), toUtf8(Progress.encode(progress)));
}

/**
 * Returns a table's progress. It is new unless it has this version or, after a rollback, a later one.
 * @param {Infer<typeof Progress>} progress
 * @param {Table<any, any>} table
 * @returns {Infer<typeof TableProgress>}
 */
function progressOf(progress, { name, version }) {
  const known = progress.tables.find(({ migration }) => migration.table === name);
  if (known && known.migration.version >= version) return known;
  const fresh = { migration: { table: name, version, done: false, converted: 0n, failed: 0n, failures: [] } };
  progress.tables = [...progress.tables.filter((each) => each !== known), fresh];
  return fresh;
}

/**
 * Returns the first table that this module has to convert.
 * @param {Infer<typeof Progress>} progress
 * @param {Tables} tables
 */
function pending(progress, tables) {
  return [...tables.values()].find((table) => {
    const { version, done } = progressOf(progress, table).migration;
    return version === table.version && !done;
  });
}

/**
 * Records that a new machine has nothing to convert.
 * @param {Tables} tables
 */
export function recordCreation(tables) {
  if (tables.size === 0) return;
  const progress = { tables: [] };
  for (const table of tables.values()) progressOf(progress, table).migration.done = true;
  save(progress, tables);
}

/**
 * Starts the conversion after an upgrade, in place of one that is under way.
 * @param {Tables} tables
 */
export function start(tables) {
  if (tables.size === 0) return;
  const progress = load();
  // The timer is replaced, not kept: it may have failed under a module that does not know the step.
  if (progress.timer !== undefined) cancel(progress.timer);
  for (const table of tables.values()) {
    // This module may convert rows that failed, and a rollback may have left old rows before the cursor.
    const known = progressOf(progress, table);
    const { version, done, failed } = known.migration;
    if (version === table.version && (!done || failed > 0n)) {
      known.migration = { ...known.migration, done: false, failed: 0n, failures: [] };
      known.cursor = undefined;
    }
  }
  save(progress, tables);
}

/**
 * Converts some rows of one table, if the timer is the chain's.
 * @param {Tables} tables
 * @param {bigint} timer
 */
export function step(tables, timer) {
  const progress = load();
  if (timer !== progress.timer) return;
  const table = pending(progress, tables);
  if (table) convert(table, progressOf(progress, table));
  save(progress, tables);
}

/**
 * @param {Table<any, any>} table
 * @param {Infer<typeof TableProgress>} progress
 */
function convert(table, progress) {
  const { migration, cursor } = progress;
  const rows = table.storedRows(cursor && toBinary(cursor), STEP_ROWS_MAX);
  const loggedMax = migration.failures.length + STEP_LOG_LINES_MAX;
  let bytes = 0;
  let visited;
  for (const [key, row] of rows) {
    if (!table.isPresentVersion(row)) {
      const isTooLarge = bytes > 0 && bytes + key.length + row.length > STEP_BYTES_MAX;
      if (isTooLarge || migration.failures.length >= loggedMax) break;
      bytes += key.length + row.length;
      try {
        table.rewrite(key, row);
        migration.converted++;
      } catch (error) {
        if (!(error instanceof RowError)) throw error;
        recordFailure(migration, error);
      }
    }
    visited = key;
  }
  migration.done = rows.length === 0;
  progress.cursor = visited === undefined ? undefined : fromBinary(visited);
}

/**
 * @param {MigrationStatus} migration
 * @param {RowError} error
 */
function recordFailure(migration, error) {
  migration.failed++;
  if (migration.failures.length >= FAILURES_MAX) return;
  // The round trip replaces half of a surrogate pair, which the codec refuses.
  const shorten = (/** @type {string} */ text) => fromUtf8(toUtf8(text.slice(0, FAILURE_CHARS_MAX)));
  const [key, reason] = [shorten(error.key), shorten(error.reason)];
  migration.failures.push({ key, reason });
  console.warn(`cannot convert the row ${key} of the table ${migration.table}: ${reason}`);
}

/**
 * Returns the progress of each table that has versions.
 * @param {Tables} tables
 */
export function status(tables) {
  const progress = tables.size === 0 ? { tables: [] } : load();
  return Array.from(tables.values(), (table) => progressOf(progress, table).migration);
}

/**
 * Answers the query `$migrations`.
 * @param {Tables} tables
 */
export function encodeStatus(tables) {
  return t.list(Migration).encode(status(tables));
}
