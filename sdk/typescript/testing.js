// A host in memory, for tests. Calls pass through the same codec and dispatch as in a node.

import { ACCESS_DENIED } from "./access.js";
import { enter } from "./call.js";
import { Machine, Rejection } from "./dispatch.js";
import {
  BAD_ARGUMENTS,
  DUPLICATE_ROW,
  DuplicateError,
  IndexNotReadyError,
  NOT_READY,
  Refusal,
  StatehouseError,
  TYPED_ERROR,
} from "./errors.js";
import * as indexes from "./indexes.js";
import * as indexing from "./indexing.js";
import { fromBinary, fromUtf8, show, toUtf8 } from "./json.js";
import { KEY_BYTES_MAX } from "./keys.js";
import { PAYLOAD_BYTES_MAX } from "./messages.js";
import { LEGACY_KEY, PROGRESS_KEY, STEP_COMMAND, status } from "./migration.js";
import { arrayOf, binaryOf } from "./native.js";
import { checkOptions, surplus } from "./options.js";
import { Outbox } from "./outbox.js";
import { callerOf } from "./profile.js";
import { GlobalStateError, Run, withClock } from "./repeat.js";
import { Coverage, ReplayError, isSameEnding, readRecording, showEnding } from "./replay.js";

export { DuplicateError, GlobalStateError, IndexNotReadyError, Refusal, ReplayError, StatehouseError };

/** @import { Host, HostLeases, Status, Store } from "./call.js" */
/** @import { Type } from "./codec.js" */
/** @import { Input } from "./dispatch.js" */
/** @import { MachineFunction, SharedQuery } from "./guest.js" */
/** @import { Bytes } from "./native.js" */
/** @import { Entry, Origin, Receipt } from "./outbox.js" */
/** @import { Played, Recording } from "./replay.js" */
/** @import { AnySignature } from "./wit.js" */

/**
 * The arguments of a module's hook.
 * @template M
 * @template {string} H
 * @typedef {{
 *   [K in keyof M]: M[K] extends Record<H, (args: infer A, context: any) => void> ? A : never
 * }[keyof M]} HookArgs
 */

/**
 * The events of a module.
 * @template M
 * @typedef {{[K in keyof M]: M[K] extends Function & {type: Type<infer E, any>} ? E : never}[keyof M]} EventOf
 */

/** @typedef {{ttlMs: bigint, deadline: bigint, isOfMachine: boolean, due?: bigint}} Lease */

/**
 * An entry of the outbox. `text` is its command, or the body of a webhook.
 * @typedef {Omit<Entry, "reply" | "start" | "outcome"> & {text: string, reply: string | undefined}} OutboxEntry
 */

/**
 * The end of a message or a webhook. By default it is `answered`: a message with `null`, and a webhook with
 * the code 200 and no body. Only a request has `headers` and `isCut`.
 * @typedef {object} Ending
 * @property {Status} [status]
 * @property {number} [code]
 * @property {string | Uint8Array} [body]
 * @property {Record<string, string>} [headers]
 * @property {boolean} [isCut]
 */

// The limits of `wit/machine.wit`, and a node's default for commands.
const VALUE_BYTES_MAX = 4 << 20;
const WRITE_BYTES_MAX = 16 << 20;
const EVENTS_MAX = 10_000;
const LEASE_CHANGES_MAX = 10_000;
const OUTBOX_CHANGES_MAX = 10_000;
const RESPONSE_BYTES_MAX = 64 << 10;
const SCAN_BYTES = 1 << 20;
const COMMAND_BYTES_MAX = 2 << 20;
/** Beyond this many timers and replies at one time, `advance` assumes an endless loop. */
const FIRINGS_MAX = 100_000;
const OPTIONS = [
  "init",
  "user",
  "roles",
  "claims",
  "time",
  "leasesMax",
  "name",
  "outboxBytes",
  "deliveryAttempts",
  "checkGlobals",
];
/** A year, a month, a day, an hour, a minute, a second and a millisecond. */
const LATER_MS = 397 * 86_400_000 + 3_661_001;
const STATUSES = ["answered", "refused", "failed", "unknown-receiver", "denied", "unknown"];

/** @param {Uint8Array} bytes */
const toHex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");

/**
 * Like a node's cursors, these open only in their own scope, but they are not encrypted.
 * @type {import("./call.js").HostCursors}
 */
const CURSORS = {
  sealCursor: (scope, position) => `${toHex(scope)}-${toHex(position)}`,
  openCursor(scope, cursor) {
    const position = new RegExp(`^${toHex(scope)}-((?:[0-9a-f]{2})*)$`).exec(cursor)?.[1];
    if (position === undefined) return undefined;
    return Uint8Array.from(position.match(/../g) ?? [], (byte) => parseInt(byte, 16));
  },
};

