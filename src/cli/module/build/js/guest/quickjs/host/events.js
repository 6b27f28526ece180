// The interface `events`, with checked arguments.

import * as host from "statehouse:machine/events@0.1.0";

import { bytes, oneOf } from "../values.js";

/**
 * @param {"put" | "delete"} kind
 * @param {unknown} key
 * @param {unknown} value
 */
export function emit(kind, key, value) {
  host.emit(kind === "put" ? kind : oneOf(kind, ["put", "delete"]), bytes(key), bytes(value));
}
