// The reads and writes of `statehouse table` and of the console. Only the host can send them: as a user whose
// name no other can have.

import { reading } from "./call.js";
import { Type, t } from "./codec.js";
import {
  BAD_ARGUMENTS,
  CodecError,
  DuplicateError,
  ROW_CHANGED,
  RowError,
  TableError,
  within,
} from "./errors.js";
import { reserveIds } from "./ids.js";
import { checkEntries, loadProgress, passOf, removeEntries, writeEntries } from "./indexes.js";
import { restart } from "./indexing.js";
import { parse, show, textToBinary, toBinary } from "./json.js";
import { KEY_BYTES_MAX } from "./keys.js";
import { accelerate, arrayOf, binaryOf, planOf, textOf } from "./native.js";

/** @import { AnyType } from "./codec.js" */
/** @import { Json } from "./json.js" */
/** @import { Bytes } from "./native.js" */
/** @import { Registry } from "./registry.js" */
/** @import { Rows } from "./rows.js" */

const USER = "\x01tables";
const PUT = '{"$put":';
/** The levels of JSON around a value in `$put`. */
const PUT_ENVELOPES = 4;

/** @type {Type<any>} */
const unread = new Type({ kind: "value", read: (json) => json, write: String });
/** @type {(pair: AnyType) => AnyType} */
const putArguments = (pair) =>
  t.record("put", { table: t.string, rows: t.list(pair), expected: t.option(t.bytes) });

/** @type {Record<string, {args: AnyType, run(rows: Rows, args: any, tables: Registry): string | Uint8Array}>} */
const FUNCTIONS = {
  "command $put": {
    args: putArguments(t.tuple(unread, unread)),
    run(rows, args) {
      const pairs = forEachRow(rows, args.rows, ([key, value]) => [
        read(rows.keys, key, "key"),
        read(rows.values, value, "value"),
      ]);
      return put(rows, pairs, args.expected);
    },
  },
  "command $delete": {
    args: t.record("delete", { table: t.string, keys: t.list(unread), expected: t.option(t.bytes) }),
    run: remove,
  },
  "command $reindex": {
    args: t.record("reindex", { table: t.string }),
    run(rows, _, tables) {
      if (!rows.isIndexed) throw new TableError(BAD_ARGUMENTS, `the ${rows.label} has no index and no count`);
      restart(tables.indexed, rows);
      return "null";
    },
  },
  "query $get": { args: t.record("get", { table: t.string, keys: t.list(unread) }), run: get },
};

/** @param {string} name */
function checkUser(name) {
  if (reading(name).host.identity.user() === USER) return;
  throw new TableError(BAD_ARGUMENTS, `only the host sends ${name}: use \`statehouse table\``);
}

/**
 * Returns the function that answers a request, if that is one of the operator's.
 * @param {Registry} tables
 * @param {"command" | "query"} kind
 * @param {string} name
 * @param {Json} json
 */
export function find(tables, kind, name, json) {
  const found = FUNCTIONS[`${kind} ${name}`];
  if (!found) return undefined;
  checkUser(name);
  const args = found.args.read(json, "strict");
  const rows = tables.byName.get(args.table);
  if (rows) return () => found.run(rows, args, tables);
  throw new CodecError(
    `unknown table ${show(args.table)}; tables: ${[...tables.byName.keys()].join(", ") || "none"}`,
  );
}

/**
 * Parses a request if it is `$put`, whose maps keep their order.
 * @param {string} text
 */
export function parsePut(text) {
  return text.startsWith(PUT) ? parse(text, PUT_ENVELOPES, true) : undefined;
}

/**
 * Answers a `$put` that the engine's codec can read, as most of an import are.
 * @param {Registry} tables
 * @param {Bytes} request
 */
export function putCanonical(tables, request) {
  if (typeof request !== "string" || !request.startsWith(PUT) || !request.endsWith("}")) return undefined;
  checkUser("$put");
  const rows = [...tables.byName.values()].find(({ name }) =>
    request.startsWith(`${PUT}{"table":${textToBinary(JSON.stringify(name))}`),
  );
  if (!rows) return undefined;
  /** @type {(bytes: Bytes) => any} */
  const decode = accelerate(
    "read",
    planOf(putArguments(t.tuple(rows.keys, rows.values))),
    PUT,
    () => undefined,
  );
  const args = decode(request.slice(0, -1));
  return args ? put(rows, args.rows, args.expected) : undefined;
}

/**
 * @param {AnyType} type
 * @param {Json} json
 * @param {string} path
 */
function read(type, json, path) {
  try {
    return type.read(json, "edit");
  } catch (error) {
    throw within(path, error);
  }
}

