// Generates the keys of tables whose keys are integers.

import { binaryOf } from "./native.js";

/** @import { Rows } from "./rows.js" */

/** @type {Record<string, bigint>} */
const ID_BITS = { u8: 8n, u16: 16n, u32: 32n, u64: 64n, s8: 7n, s16: 15n, s32: 31n, s64: 63n };

/** @param {Rows} rows */
function lastId(rows) {
  return BigInt(binaryOf(rows.reading().host.store.get(rows.idKey) ?? "0"));
}

/**
 * Returns the id after the last generated one and the greatest key, in the type of the keys.
 * @param {Rows} rows
 * @returns {any}
 */
export function nextId(rows) {
  const { label, prefix, keys } = rows;
  const bits = ID_BITS[keys.kind];
  if (!bits)
    throw new TypeError(`${label}: only integers are generated, not ${keys.wit()}: use \`set(key, value)\``);
  const key = rows.reading().host.store.scan(prefix, rows.end, 1, true)[0];
  const greatest = key === undefined ? 0n : BigInt(rows.decodeKey(key));
  const last = lastId(rows);
  const id = 1n + (greatest > last ? greatest : last);
  if (id >> bits)
    throw new RangeError(`${label}: the next id, ${id}, is no ${keys.kind}: use a wider type for the keys`);
  return bits > 32n ? id : Number(id);
}

/**
 * @param {Rows} rows
 * @param {number | bigint} id
 */
export function recordId(rows, id) {
  rows.writing().host.store.set(rows.idKey, `${id}`);
}

/**
 * Makes sure that no key of these rows is generated later.
 * @param {Rows} rows
 * @param {any[]} pairs
 */
export function reserveIds(rows, pairs) {
  if (!ID_BITS[rows.keys.kind]) return;
  let greatest = 0;
  for (let at = pairs.length - 1; at >= 0; at--) if (pairs[at][0] > greatest) greatest = pairs[at][0];
  if (greatest > lastId(rows)) recordId(rows, greatest);
}
