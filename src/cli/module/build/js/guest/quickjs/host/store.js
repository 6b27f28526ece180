// The interface `store`, with checked arguments and `undefined` for a missing value.

import * as host from "statehouse:machine/store@0.1.0";

import { bytes, optionalBytes, unsigned } from "../values.js";

/** @param {unknown} key */
export function get(key) {
  return host.get(bytes(key)) ?? undefined;
}

/** @param {unknown[]} keys */
export function getMany(keys) {
  return host.getMany(Array.from(keys, bytes)).map((value) => value ?? undefined);
}

/**
 * @param {unknown} key
 * @param {unknown} value
 */
export function set(key, value) {
  host.set(bytes(key), bytes(value));
}

/** @param {unknown} key */
function remove(key) {
  host.delete(bytes(key));
}
export { remove as delete };

/**
 * @param {unknown} start
 * @param {unknown} end
 */
export function deleteSpan(start, end) {
  host.deleteSpan(bytes(start), optionalBytes(end));
}

/**
 * @param {unknown} start
 * @param {unknown} end
 * @param {unknown} limit
 * @param {unknown} backward
 */
export function scan(start, end, limit, backward) {
  return host.scan(bytes(start), optionalBytes(end), Number(unsigned(limit ?? 0, 32)), Boolean(backward));
}
