// The interface `messages`, with checked arguments and `undefined` for a missing value.

import * as host from "statehouse:machine/messages@0.1.0";

import { bytes, optionalBytes, text, unsigned } from "../values.js";

/**
 * @param {unknown} command
 * @param {unknown} atMs
 * @param {unknown} intervalMs
 */
export function schedule(command, atMs, intervalMs) {
  return host.schedule(bytes(command), unsigned(atMs, 64), unsigned(intervalMs, 64));
}

/** @param {unknown} timer */
export function cancel(timer) {
  return host.cancel(unsigned(timer, 64));
}

/**
 * @param {unknown} machine
 * @param {unknown} command
 * @param {unknown} reply
 */
export function send(machine, command, reply) {
  return host.send(text(machine), bytes(command), optionalBytes(reply));
}

/**
 * @param {unknown} destination
 * @param {unknown} body
 * @param {unknown} reply
 */
export function post(destination, body, reply) {
  return host.post(text(destination), bytes(body), optionalBytes(reply));
}

export function currentTimer() {
  return host.currentTimer() ?? undefined;
}

export function currentSender() {
  return host.currentSender() ?? undefined;
}

export function currentOutcome() {
  const outcome = host.currentOutcome();
  // QuickJS returns 32 bits as a signed number.
  return outcome ? { ...outcome, code: outcome.code >>> 0 } : undefined;
}