/**
 * Maps the rows of a request, and names the row in a refusal.
 * @template T
 * @param {Rows} rows
 * @param {any[]} items
 * @param {(item: any) => T} run
 */
function forEachRow(rows, items, run) {
  return items.map((item, at) => {
    try {
      return run(item);
    } catch (error) {
      throw ofRow(rows, at, error);
    }
  });
}

/**
 * @param {Rows} rows
 * @param {number} at
 * @param {unknown} error
 */
function ofRow(rows, at, error) {
  if (!(error instanceof CodecError || error instanceof TableError)) return error;
  const other = error instanceof DuplicateError ? ` (key ${rows.keys.encode(error.key)})` : "";
  const code = error instanceof TableError ? error.code : BAD_ARGUMENTS;
  return new TableError(code, `row ${at}: ${error.message}${other}`);
}

/**
 * @param {Rows} rows
 * @param {unknown} key
 */
function storedKey(rows, key) {
  const stored = rows.encodeKey(key);
  if (stored.length <= KEY_BYTES_MAX) return stored;
  throw new CodecError(`the key has ${stored.length} bytes, and the limit is ${KEY_BYTES_MAX}: shorten it`);
}

/**
 * @param {Bytes | undefined} row
 * @param {Uint8Array | undefined} expected
 */
function checkExpected(row, expected) {
  if (!expected || (row === undefined ? expected.length === 0 : binaryOf(row) === toBinary(expected))) return;
  throw new TableError(ROW_CHANGED, "the row has changed since it was read: read it again");
}

/**
 * @param {Rows} rows
 * @param {unknown[][]} pairs
 * @param {Uint8Array | undefined} expected
 */
function put(rows, pairs, expected) {
  const { store } = rows.writing().host;
  const { isIndexed, encode } = rows;
  // A repair may write to an index that failed rows have left incomplete.
  const isRepair = isIndexed && passOf(loadProgress(store), rows)?.done === true;
  const skipsMarks = isRepair || rows.indexes.every(({ mark }) => store.get(mark) !== undefined);
  const counts = { added: 0, changed: 0, unchanged: 0 };
  // The keys of a file mostly ascend, and those after the table's last key need no look-up.
  let last = store.scan(rows.prefix, rows.end, 1, true)[0] ?? "";
  for (let at = 0; at < pairs.length; at++) {
    try {
      const { 0: key, 1: value } = /** @type {unknown[]} */ (pairs[at]);
      const stored = storedKey(rows, key);
      const isAppended = stored > last;
      if (isAppended) last = stored;
      const former = isAppended ? undefined : store.get(stored);
      const row = encode(value);
      const isNew = former === undefined;
      if (!isNew && binaryOf(former) === binaryOf(row)) {
        counts.unchanged++;
        continue;
      }
      checkExpected(former, expected);
      if (isIndexed)
        writeEntries(
          rows,
          store,
          stored,
          checkEntries(rows, store, stored, former, value, skipsMarks),
          isNew,
        );
      store.set(stored, row);
      if (isNew) counts.added++;
      else counts.changed++;
    } catch (error) {
      throw ofRow(rows, at, error);
    }
  }
  reserveIds(rows, pairs);
  return JSON.stringify(counts);
}

/**
 * @param {Rows} rows
 * @param {{keys: Json[], expected?: Uint8Array}} args
 */
function remove(rows, { keys, expected }) {
  const { store } = rows.writing().host;
  let deleted = 0;
  forEachRow(rows, keys, (key) => {
    const stored = storedKey(rows, read(rows.keys, key, "key"));
    const former = store.get(stored);
    if (former === undefined) return;
    checkExpected(former, expected);
    if (rows.isIndexed) removeEntries(rows, store, stored, former);
    store.delete(stored);
    deleted++;
  });
  return JSON.stringify({ deleted });
}

/**
 * @param {Rows} rows
 * @param {{keys: Json[]}} args
 */
function get(rows, { keys }) {
  const { store } = rows.reading().host;
  const answers = forEachRow(rows, keys, (key) => {
    const stored = storedKey(rows, read(rows.keys, key, "key"));
    const row = store.get(stored);
    try {
      return row === undefined
        ? "null"
        : `{"ok":${binaryOf(rows.encode(rows.decode(row, stored))).slice(rows.tag.length)}}`;
    } catch (error) {
      if (!(error instanceof RowError)) throw error;
      return textToBinary(JSON.stringify({ err: textOf(textToBinary(error.reason)) }));
    }
  });
  return arrayOf(`[${answers}]`);
}
