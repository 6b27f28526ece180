// Reads a page of a table or an index. A cursor is `AFTER`, or `AFTER~THROUGH` for a page that keeps its end.

import { reading } from "./call.js";
import { t } from "./codec.js";
import { BAD_ARGUMENTS, TableError } from "./errors.js";
import { fromBinary, show, toBinary } from "./json.js";

/**
 * @param {string} subject
 * @param {number} limit
 */
export function checkLimit(subject, limit) {
  if (typeof limit !== "number" || limit >>> 0 !== limit) t.u32.encode(limit, `${subject}: limit`);
}

/**
 * Converts between the store's keys with a prefix, and the cursors of their list.
 * @param {string} label
 * @param {string} prefix
 * @param {boolean} reverse
 */
function cursorsOf(label, prefix, reverse) {
  const { cursors } = reading(label).host;
  if (!cursors) {
    const remedy = "write the name out, as in `table.paginate(...)`, instead of computing it";
    throw new Error(`the build found no use of pages, and left cursors out: ${remedy}`);
  }
  const scope = fromBinary(prefix + (reverse ? "\x01" : "\0"));
  return {
    /** @param {string} key */
    seal: (key) => cursors.sealCursor(scope, fromBinary(key.slice(prefix.length))),
    /** @param {string} cursor */
    open(cursor) {
      const position = cursors.openCursor(scope, cursor);
      if (position) return prefix + toBinary(position);
      const message = `the cursor ${show(cursor)} is not from this list: begin again without a cursor`;
      throw new TableError(BAD_ARGUMENTS, message);
    },
  };
}

/**
 * @template R
 * @param {string} label The table or the index.
 * @param {{prefix: string, span: [string, string], reverse: boolean, cursor: string | undefined, limit: number}} request
 *   All keys of the list begin with the prefix.
 * @param {(span: [string, string], count: number) => R[]} read
 * @param {(row: R) => string} keyOf Returns the store's key of a row, or of its entry.
 * @returns {{rows: R[], next: string | undefined}}
 */
export function readPage(label, { prefix, span, reverse, cursor = "", limit }, read, keyOf) {
  checkLimit(label, limit);
  if (limit === 0) throw new TableError(BAD_ARGUMENTS, "the limit of a page is 0, and must be at least 1");
  if (cursor !== "") t.string.encode(cursor, `${label}: cursor`);
  const { seal, open } = cursorsOf(label, prefix, reverse);
  const at = cursor.indexOf("~");
  const after = at < 0 ? cursor : cursor.slice(0, at);
  const through = at < 0 ? "" : cursor.slice(at + 1);
  const bound = (/** @type {string} */ part) => part && open(part) + (reverse ? "" : "\0");
  const low = bound(reverse ? through : after);
  const high = bound(reverse ? after : through);
  if (low > span[0]) span[0] = low;
  if (high && high < span[1]) span[1] = high;
  // Without room to grow, each new row would split a page.
  const room = through ? 2 * limit : limit;
  const rows = read(span, room + 1);
  if (rows.length <= room) return { rows, next: undefined };
  rows.length = limit;
  const last = seal(keyOf(/** @type {R} */ (rows[limit - 1])));
  return { rows, next: through ? `${last}~${through}` : last };
}