const AFTER_ALL_KEYS = "\xff".repeat(KEY_BYTES_MAX + 1);
const RANDOM_HINT =
  "If the machine uses random numbers or ids: those of the test host differ from production's, " +
  "and `statehouse module run COMPONENT --replay FILE` reproduces them";
/** The option with which `replay` makes a host without creating its machine. */
const UNCREATED = Symbol("uncreated");

const lenient = new TextDecoder();

/** The state that a node keeps of a machine. A failed call is undone. */
class State {
  /** @type {Map<string, Uint8Array>} */
  rows = new Map();
  /**
   * The keys of the rows in order, from the first scan on.
   * @type {string[] | undefined}
   */
  sorted;
  /** @type {Map<bigint, Lease>} */
  leases = new Map();
  /** @type {Map<string, bigint>} */
  attached = new Map();
  lastLease = 0n;
  index = 0n;
  revision = 1n;
  time = 0n;
  leasesMax = 0;
  /** @type {Outbox} */
  outbox = new Outbox(this);
  /**
   * After a replay, the keys that the host knows about.
   * @type {Coverage | undefined}
   */
  coverage;

  /** @param {Recording} recording */
  restore({ time, revision, lastLease, lastEntry, rows, spans, leases }) {
    const coverage = new Coverage(this.rows);
    Object.assign(this, { time, revision, lastLease, coverage });
    this.outbox.lastId = lastEntry;
    for (const [key, value] of rows) {
      if (value) this.rows.set(key, value);
      else coverage.spans.set(key, `${key}\0`);
    }
    // A module of release 0.3.0 has read only the legacy row of progress.
    if (rows.has(LEGACY_KEY) && !rows.has(PROGRESS_KEY))
      coverage.spans.set(PROGRESS_KEY, `${PROGRESS_KEY}\0`);
    // Nor has it looked for indexes at an upgrade.
    if (!rows.has(indexes.PROGRESS_KEY))
      coverage.spans.set(indexes.PROGRESS_KEY, `${indexes.PROGRESS_KEY}\0`);
    for (const { start, end = AFTER_ALL_KEYS } of spans) {
      if (coverage.isNew(start, end)) coverage.spans.set(start, end);
    }
    for (const { id, end, keys } of leases) {
      this.leases.set(id, { ttlMs: 0n, deadline: end, isOfMachine: true });
      for (const key of keys) this.attached.set(key, id);
    }
  }

