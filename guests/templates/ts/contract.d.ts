// The contract of wit/machine.wit as modules and types: what a machine imports and exports.

declare module "statehouse:machine/events@0.1.0" {
  /** What watchers see. Traps in a query. */
  export function emit(kind: "put" | "delete", key: Uint8Array, value: Uint8Array): void;
}

declare module "statehouse:machine/identity@0.1.0" {
  /** The user that sent the command or asks the query, if there is one. */
  export function user(): string | undefined;
}

declare module "statehouse:machine/profile@0.1.0" {
  /** The names of the caller's roles, sorted. */
  export function roles(): string[];
  /** The listed claims of an end user's token, as a JSON object. */
  export function claims(): string;
}

declare module "statehouse:machine/leases@0.1.0" {
  /** Why a call throws. */
  export type Failure = "unknown-lease" | "too-many";
  export function grant(ttlMs: bigint): bigint;
  export function revoke(lease: bigint): void;
  export function attach(lease: bigint, key: Uint8Array): void;
  export function detach(key: Uint8Array): void;
  export function remaining(lease: bigint): bigint;
}

declare module "statehouse:machine/log@0.1.0" {
  export function write(level: "debug" | "info" | "warn" | "error", message: string): void;
}

/** Timers, messages to other machines, and webhooks. `wit/machine.wit` has the rules. */
declare module "statehouse:machine/messages@0.1.0" {
  /** The `payload` of the error that `schedule`, `send` or `post` throws. */
  export type Failure = "outbox-full" | "too-large" | "too-far" | "bad-name";
  export type Status = "answered" | "refused" | "failed" | "unknown-receiver" | "denied" | "unknown";
  export interface Outcome {
    id: bigint;
    status: Status;
    code: number;
    body: Uint8Array;
  }
  /** Sets a timer, which repeats unless `intervalMs` is 0. Returns its id. */
  export function schedule(command: Uint8Array, atMs: bigint, intervalMs: bigint): bigint;
  export function cancel(timer: bigint): boolean;
  /** This machine receives the command `reply` when the message has ended. */
  export function send(machine: string, command: Uint8Array, reply?: Uint8Array): bigint;
  export function post(destination: string, body: Uint8Array, reply?: Uint8Array): bigint;
  export function currentTimer(): bigint | undefined;
  export function currentSender(): string | undefined;
  export function currentOutcome(): Outcome | undefined;
}

/** HTTP requests below a destination. `start` throws as `messages.post` does. */
declare module "statehouse:machine/requests@0.1.0" {
  export interface Request {
    method: string;
    path: string[];
    query: [string, string][];
    headers: [string, string][];
    body: Uint8Array;
    deadlineMs: bigint;
  }
  export function start(destination: string, request: Request, reply: Uint8Array): bigint;
  export function currentResponse(): { headers: [string, string][]; isCut: boolean } | undefined;
}

/** Of stored machines. */
declare module "statehouse:machine/store@0.1.0" {
  export interface Pair {
    key: Uint8Array;
    value: Uint8Array;
  }
  export function get(key: Uint8Array): Uint8Array | undefined;
  export function getMany(keys: Uint8Array[]): (Uint8Array | undefined)[];
  export function set(key: Uint8Array, value: Uint8Array): void;
  function remove(key: Uint8Array): void;
  export { remove as delete };
  export function deleteSpan(start: Uint8Array, end: Uint8Array | undefined): void;
  export function scan(start: Uint8Array, end: Uint8Array | undefined, limit: number, backward: boolean): Pair[];
}

/** Divides a query of a stored machine in two parts. `wit/machine.wit` has the rules. */
declare module "statehouse:machine/access@0.1.0" {
  /** Has the host run the query again with this verdict, of at most 1 KiB, and without the caller. */
  export function grantAccess(verdict: Uint8Array): void;
  export function currentVerdict(): Uint8Array | undefined;
}

/** Turns positions of a stored machine into cursors that clients can neither read nor forge. */
declare module "statehouse:machine/cursors@0.1.0" {
  /** `scope` names the list to which the cursor belongs. */
  export function sealCursor(scope: Uint8Array, position: Uint8Array): string;
  export function openCursor(scope: Uint8Array, cursor: string): Uint8Array | undefined;
}

/** Of resident machines. */
declare module "statehouse:machine/snapshot-stream@0.1.0" {
  export function write(chunk: Uint8Array): void;
  export function read(limit: number): Uint8Array;
}

/** Where an input stands in the log. */
interface Context {
  index: bigint;
  offset: number;
  /** The log's clock, in milliseconds; `Date.now()` is the same. */
  time: bigint;
  revision: bigint;
}

/** What a query reads. */
interface View {
  index: bigint;
  time: bigint;
  revision: bigint;
}

interface LeaseEnd {
  lease: bigint;
  keys: Uint8Array[];
}

type Input =
  | { tag: "created"; val: Uint8Array }
  | { tag: "command"; val: Uint8Array }
  | { tag: "lease-ended"; val: LeaseEnd }
  | { tag: "upgraded"; val: { previous: string; argument: Uint8Array } };

/** What a machine exports as `behavior`. To refuse, it throws an object with `code`, never 0, and `message`. */
interface Behavior {
  apply(context: Context, input: Input): Uint8Array | string;
  query(view: View, request: Uint8Array): Uint8Array | string;
}

/** What a resident machine exports as `snapshot`. */
interface Snapshot {
  save(): void;
  restore(): void;
}
