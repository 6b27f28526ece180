// The input or query in progress, through which tables, events, leases and messages reach the host.

/** @import { AnySignature } from "./wit.js" */

/**
 * The imports of `wit/machine.wit`, as the component and the test host provide them.
 * @typedef {object} Host
 * @property {Store} store
 * @property {{emit(kind: "put" | "delete", key: Uint8Array, value: Uint8Array): void}} events
 * @property {HostLeases} leases
 * @property {{user(): string | undefined}} identity
 * @property {HostMessages} [messages] Absent in a component that does not use it.
 * @property {<T>(run: () => T) => T} [later] Only in the test host: runs a function with a later clock.
 */

/**
 * @typedef {object} Store
 * @property {(key: Uint8Array) => Uint8Array | undefined} get
 * @property {(key: Uint8Array, value: Uint8Array) => void} set
 * @property {(key: Uint8Array) => void} delete
 * @property {(start: Uint8Array, end: Uint8Array) => void} deleteSpan
 * @property {(start: Uint8Array, end: Uint8Array, limit: number, backward: boolean) =>
 *   {key: Uint8Array, value: Uint8Array}[]} scan
 */

/**
 * A failure is thrown as an error with the `payload` "unknown-lease" or "too-many".
 * @typedef {object} HostLeases
 * @property {(ttlMs: bigint) => bigint} grant
 * @property {(lease: bigint) => void} revoke
 * @property {(lease: bigint, key: Uint8Array) => void} attach
 * @property {(key: Uint8Array) => void} detach
 * @property {(lease: bigint) => bigint} remaining
 */

/**
 * A failure is thrown as an error with the `payload` "outbox-full", "too-large", "too-far" or "bad-name".
 * @typedef {object} HostMessages
 * @property {(command: Uint8Array, atMs: bigint, intervalMs: bigint) => bigint} schedule
 * @property {(timer: bigint) => boolean} cancel
 * @property {(machine: string, command: Uint8Array, reply: Uint8Array | undefined) => bigint} send
 * @property {(destination: string, body: Uint8Array, reply: Uint8Array | undefined) => bigint} post
 * @property {() => bigint | undefined} currentTimer
 * @property {() => string | undefined} currentSender
 * @property {() => HostOutcome | undefined} currentOutcome
 */

/** @typedef {"answered" | "refused" | "failed" | "unknown-receiver" | "denied" | "unknown"} Status */
/** @typedef {{id: bigint, status: Status, code: number, body: Uint8Array}} HostOutcome */

/**
 * @typedef {object} Call
 * @property {Host} host
 * @property {unknown} event The exported type of events.
 * @property {Map<unknown, {signature: AnySignature}>} exported The functions, by their exported values.
 * @property {bigint} time
 * @property {boolean} isQuery
 * @property {Map<string, object>} tables The first version of each table that the machine has used, by name.
 * @property {import("./changes.js").Changes} [changes] From the first row whose value can be changed in place.
 * @property {import("./journal.js").Journal | undefined} [journal] During an inner call.
 * @property {boolean} [hasDeleted] Whether the `delete` of a table was called.
 * @property {Error} [notUndone] A change of a failed inner call remains, so the input must not succeed.
 */

/** @type {Call | undefined} */
let current;

/**
 * Runs a function as a call.
 * @template T
 * @param {Call} call
 * @param {() => T} run
 */
export function during(call, run) {
  const outer = current;
  current = call;
  try {
    return run();
  } finally {
    current = outer;
  }
}

export function currentCall() {
  return current;
}

/**
 * Returns the call in progress.
 * @param {string} subject The table or function that needs it.
 */
export function reading(subject) {
  if (!current) throw new Error(`${subject} is used outside of a command, a query or a hook`);
  return current;
}

/**
 * Returns the call in progress, which must not be a query.
 * @param {string} subject
 */
export function writing(subject) {
  const call = reading(subject);
  if (call.isQuery) throw new Error(`${subject}: a query cannot change the machine; make it a command`);
  return call;
}