  /**
   * Returns the number of rows before a key.
   * @param {string} key
   */
  rank(key) {
    this.sorted ??= [...this.rows.keys()].sort();
    let [low, high] = [0, this.sorted.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if ((this.sorted[middle] ?? "") < key) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  /**
   * Deletes a lease, and returns its keys.
   * @param {bigint} lease
   */
  forget(lease) {
    const keys = this.keysOf(lease);
    for (const key of keys) this.attached.delete(key);
    this.leases.delete(lease);
    return keys;
  }

  /** @param {bigint} lease */
  keysOf(lease) {
    return [...this.attached]
      .filter(([, to]) => to === lease)
      .map(([key]) => key)
      .sort();
  }
}

/** One input or query: the host's imports, with their limits. */
class Call {
  /** @type {{key: Uint8Array, value: Uint8Array}[]} */
  emitted = [];
  /**
   * The limit that was exceeded. The machine cannot catch a trap.
   * @type {Error | undefined}
   */
  trap;
  /**
   * The verdict that the first part of a query has granted.
   * @type {Uint8Array | undefined}
   */
  granted;
  /** @type {(() => void)[]} */
  #undo = [];
  #writeBytes = 0;
  #leaseChanges = 0;
  #outboxChanges = 0;
  #state;

  /**
   * @param {State} state
   * @param {import("./profile.js").Caller} caller
   * @param {Origin} [origin]
   * @param {Uint8Array} [verdict] For the second part of a query.
   */
  constructor(state, { user, roles = [], claims = "{}" }, origin = {}, verdict = undefined) {
    const { lastLease } = state;
    this.#state = state;
    this.#undo.push(() => Object.assign(state, { lastLease }));
    const outbox = state.outbox.imports({
      origin,
      countChange: () => this.check("outbox changes of one input", ++this.#outboxChanges, OUTBOX_CHANGES_MAX),
      countWrite: (bytes) => this.#countWrite(bytes),
      onRollBack: (undo) => this.#undo.push(undo),
    });
    /** @type {Host} */
    this.host = {
      store: this.#store(),
      leases: this.#leases(),
      identity: { user: () => user },
      profile: { roles: () => [...roles], claims: () => claims },
      access: {
        grantAccess: (granted) => {
          this.granted = granted;
        },
        currentVerdict: () => verdict,
      },
      cursors: CURSORS,
      later: (run) => withClock(Number(state.time) + LATER_MS, run),
      messages: outbox,
      requests: outbox,
      events: {
        emit: (key, value) => {
          this.#write(key, value);
          this.check(
            "events of one input",
            this.emitted.push({ key: arrayOf(key), value: arrayOf(value) }),
            EVENTS_MAX,
          );
        },
      },
    };
  }

  rollBack() {
    for (const undo of this.#undo.reverse()) undo();
  }

  /**
   * @param {string} subject
   * @param {number} amount
   * @param {number} max
   */
  check(subject, amount, max) {
    if (amount > max) this.#fail(`${subject}: ${amount}, and the limit is ${max}`);
  }

  /** @param {string} message */
  #fail(message) {
    this.trap ??= new RangeError(message);
    throw this.trap;
  }

  /** @param {Bytes} key */
  #key(key) {
    if (key.length === 0) this.#fail("a key is empty, and must have at least 1 byte");
    this.check("bytes of a key", key.length, KEY_BYTES_MAX);
    return binaryOf(key);
  }

  /**
   * @param {Bytes} key
   * @param {Bytes} [value]
   */
  #write(key, value = "") {
    this.check("bytes of a value", value.length, VALUE_BYTES_MAX);
    this.#countWrite(key.length + value.length);
    return this.#key(key);
  }

  /** @param {number} bytes */
  #countWrite(bytes) {
    this.#writeBytes += bytes;
    this.check("bytes written by one input", this.#writeBytes, WRITE_BYTES_MAX);
  }

  /**
   * Sets or deletes an entry, and remembers how to undo that.
   * @template K, V
   * @param {Map<K, V>} map
   * @param {K} key
   * @param {V} [value]
   */
  #change(map, key, value) {
    const state = this.#state;
    const put = (/** @type {V | undefined} */ next) => {
      if (Object.is(map, state.rows) && state.sorted && map.has(key) === (next === undefined)) {
        if (next === undefined) state.sorted.splice(state.rank(`${key}`), 1);
        else state.sorted.splice(state.rank(`${key}`), 0, `${key}`);
      }
      return next === undefined ? map.delete(key) : map.set(key, next);
    };
    const former = map.get(key);
    this.#undo.push(() => put(former));
    put(value);
  }

  /**
   * @param {string} subject
   * @param {string} key
   */
  #failUnknown(subject, key) {
    const remedy = "write it with `statehouse machine replay --all-rows`";
    this.#fail(`the replay file lacks ${subject} ${JSON.stringify(key.slice(0, 200))}: ${remedy}`);
  }

  /**
   * Notes that a replay knows all rows of a span.
   * @param {string} start
   * @param {string} end
   */
  #learn(start, end) {
    const { coverage } = this.#state;
    if (coverage?.isNew(start, end)) this.#change(coverage.spans, start, end);
  }

  /** @returns {Store} */
  #store() {
    const state = this.#state;
    /** @type {(start: string, end: string) => [string, string]} */
    const bounds = (start, end) => {
      this.check("bytes of a bound", Math.max(start.length, end.length), KEY_BYTES_MAX + 1);
      return [start, end];
    };
    /** @type {(low: string, high: string, limit?: number, backward?: boolean) => string[]} */
    const span = (low, high, limit = Infinity, backward = false) => {
      const [from, to] = [state.rank(low), state.rank(high)];
      const keys = state.sorted ?? [];
      return backward
        ? keys.slice(Math.max(from, to - limit), to)
        : keys.slice(from, Math.min(to, from + limit));
    };
    /**
     * A scan ends early where a replay file's rows end. Only a scan that begins there fails.
     * @type {(start: string, end: string, limit: number, backward: boolean) => string[]}
     */
    const knownSpan = (start, end, limit, backward) => {
      const low = backward ? (state.coverage?.since(start, end) ?? start) : start;
      const high = backward ? end : (state.coverage?.until(start, end) ?? end);
      const keys = span(low, high, limit, backward);
      if (keys.length === 0 && low !== start) this.#failUnknown("the keys before", low);
      if (keys.length === 0 && high !== end) this.#failUnknown("the keys from", high);
      return backward ? keys.reverse() : keys;
    };
    return {
      get: (bytes) => {
        const key = this.#key(bytes);
        if (state.coverage?.until(key, `${key}\0`) === key) this.#failUnknown("the key", key);
        return state.rows.get(key);
      },
      set: (key, value) => this.#change(state.rows, this.#write(key, value), arrayOf(value)),
      delete: (bytes) => {
        const key = this.#write(bytes);
        this.#change(state.rows, key);
        this.#learn(key, `${key}\0`);
      },
      deleteSpan: (start, end) => {
        const [low, high] = bounds(start, end);
        for (const key of span(low, high)) this.#change(state.rows, this.#write(key));
        this.#learn(low, high);
      },
      scan: (start, end, limit, backward) => {
        const pairs = [];
        let bytes = 0;
        for (const key of knownSpan(...bounds(start, end), limit || Infinity, backward)) {
          const value = /** @type {Uint8Array} */ (state.rows.get(key));
          bytes += key.length + value.length;
          if (pairs.push(key, value) === 2 * limit || bytes >= SCAN_BYTES) break;
        }
        return pairs;
      },
    };
  }

  /** @returns {HostLeases} */
  #leases() {
    const state = this.#state;
    const count = () => this.check("lease changes of one input", ++this.#leaseChanges, LEASE_CHANGES_MAX);
    const failure = (/** @type {string} */ payload) => Object.assign(new Error(payload), { payload });
    const find = (/** @type {bigint} */ id) => {
      const lease = state.leases.get(id);
      if (!lease || lease.deadline <= state.time) throw failure("unknown-lease");
      return lease;
    };
    return {
      grant: (ttlMs) => {
        count();
        if (state.leases.size >= state.leasesMax) throw failure("too-many");
        this.#change(state.leases, ++state.lastLease, {
          ttlMs,
          deadline: state.time + ttlMs,
          isOfMachine: true,
        });
        return state.lastLease;
      },
      revoke: (lease) => {
        count();
        find(lease);
        for (const key of state.keysOf(lease)) this.#change(state.attached, this.#write(key));
        this.#change(state.leases, lease);
      },
      attach: (lease, key) => {
        count();
        find(lease);
        this.#change(state.attached, this.#key(key), lease);
      },
      detach: (key) => {
        count();
        this.#change(state.attached, this.#key(key));
      },
      remaining: (lease) => find(lease).deadline - state.time,
    };
  }
}

