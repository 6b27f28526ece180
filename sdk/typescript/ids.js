// Generates the keys of tables whose keys are integers.

import { binaryOf } from "./native.js";

/** @import { Store } from "./call.js" */
/** @import { Rows } from "./rows.js" */

/**
 * The greatest key of each type. Arithmetic with bigints costs much fuel, so only the wide types use it.
 * @type {Record<string, number | bigint>}
 */
const ID_MAX = {
  u8: 2 ** 8 - 1,
  u16: 2 ** 16 - 1,
  u32: 2 ** 32 - 1,
  u64: 2n ** 64n - 1n,
  s8: 2 ** 7 - 1,
  s16: 2 ** 15 - 1,
  s32: 2 ** 31 - 1,
  s64: 2n ** 63n - 1n,
};

/** @type {(rows: Rows, store: Store) => string} */
const lastIdText = (rows, store) => binaryOf(store.get(rows.idKey) ?? "0");

/**
 * Returns the id after the last generated one and the greatest key, in the type of the keys.
 * @param {Rows} rows
 * @returns {any}
 */
export function nextId(rows) {
  const { kind } = rows.keys;
  const max = ID_MAX[kind];
  if (!max) {
    const problem = `only integers are generated, not ${rows.keys.wit()}`;
    throw new TypeError(`${rows.label}: ${problem}: use \`set(key, value)\``);
  }
  const { store } = rows.reading().host;
  const key = store.scan(rows.prefix, rows.end, 1, true)[0];
  const greatest = key === undefined ? 0 : rows.decodeKey(key);
  const text = lastIdText(rows, store);
  const last = typeof max === "bigint" ? BigInt(text) : +text;
  let id = greatest > last ? greatest : last;
  if (id < max) return ++id;
  const next = BigInt(greatest > last ? greatest : text) + 1n;
  throw new RangeError(`${rows.label}: the next id, ${next}, is no ${kind}: use a wider type for the keys`);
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
  if (!ID_MAX[rows.keys.kind]) return;
  let greatest = 0;
  for (let at = pairs.length - 1; at >= 0; at--) if (pairs[at][0] > greatest) greatest = pairs[at][0];
  if (greatest > BigInt(lastIdText(rows, rows.reading().host.store))) recordId(rows, greatest);
}
