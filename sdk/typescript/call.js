// The input or query in progress, through which tables, events and leases reach the host.

/**
 * The imports of `wit/machine.wit`, as the component and the test host provide them.
 * @typedef {object} Host
 * @property {Store} store
 * @property {{emit(kind: "put" | "delete", key: Uint8Array, value: Uint8Array): void}} events
 * @property {HostLeases} leases
 * @property {{user(): string | undefined}} identity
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

/** @typedef {{host: Host, event: unknown, isQuery: boolean}} Call `event` is the exported type of events. */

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
