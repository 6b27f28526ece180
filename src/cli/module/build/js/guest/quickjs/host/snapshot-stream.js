// The interface `snapshot-stream`, with checked arguments.

import * as host from "statehouse:machine/snapshot-stream@0.1.0";

import { bytes, unsigned } from "../values.js";

/** @param {unknown} chunk */
export function write(chunk) {
  host.write(bytes(chunk));
}

/** @param {unknown} limit */
export function read(limit) {
  return host.read(Number(unsigned(limit, 32)));
}