/**
 * Returns a host whose uses a run records.
 * @param {Host} host
 * @param {Run} run
 * @returns {Host}
 */
function recorded(host, run) {
  /** @type {(functions: object) => any} */
  const record = (functions) =>
    Object.fromEntries(
      Object.entries(functions).map(([name, call]) => [
        name,
        (/** @type {unknown[]} */ ...values) => {
          run.note(name, ...values);
          return call(...values);
        },
      ]),
    );
  const { later: _later, ...interfaces } = host;
  return {
    ...host,
    ...Object.fromEntries(Object.entries(interfaces).map(([name, each]) => [name, record(each)])),
  };
}

/**
 * Converts a failure to the error that a client gets.
 * @param {unknown} error
 * @param {AnySignature | undefined} signature
 */
function clientError(error, signature) {
  if (!(error instanceof Rejection)) {
    const message = `the machine crashed: ${error instanceof Error ? error.message : show(error)}`;
    return new StatehouseError("GUEST_FAILED", message, { cause: error });
  }
  const { code, message } = error;
  const type = signature?.throws;
  if (code === BAD_ARGUMENTS) return new StatehouseError("INVALID", message, { details: { code } });
  if (code === DUPLICATE_ROW) return new DuplicateError(message);
  if (code === NOT_READY) return new IndexNotReadyError(message);
  if (!type || code === ACCESS_DENIED) return new StatehouseError("REFUSED", message, { details: { code } });
  return new Refusal(type.wit(), type.decode(message), message, { details: { code } });
}

/**
 * Checks the end that a test gives to a message or a webhook, and fills in its defaults.
 * @param {Entry} entry
 * @param {Ending | Refusal<any>} ending
 * @returns {Receipt}
 */
function receiptOf({ kind }, ending) {
  if (ending instanceof Refusal)
    return { status: "refused", code: TYPED_ERROR, body: toUtf8(ending.message) };
  checkOptions("settle", ending, [
    "status",
    "code",
    "body",
    ...(kind === "request" ? ["headers", "isCut"] : []),
  ]);
  const { status = "answered", headers = {}, isCut = false } = ending;
  if (isCut && status === "answered")
    throw new TypeError("a cut response is never `answered`: use `unknown`");
  if (!STATUSES.includes(status)) {
    throw new TypeError(`unknown status ${show(status)}: expected one of ${STATUSES.join(", ")}`);
  }
  if (status === "refused" && !ending.code) {
    throw new TypeError(
      "a refusal needs a `code`: give one, or pass a typed error such as `Failure.refusal(...)`",
    );
  }
  const isWebhook = kind !== "message";
  const answered = isWebhook ? { code: 200, body: "" } : { code: 0, body: "null" };
  const defaults = status === "answered" ? answered : { code: 0, body: status };
  const { code = defaults.code, body = defaults.body } = ending;
  const bytes = typeof body === "string" ? toUtf8(body) : body;
  if (kind === "request") {
    /** @type {[string, string][]} */
    const pairs = Object.entries(headers).map(([name, value]) => [name.toLowerCase(), value]);
    return { status, code, body: bytes, response: { headers: pairs, isCut } };
  }
  if (isWebhook) return { status, code, body: bytes.slice(0, RESPONSE_BYTES_MAX) };
  if (bytes.length <= PAYLOAD_BYTES_MAX) return { status, code, body: bytes };
  return { status: "unknown", code: 0, body: toUtf8("it was applied, but its answer has more than 1 MiB") };
}

