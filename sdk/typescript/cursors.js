// Reads a page of a table or an index. A cursor is `AFTER`, or `AFTER~THROUGH` for a page that keeps its end.

import { t } from "./codec.js";
import { BAD_ARGUMENTS, TableError } from "./errors.js";
import { fromBase64, show, toBinary } from "./json.js";
import { KEY_BYTES_MAX } from "./keys.js";

/** @typedef {{prefix: string, label: string}} Source A table or an index. */

/**
 * @param {string} subject
 * @param {number} limit
 */
export function checkLimit(subject, limit) {
  if (typeof limit !== "number" || limit >>> 0 !== limit) t.u32.encode(limit, `${subject}: limit`);
}

/** @param {string} binary */
function toCursor(binary) {
  return btoa(binary).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}

/**
 * Returns the store's key for one part of a cursor, which may come from a client.
 * @param {Source} source
 * @param {string} cursor
 */
function fromCursor({ prefix, label }, cursor) {
  const fits = prefix.length + Math.floor((cursor.length * 3) / 4) <= KEY_BYTES_MAX && !/[^\w-]/.test(cursor);
  const bytes =
    fits && fromBase64(cursor.replaceAll("-", "+").replaceAll("_", "/") + "=".repeat(-cursor.length & 3));
  if (bytes) return prefix + toBinary(bytes);
  throw new TableError(
    BAD_ARGUMENTS,
    `${show(cursor)} is no cursor of the ${label}: pass the \`next\` of a page`,
  );
}

/**
 * @template R
 * @param {Source} source
 * @param {{span: [string, string], reverse: boolean, cursor: string | undefined, limit: number}} request
 * @param {(span: [string, string], count: number) => R[]} read
 * @param {(row: R) => string} keyOf Returns the store's key of a row, or of its entry.
 * @returns {{rows: R[], next: string | undefined}}
 */
export function readPage(source, { span, reverse, cursor = "", limit }, read, keyOf) {
  checkLimit(source.label, limit);
  if (limit === 0) throw new TableError(BAD_ARGUMENTS, "the limit of a page is 0, and must be at least 1");
  if (cursor !== "") t.string.encode(cursor, `${source.label}: cursor`);
  const at = cursor.indexOf("~");
  const after = at < 0 ? cursor : cursor.slice(0, at);
  const through = at < 0 ? "" : cursor.slice(at + 1);
  const bound = (/** @type {string} */ part) => part && fromCursor(source, part) + (reverse ? "" : "\0");
  const low = bound(reverse ? through : after);
  const high = bound(reverse ? after : through);
  if (low > span[0]) span[0] = low;
  if (high && high < span[1]) span[1] = high;
  // Without room to grow, each new row would split a page.
  const room = through ? 2 * limit : limit;
  const rows = read(span, room + 1);
  if (rows.length <= room) return { rows, next: undefined };
  rows.length = limit;
  const last = toCursor(keyOf(/** @type {R} */ (rows[limit - 1])).slice(source.prefix.length));
  return { rows, next: through ? `${last}~${through}` : last };
}
