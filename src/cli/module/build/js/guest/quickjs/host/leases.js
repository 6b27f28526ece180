// The interface `leases`, with checked arguments.

import * as host from "statehouse:machine/leases@0.1.0";

import { bytes, unsigned } from "../values.js";

/** @param {unknown} ttlMs */
export function grant(ttlMs) {
  return host.grant(unsigned(ttlMs, 64));
}

/** @param {unknown} lease */
export function revoke(lease) {
  host.revoke(unsigned(lease, 64));
}

/**
 * @param {unknown} lease
 * @param {unknown} key
 */
export function attach(lease, key) {
  host.attach(unsigned(lease, 64), bytes(key));
}

/** @param {unknown} key */
export function detach(key) {
  host.detach(bytes(key));
}

/** @param {unknown} lease */
export function remaining(lease) {
  return host.remaining(unsigned(lease, 64));
}