/**
 * A machine in memory, with a clock that stands still until the test advances it.
 * @template {object} M
 */
export class TestHost {
  /**
   * All events so far.
   * @type {{revision: bigint, key: string, event: EventOf<M>}[]}
   */
  events = [];
  /**
   * The user of the following calls.
   * @type {string | undefined}
   */
  user;
  /** The roles of their caller. */
  roles;
  /** The claims of their caller. */
  claims;
  /** The machine's name, which the receivers of its messages see. */
  name;
  /** @type {Machine} */
  #machine;
  #state = new State();
  #checkGlobals;

  /**
   * Creates the machine.
   * @param {M} module The machine's exports: `import * as module from "./machine.js"`.
   * @param {{init?: HookArgs<M, "init">, user?: string, time?: number, leasesMax?: number,
   *   roles?: readonly string[], claims?: Record<string, unknown>,
   *   name?: string, outboxBytes?: number, deliveryAttempts?: number, checkGlobals?: boolean}} [options]
   *   Unless `checkGlobals` is false, each call runs twice, and throws a `GlobalStateError` if the runs differ.
   */
  constructor(module, options = {}) {
    checkOptions("TestHost", options, OPTIONS);
    this.#checkGlobals = options.checkGlobals ?? true;
    this.#machine = new Machine(module);
    this.#state.time = BigInt(options.time ?? Date.UTC(2030, 0));
    this.#state.leasesMax = options.leasesMax ?? 1_000_000;
    const { outbox } = this.#state;
    outbox.bytesMax = options.outboxBytes ?? outbox.bytesMax;
    outbox.attemptsMax = options.deliveryAttempts ?? outbox.attemptsMax;
    this.user = options.user;
    this.roles = options.roles ?? [];
    this.claims = options.claims ?? {};
    this.name = options.name ?? "machine";
    if (UNCREATED in options) return;
    const { signature, bytes } = hookArguments(this.#machine, "init", options.init);
    this.#apply({ tag: "created", val: bytes }, signature);
  }

  /**
   * Plays a file of `statehouse machine replay`, and returns the host with the resulting state. Throws a
   * `ReplayError` if an input crashes, or, unless `compare` is false, ends differently than in production.
   * @template {object} N
   * @param {N} module
   * @param {string | Uint8Array} content The file's content: `readFileSync("crash.jsonl")`.
   * @param {{compare?: boolean, checkGlobals?: boolean}} [options]
   * @returns {TestHost<N>}
   */
  static replay(module, content, options = {}) {
    checkOptions("replay", options, ["compare", "checkGlobals"]);
    const { compare = true, checkGlobals } = options;
    const recording = readRecording(content);
    const host = new TestHost(module, /** @type {{}} */ ({ [UNCREATED]: true, checkGlobals }));
    host.#state.restore(recording);
    for (const played of recording.inputs) {
      if (played.isSkipped) continue;
      const ending = host.#play(played);
      if (compare && played.ending && !isSameEnding(ending, played.ending)) {
        const change = `had ${showEnding(played.ending)} in production, and now has ${showEnding(ending)}`;
        throw new ReplayError(
          `${played.label} ${change}; if that is intended, pass \`{ compare: false }\`. ${RANDOM_HINT}`,
        );
      }
    }
    return host;
  }

  /** The clock, in milliseconds since the Unix epoch. */
  get time() {
    return Number(this.#state.time);
  }

  /** The machine's interface, as WIT. */
  get wit() {
    return this.queryJson('{"$describe":{}}');
  }

  /**
   * The timers, messages, webhooks and replies that wait or have failed, in the order of their ids.
   * @returns {OutboxEntry[]}
   */
  get outbox() {
    const entries = [...this.#state.outbox.entries.values()].sort((a, b) => (a.id < b.id ? -1 : 1));
    return entries.map(({ reply, start: _start, outcome: _outcome, ...shown }) => ({
      ...shown,
      text: lenient.decode(shown.payload),
      reply: reply && fromUtf8(reply),
    }));
  }

  /**
   * Calls a command or a query, and returns its answer. Throws as a client does.
   * @template A, R
   * @param {MachineFunction<A, R, any> | SharedQuery<A, R, any>} exported
   * @param {{} extends A ? [args?: NoInfer<A>] : [args: NoInfer<A>]} args
   * @returns {R}
   */
  call(exported, ...args) {
    const { signature, request } = this.#request(exported, args);
    const isQuery = this.#machine.queries.has(signature.name);
    return signature.returns.decode(this.#send(isQuery, request, signature));
  }

  /**
   * Calls a command as a message from the machine `sender`, and returns its answer. Throws as `call` does.
   * @template A, R
   * @param {string} sender
   * @param {MachineFunction<A, R, any>} exported
   * @param {{} extends A ? [args?: NoInfer<A>] : [args: NoInfer<A>]} args
   * @returns {R}
   */
  callFrom(sender, exported, ...args) {
    const { signature, request } = this.#request(exported, args);
    return signature.returns.decode(
      this.#apply({ tag: "command", val: toUtf8(request) }, signature, { sender }),
    );
  }

  /**
   * Ends a message, webhook or request, and applies its reply. A reply that crashes or refuses stays in the outbox.
   * @param {bigint} id
   * @param {Ending | Refusal<any>} [ending]
   */
  settle(id, ending = {}) {
    const entry = this.#waiting(id, ["message", "webhook", "request"]);
    this.#state.outbox.settle(entry, receiptOf(entry, ending), this.#runUnattended);
  }

  /**
   * Applies a message to another test host, and settles it with the outcome.
   * @param {bigint} id
   * @param {TestHost<any>} receiver
   */
  deliver(id, receiver) {
    const { payload } = this.#waiting(id, ["message"]);
    this.settle(id, receiver.#runUnattended(payload, { sender: this.name }));
  }

  /**
   * Applies a command as it stands in the log, `{"NAME":{ARGUMENTS}}`, and returns the JSON of the answer.
   * @param {string | Uint8Array} command
   */
  applyJson(command) {
    return this.#send(false, command);
  }

  /**
   * The same for a query.
   * @param {string | Uint8Array} query
   */
  queryJson(query) {
    return this.#send(true, query);
  }

  /**
   * Runs a function that reads tables, as a query does.
   * @template T
   * @param {() => T} read
   */
  read(read) {
    const { host } = new Call(this.#state, callerOf(this));
    const outer = enter({
      host,
      machine: this.#machine,
      tables: undefined,
      time: this.#state.time,
      isQuery: true,
    });
    try {
      return withClock(this.time, read);
    } finally {
      enter(outer);
    }
  }

  /** Returns the rows of the store as bytes, in order. */
  rows() {
    const rows = [...this.#state.rows].sort(([a], [b]) => (a < b ? -1 : 1));
    return rows.map(([key, value]) => ({ key: fromBinary(key), value }));
  }

  /**
   * Advances the clock, ends each lease at its deadline, and fires each timer at its time. Throws if the hook
   * for leases crashes. A timer that crashes or refuses stays in the outbox, with the reason.
   * @param {number} ms
   */
  advance(ms) {
    if (!Number.isSafeInteger(ms) || ms < 0)
      throw new RangeError(`cannot advance the clock by ${show(ms)} ms`);
    const state = this.#state;
    const end = state.time + BigInt(ms);
    let firings = 0;
    for (;;) {
      let next;
      for (const [id, lease] of state.leases) {
        const deadline = lease.due ?? lease.deadline;
        const isEarlier = !next || deadline < next.deadline || (deadline === next.deadline && id < next.id);
        if (deadline <= end && isEarlier) next = { id, deadline };
      }
      const timer = state.outbox.next();
      if (timer && (next ? timer.due < next.deadline : timer.due <= end)) {
        firings = timer.due > state.time ? 1 : firings + 1;
        if (firings > FIRINGS_MAX) {
          throw new RangeError(`over ${FIRINGS_MAX} timers fired at one time: give the next timer a delay`);
        }
        // A replay may leave timers and leases that are overdue.
        if (timer.due > state.time) state.time = BigInt(timer.due);
        state.outbox.fire(timer, this.#runUnattended);
        continue;
      }
      if (!next || next.deadline > state.time) state.time = next?.deadline ?? end;
      if (!next) return;
      this.#endLease(next.id);
    }
  }

  /**
   * Grants a lease as a client does, and returns its id.
   * @param {number} ttlMs
   */
  grantLease(ttlMs) {
    const state = this.#state;
    const lease = { ttlMs: BigInt(ttlMs), deadline: state.time + BigInt(ttlMs), isOfMachine: false };
    state.leases.set(++state.lastLease, lease);
    return state.lastLease;
  }

  /** @param {bigint} id */
  renewLease(id) {
    const lease = this.#clientLease(id);
    lease.deadline = this.#state.time + lease.ttlMs;
  }

  /** @param {bigint} id */
  revokeLease(id) {
    this.#clientLease(id);
    this.#endLease(id);
  }

  /**
   * Replaces the machine's module, unless the new one's hook fails. Returns this host, with the new types.
   * @template {object} N
   * @param {N} module
   * @param {HookArgs<N, "upgrade">} [args]
   * @returns {TestHost<N>}
   */
  upgrade(module, args) {
    const machine = new Machine(module);
    const { signature, bytes } = hookArguments(machine, "upgrade", args);
    this.#apply(
      { tag: "upgraded", val: { previous: "0".repeat(64), argument: bytes } },
      signature,
      {},
      machine,
    );
    this.#machine = machine;
    return /** @type {any} */ (this);
  }

  /** The progress of each table that has versions, as the query `$migrations` reports it. */
  get migrations() {
    return this.read(() => status(this.#machine.tables.versioned));
  }

  /** The progress of each table that has an index or a count. */
  get indexes() {
    return indexes.loadProgress(new Call(this.#state, {}).host.store)?.tables ?? [];
  }

  /**
   * Converts rows and builds indexes to the end, or for some steps, and returns `migrations`. The clock stands
   * still, and no other timer fires. Throws if a step fails.
   * @param {number} [steps]
   */
  migrate(steps = Infinity) {
    const { outbox } = this.#state;
    const isStep = (/** @type {Entry} */ { kind, payload }) =>
      kind === "timer" && [STEP_COMMAND, indexing.STEP_COMMAND].includes(lenient.decode(payload));
    for (let count = 0; count < steps; count++) {
      const timer = [...outbox.entries.values()].find(isStep);
      if (!timer) break;
      outbox.fire(timer, this.#runUnattended);
      const failed = outbox.entries.get(timer.id);
      if (failed)
        throw new StatehouseError("GUEST_FAILED", `a step of the conversion failed: ${failed.reason}`);
    }
    return this.migrations;
  }

  /**
   * Applies an input of a replay file, and returns its answer or refusal.
   * @param {Played} played
   */
  #play({ label, position, caller, origin, input }) {
    const state = this.#state;
    Object.assign(state, {
      time: position.time,
      index: position.index - 1n,
      revision: position.revision - 1n,
    });
    if (input.tag === "lease-ended") state.forget(input.val.lease);
    state.outbox.noteReplayed(origin);
    try {
      return { text: this.#applyIn(() => new Call(state, caller, origin), input, undefined, this.#machine) };
    } catch (error) {
      if (!(error instanceof StatehouseError)) throw error;
      const code = Number(error.details["code"] ?? 0);
      if (code === 0)
        throw new ReplayError(`${label}: ${error.message}\n${RANDOM_HINT}`, { cause: error.cause });
      return { text: error.message, code };
    }
  }

  /**
   * @param {object} exported
   * @param {any[]} given
   */
  #request(exported, [args, extra]) {
    if (extra !== undefined)
      throw surplus("call(function, args)", extra, "for another user, set `host.user`");
    const signature = this.#machine.exported.get(exported)?.signature;
    if (!signature) throw new TypeError("call takes a command or a query that the machine exports");
    return {
      signature,
      request: `{"${signature.name}":${signature.args.encode(args ?? {}, signature.name)}}`,
    };
  }

  /**
   * @param {bigint} id
   * @param {Entry["kind"][]} kinds
   */
  #waiting(id, kinds) {
    const entry = this.#state.outbox.entries.get(id);
    if (entry && !entry.isFailed && kinds.includes(entry.kind)) return entry;
    throw new StatehouseError(
      "NOT_FOUND",
      `no ${kinds.join(" or ")} with the id ${show(id)} waits in the outbox`,
    );
  }

  /**
   * Applies the command of a timer, a message or a reply. No client waits for it, so it does not throw.
   * @type {(command: Uint8Array, origin: Origin) => Receipt}
   */
  #runUnattended = (command, origin) => {
    try {
      const answer = this.#apply({ tag: "command", val: command }, undefined, origin);
      return { status: "answered", code: 0, body: toUtf8(answer) };
    } catch (error) {
      if (!(error instanceof StatehouseError)) throw error;
      const code = Number(error.details["code"] ?? 0);
      return { status: code === 0 ? "failed" : "refused", code, body: toUtf8(error.message) };
    }
  };

  /**
   * Returns the caller of an input. If the test has set a user, the cluster counts as one with users.
   * @param {Input} input
   * @param {Origin} origin
   */
  #callerOf(input, { timer, sender, outcome }) {
    if (input.tag === "lease-ended" || timer !== undefined || outcome) return {};
    if (sender === undefined) return callerOf(this);
    return this.user === undefined ? {} : { user: `machine:${sender}` };
  }

  /** @param {bigint} id */
  #clientLease(id) {
    const lease = this.#state.leases.get(id);
    if (lease && !lease.isOfMachine) return lease;
    throw new StatehouseError("NOT_FOUND", `lease ${id} has ended, or is the machine's own`);
  }

  /** @param {bigint} lease */
  #endLease(lease) {
    const state = this.#state;
    const since = Math.min(Number(state.leases.get(lease)?.deadline), this.time);
    const keys = state.forget(lease);
    try {
      this.#apply({ tag: "lease-ended", val: { lease, keys: keys.map(fromBinary) } });
    } catch (error) {
      if (!(error instanceof IndexNotReadyError)) throw error;
      // The lease has ended, but the hook runs again later.
      const due = BigInt(state.outbox.nextAttempt(since));
      state.leases.set(lease, { ttlMs: 0n, deadline: BigInt(since), isOfMachine: true, due });
      for (const key of keys) state.attached.set(key, lease);
    }
  }

  /**
   * @param {boolean} isQuery
   * @param {string | Uint8Array} request
   * @param {AnySignature} [signature]
   */
  #send(isQuery, request, signature) {
    const bytes = typeof request === "string" ? toUtf8(request) : request;
    if (bytes.length > COMMAND_BYTES_MAX) {
      const message = `the request has ${bytes.length} bytes, and the default limit is ${COMMAND_BYTES_MAX}`;
      throw new StatehouseError("TOO_LARGE", message);
    }
    if (!isQuery) return this.#apply({ tag: "command", val: bytes }, signature);
    const perform = (/** @type {Host} */ host) => this.#machine.query(host, this.#state, bytes);
    const { answer, granted } = this.#run(() => new Call(this.#state, callerOf(this)), signature, perform);
    if (!granted) return answer;
    return this.#run(() => new Call(this.#state, {}, {}, granted), signature, perform).answer;
  }

  /**
   * @param {Input} input
   * @param {AnySignature} [signature]
   * @param {Origin} [origin]
   */
  #apply(input, signature, origin = {}, machine = this.#machine) {
    return this.#applyIn(
      () => new Call(this.#state, this.#callerOf(input, origin), origin),
      input,
      signature,
      machine,
    );
  }

  /**
   * @param {() => Call} begin
   * @param {Input} input
   * @param {AnySignature | undefined} signature
   * @param {Machine} machine
   */
  #applyIn(begin, input, signature, machine) {
    const state = this.#state;
    const position = { index: ++state.index, time: state.time, revision: state.revision + 1n };
    const { answer, emitted } = this.#run(begin, signature, (host) => machine.apply(host, position, input));
    for (const { key, value } of emitted) {
      state.revision = position.revision;
      const event = machine.event?.decode(fromUtf8(value));
      this.events.push({ revision: state.revision, key: fromUtf8(key), event });
    }
    return answer;
  }

  /**
   * @param {() => Call} begin
   * @param {AnySignature | undefined} signature
   * @param {(host: Host) => string | Uint8Array} perform
   */
  #run(begin, signature, perform) {
    /** @type {(call: Call, run: Run) => {answer: string | Uint8Array} | {error: unknown}} */
    const play = ({ host }, run) => withClock(this.time, () => run.play(() => perform(recorded(host, run))));
    const first = this.#checkGlobals ? new Run() : undefined;
    if (first) {
      const trial = begin();
      play(trial, first);
      trial.rollBack();
    }
    const call = begin();
    try {
      const ending = first
        ? play(call, new Run(first))
        : { answer: withClock(this.time, () => perform(call.host)) };
      if ("error" in ending) throw ending.error;
      const answer = typeof ending.answer === "string" ? ending.answer : fromUtf8(ending.answer);
      call.check("bytes of an answer", toUtf8(answer).length, VALUE_BYTES_MAX);
      if (call.trap) throw call.trap;
      return { answer, emitted: call.emitted, granted: call.granted };
    } catch (error) {
      call.rollBack();
      throw error instanceof GlobalStateError ? error : clientError(call.trap ?? error, signature);
    }
  }
}

/**
 * @param {Machine} machine
 * @param {"init" | "upgrade"} kind
 * @param {any} args
 */
function hookArguments(machine, kind, args) {
  const signature = machine.hooks.get(kind)?.signature;
  if (!signature && args !== undefined)
    throw new TypeError(`the machine has no hook ${kind} to take arguments`);
  return { signature, bytes: toUtf8(signature?.args.encode(args ?? {}, kind) ?? "") };
}
