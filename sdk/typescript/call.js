// The input or query in progress, through which tables, events, leases and messages reach the host.

/** @import { Bytes } from "./native.js" */

/**
 * The imports of `wit/machine.wit`, as the component and the test host provide them.
 * @typedef {object} Host
 * @property {Store} store
 * @property {{emit(key: Bytes, value: Bytes): void}} events
 * @property {HostLeases} leases
 * @property {{user(): string | undefined}} identity
 * @property {HostMessages} [messages] Absent in a component that does not use it.
 * @property {{roles(): string[], claims(): string}} [profile] Likewise.
 * @property {HostRequests} [requests] Likewise.
 * @property {{grantAccess(verdict: Uint8Array): void, currentVerdict(): Uint8Array | undefined}} [access] Likewise.
 * @property {HostCursors} [cursors] Likewise.
 * @property {<T>(run: () => T) => T} [later] Only in the test host: runs a function with a later clock.
 */

/**
 * A key is a string with one character for each byte. `scan` returns each key followed by its value.
 * @typedef {object} Store
 * @property {(key: string) => Bytes | undefined} get
 * @property {(key: string, value: Bytes) => void} set
 * @property {(key: string) => void} delete
 * @property {(start: string, end: string) => void} deleteSpan
 * @property {(start: string, end: string, limit: number, backward: boolean) => any[]} scan
 */

/**
 * @typedef {object} HostCursors
 * @property {(scope: Uint8Array, position: Uint8Array) => string} sealCursor
 * @property {(scope: Uint8Array, cursor: string) => Uint8Array | undefined} openCursor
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

/**
 * It fails as `HostMessages` does.
 * @typedef {object} HostRequests
 * @property {(destination: string, request: HostRequest, reply: Uint8Array) => bigint} start
 * @property {() => HostResponse | undefined} currentResponse
 */

/** @typedef {{method: string, path: string[], query: [string, string][], headers: [string, string][]}} Head */
/** @typedef {Head & {body: Uint8Array, deadlineMs: bigint}} HostRequest */
/** @typedef {{headers: [string, string][], isCut: boolean}} HostResponse */
/** @typedef {"answered" | "refused" | "failed" | "unknown-receiver" | "denied" | "unknown"} Status */
/** @typedef {{id: bigint, status: Status, code: number, body: Uint8Array}} HostOutcome */

/**
 * @typedef {object} Call
 * @property {Host} host
 * @property {import("./dispatch.js").Machine} machine
 * @property {bigint} time
 * @property {boolean} isQuery
 * @property {boolean} [isObserved] Whether it is a query with a blank position.
 * @property {import("./registry.js").Registry | undefined} tables Absent while a test reads any tables.
 * @property {import("./native.js").AnyChanges | undefined} [changes] The values that can be changed in place.
 * @property {import("./journal.js").Journal | undefined} [journal] During an inner call.
 * @property {boolean} [hasDeleted] Whether the `delete` of a table was called.
 * @property {Error} [notUndone] A change of a failed inner call remains, so the input must not succeed.
 */

/** @type {Call | undefined} */
export let current;

/**
 * Makes a call the one in progress. Returns the former one, which the caller enters again afterwards.
 * @param {Call | undefined} call
 */
export function enter(call) {
  const outer = current;
  current = call;
  return outer;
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
  const call = current ?? reading(subject);
  if (call.isQuery) throw new Error(`${subject}: a query cannot change the machine; make it a command`);
  return call;
}
