// The library for clients, in Node and in browsers. `statehouse client generate` adds a machine's functions.

import { Batches } from "./batch.js";
import { t as types } from "./codec.js";
import { Connection, DIGITS, Problem, checkMs, jsonOf, problemOf, publicError } from "./connection.js";
import { CodecError, Refusal, StatehouseError, TYPED_ERROR, within } from "./errors.js";
import { fromUtf8, isJsonObject, parse, show } from "./json.js";
import { Lease, remove } from "./lease.js";
import { LiveQuery, Subscriptions } from "./live.js";
import { checkOptions, surplus, unknownOptions } from "./options.js";
import { Sessions, sendWithKey } from "./session.js";
import { Signature } from "./signature.js";
import { watch } from "./watch.js";

export { CodecError, Lease, LiveQuery, Refusal, Signature, StatehouseError };
export { Decimal } from "./decimal.js";
export { DuplicateError, IndexNotReadyError } from "./errors.js";
export { LivePages } from "./pages.js";

/** @import { AnyType, CaseOf, Fields, Names, RecordOf, VariantOf } from "./codec.js" */
/** @import { Answer, Request } from "./connection.js" */

/**
 * The TypeScript type of a type's values: `Infer<typeof Booking>`.
 * @template S
 * @typedef {import("./codec.js").Infer<S>} Infer
 */

/**
 * @template T
 * @template {unknown[]} [A=[data: T]]
 * @typedef {import("./codec.js").Type<T, A>} Type
 */

/**
 * The arguments of a signature.
 * @template {{args: unknown}} S
 * @typedef {Infer<S["args"]>} Args
 */

/** @typedef {import("./watch.js").WatchOptions} WatchOptions */
/** @typedef {import("./live.js").LiveOptions} LiveOptions */
/** @typedef {import("./tokens.js").Token} Token */

/**
 * @template R
 * @typedef {import("./live.js").LiveState<R>} LiveState
 */

/**
 * @template E
 * @typedef {import("./watch.js").Watched<E>} Watched
 */

/**
 * @typedef {object} MachineOptions
 * @property {string | undefined} [machine] The machine's name. A generated client has a default.
 * @property {number | undefined} [sessionTtlMs] How long an unused session lives (60 seconds).
 */

/** @typedef {import("./connection.js").ConnectionOptions & MachineOptions} ClientOptions */

/**
 * @typedef {object} CallOptions
 * @property {AbortSignal | undefined} [signal]
 * @property {number | undefined} [timeoutMs] The limit of the call with all its attempts.
 */

/**
 * With `idempotencyKey`, a command is applied once even if another process sends it again.
 * @typedef {CallOptions & {idempotencyKey?: string | undefined}} CommandOptions
 */

/**
 * A local query waits until its node has applied `minIndex`, such as the client's `lastIndex`.
 * @typedef {CallOptions & {consistency?: "linearizable" | "lease" | "local" | undefined,
 *   minIndex?: bigint | undefined}} QueryOptions
 */

/** How long `close` tries to end the session and the leases, which otherwise expire. */
const CLOSE_TIMEOUT_MS = 2000;
const DAY_MS = 86_400_000;
const CLIENT_OPTIONS = [
  "addresses",
  "machine",
  "token",
  "user",
  "password",
  "timeoutMs",
  "attemptTimeoutMs",
  "sessionTtlMs",
  "fetch",
];
/** Commands and queries may share their options: a command is always linearizable, and a query is safe to repeat. */
const CALL_OPTIONS = ["signal", "timeoutMs", "idempotencyKey", "consistency", "minIndex"];

/**
 * The types. In a client, every variant and enum also has the case `$unknown`, for a newer machine's cases.
 * @type {Omit<typeof types, "variant" | "enum"> & {
 *   variant<F extends Fields>(name: string, cases: F, description?: string):
 *     Type<VariantOf<F> | {tag: "$unknown", name: string}, CaseOf<F>>,
 *   enum<const N extends string>(name: string, cases: Names<N>, description?: string): Type<N | "$unknown">,
 * }}
 */
export const t = types;

/**
 * Converts a refusal to the function's typed error, if it is one.
 * @param {unknown} error
 * @param {AnyType | undefined} type
 * @param {import("./json.js").Json} [json] The problem, if it has been parsed.
 */
function typedError(error, type, json) {
  if (!type || !(error instanceof Problem) || error.reason !== "REFUSED") return error;
  if (Number(error.details["code"]) !== TYPED_ERROR) return error;
  try {
    const problem = json ?? parse(error.text, 1);
    const data = type.read((isJsonObject(problem) ? problem["error"] : null) ?? null, "answer");
    return new Refusal(type.wit(), data, error.message, {
      status: Number(error.status),
      details: error.details,
    });
  } catch (cause) {
    if (!(cause instanceof CodecError)) throw cause;
    const message = `${error.message}, which is no ${type.wit()} (${cause.message}); generate the client again`;
    return new Problem("REFUSED", message, false, { status: error.status, details: error.details, cause });
  }
}

/**
 * Refuses a misspelt or misplaced option. Any other may be part of a program's configuration, and gets a warning.
 * @param {ClientOptions} options
 */
function checkClientOptions(options) {
  const plain = (/** @type {string} */ name) => name.toLowerCase().replace(/[-_]|ms$/g, "");
  const known = [...CLIENT_OPTIONS, ...CALL_OPTIONS].map(plain);
  for (const name of unknownOptions(options, CLIENT_OPTIONS)) {
    const message = `a client has no option \`${name}\`; the options are ${CLIENT_OPTIONS.join(", ")}`;
    if (known.includes(plain(name).replace(/name$/, ""))) throw new TypeError(message);
    console.warn(`statehouse: ${message}`);
  }
}

/**
 * Returns a call's options. A function without parameters may get `{}` before them, like any other.
 * @template {object} O
 * @param {Signature<any, any>} signature
 * @param {O} options
 * @param {unknown} extra
 * @returns {O}
 */
function optionsOf({ name, parameters }, options, extra) {
  if (extra === undefined) return options;
  const isEmpty = typeof options === "object" && Object.keys(options ?? {}).length === 0;
  if (parameters.length === 0 && isEmpty) return /** @type {O} */ (extra);
  throw surplus(
    `${name}(${parameters.length === 0 ? "" : "args, "}options)`,
    extra,
    "put all options into one object",
  );
}

/**
 * @param {string} name
 * @param {unknown} body
 * @param {unknown} options
 */
function checkCall(name, body, options) {
  checkOptions(name, options, CALL_OPTIONS);
  // `fetch` would send `[object Object]`.
  if (body?.constructor === Object)
    throw new TypeError(`${name}: expected a Uint8Array, found ${show(body)}`);
}

/**
 * Calls one machine. It tries all nodes until a call's time is over, and applies each command exactly once.
 * A generated client also has the members with `$` under plain names, which a machine's functions may take.
 * @template [E=undefined]
 */
export class Client {
  #connection;
  #batches;
  #sessions;
  #subscriptions;
  #path;
  #event;
  #lastIndex = 0n;
  /** Counts the answers whose index was below one that the client had seen before their call. */
  #lowAnswers = 0;
  /** @type {Set<Lease>} */
  #leases = new Set();
  /** @type {Promise<unknown> | undefined} */
  #closing;

  /**
   * Connects at the first call.
   * @param {ClientOptions} options
   * @param {Type<E, any>} [event] The type of the machine's events.
   */
  constructor(options, event) {
    const { machine, sessionTtlMs = 60_000 } = options;
    if (typeof machine !== "string" || !/^[a-z0-9][a-z0-9._-]*(@[a-z0-9-]+)?$/.test(machine)) {
      throw new TypeError(`machine: ${show(machine)} is not a name of a-z, 0-9, "-", "_" and "."`);
    }
    this.#connection = new Connection(options);
    checkClientOptions(options);
    this.#path = `/v1/machines/${machine}`;
    this.#batches = new Batches(this.#path);
    checkMs(sessionTtlMs, "sessionTtlMs");
    const connection = this.#connection;
    const newSessions = () => new Sessions(connection, this.#path, sessionTtlMs, connection.tokens.user);
    this.#sessions = newSessions();
    // The former user's session expires, since their last commands may still be under way.
    this.$onUserChange(() => (this.#sessions = newSessions()));
    this.#subscriptions = new Subscriptions(connection, this.#path, () => this.#lastIndex);
    this.#event = event;
  }

  /** The highest log index of any answer in the machine's present history. */
  get lastIndex() {
    return this.#lastIndex;
  }

  /**
   * @template {Fields} F
   * @template R
   * @param {Signature<F, R>} signature
   * @param {RecordOf<F>} args
   * @param {CommandOptions} [options]
   * @param {never} [extra]
   * @returns {Promise<R>}
   */
  async sendCommand(signature, args, options = {}, extra = undefined) {
    const body = signature.args.encode(args, signature.name);
    return decodeAnswer(
      signature,
      await this.#command(signature.name, body, optionsOf(signature, options, extra), signature.throws),
      "unknown",
    );
  }

  /**
   * @template {Fields} F
   * @template R
   * @param {Signature<F, R>} signature
   * @param {RecordOf<F>} args
   * @param {QueryOptions} [options]
   * @param {never} [extra]
   * @returns {Promise<R>}
   */
  async sendQuery(signature, args, options = {}, extra = undefined) {
    const body = signature.args.encode(args, signature.name);
    return decodeAnswer(
      signature,
      await this.#query(signature.name, body, optionsOf(signature, options, extra), signature.throws),
      "no",
    );
  }

  /**
   * Sends a command to any machine, also one without types.
   * @param {Uint8Array} command
   * @param {CommandOptions} [options]
   */
  applyBytes(command, options = {}) {
    return this.#command("-/apply", command, options);
  }

  /**
   * Sends a query to any machine, also one without types.
   * @param {Uint8Array} query
   * @param {QueryOptions} [options]
   */
  queryBytes(query, options = {}) {
    return this.#query("-/query", query, options);
  }

  /**
   * @template {Fields} F
   * @template R
   * @param {Signature<F, R>} signature
   * @param {RecordOf<F>} args
   * @param {LiveOptions} [options]
   * @param {never} [extra]
   * @returns {LiveQuery<R>}
   */
  $live(signature, args, options = {}, extra = undefined) {
    const { name } = signature;
    const call = `"function":"${name}","arguments":${signature.args.encode(args, name)}`;
    const own = optionsOf(signature, options, extra);
    checkOptions(name, own, ["refreshMs", "signal"]);
    const { refreshMs, signal } = own;
    if (
      refreshMs !== undefined &&
      !(Number.isInteger(refreshMs) && refreshMs >= 100 && refreshMs <= DAY_MS)
    ) {
      throw new TypeError(`refreshMs: expected 100 to ${DAY_MS}, found ${show(refreshMs)}`);
    }
    const key = refreshMs === undefined ? call : `${call},"refresh-ms":${refreshMs}`;
    return new LiveQuery(this.#subscriptions, key, (answer) => decodeLive(signature, answer), signal);
  }

  /**
   * Waits until the live queries show the effects of all commands that have returned.
   * @param {CallOptions} [options]
   */
  async $caughtUp(options = {}) {
    checkOptions("caughtUp", options, ["signal", "timeoutMs"]);
    await this.#connection.call(options, ({ signal }) => this.#subscriptions.catchUp(signal));
  }

  /**
   * Replaces the token. With another user, other claims or a function, live queries forget their answers at once.
   * @param {Token} token
   */
  $setToken(token) {
    this.#connection.setToken(token);
  }

  /** Asks the token function now, so that live queries follow its token. Only calls report its failure. */
  $checkToken() {
    this.#subscriptions.checkUser()?.catch(() => undefined);
  }

  /**
   * Calls a listener whenever the user changes, until the returned function is called.
   * @param {() => void} listener
   * @returns {() => void}
   */
  $onUserChange(listener) {
    const { tokens } = this.#connection;
    /** @param {string} change */
    const filtered = (change) => change === "user" && listener();
    tokens.listeners.add(filtered);
    return () => void tokens.listeners.delete(filtered);
  }

  /**
   * Starts a watch: `for await (const { event } of await client.watch())`. It resumes at any node, without
   * gaps or duplicates, until the loop ends, the signal aborts or the client is closed.
   * @param {WatchOptions} [options]
   * @returns {Promise<AsyncGenerator<Watched<E>, void, undefined>>}
   */
  watch(options = {}) {
    return watch(this.#connection, this.#path, this.#event, options);
  }

  /**
   * Grants a lease, and renews it in the background.
   * @param {number} ttlMs
   * @param {CallOptions} [options]
   */
  async grantLease(ttlMs, options = {}) {
    checkOptions("grantLease", options, ["signal", "timeoutMs"]);
    const connection = this.#connection;
    /** @type {Request} */
    const request = {
      method: "POST",
      path: `${this.#path}/-/leases`,
      body: `{"ttl-ms":"${checkMs(ttlMs, "ttlMs")}"}`,
      fields: { id: DIGITS },
    };
    // After a lost answer there may be a second lease, which expires by itself.
    return await connection.call(options, (attempts) =>
      connection.retry(attempts, async () => {
        const sentAt = performance.now();
        const { id } = jsonOf((await connection.send(attempts, request, true)).bytes);
        attempts.signal.throwIfAborted();
        const lease = new Lease(connection, this.#path, {
          id: BigInt(id),
          ttlMs,
          sentAt,
          user: attempts.user,
        });
        this.#leases.add(lease);
        lease.signal.addEventListener("abort", () => this.#leases.delete(lease));
        return lease;
      }),
    );
  }

  /**
   * Cancels calls, watches and live queries, and ends the session and the leases. They expire if no node answers.
   * @param {unknown} [extra]
   */
  async close(extra) {
    const remedy = "close_" in this ? "the machine's function `close` is called with `close_`" : undefined;
    // A signal's name or an event, from a listener, is no argument for the machine.
    if (remedy && extra?.constructor === Object) throw surplus("close()", extra, remedy);
    this.#connection.close(remedy);
    const options = { timeoutMs: CLOSE_TIMEOUT_MS };
    const request = this.#sessions.closeRequest();
    this.#closing ??= Promise.allSettled([
      request && remove(this.#connection, request, options, this.#sessions.user),
      ...Array.from(this.#leases, (lease) => lease.revoke(options)),
    ]);
    await this.#closing;
  }

  /**
   * @param {string} name
   * @param {string | Uint8Array} body
   * @param {CommandOptions} options
   * @param {AnyType} [throws]
   */
  async #command(name, body, options, throws) {
    checkCall(name, body, options);
    const connection = this.#connection;
    const key = options.idempotencyKey;
    if (key !== undefined && !(typeof key === "string" && /^[!-~]([ -~]{0,253}[!-~])?$/.test(key))) {
      throw new TypeError(`idempotencyKey: ${show(key)} is not 1 to 255 printable ASCII characters`);
    }
    /** @type {Request} */
    const request = { method: "POST", path: `${this.#path}/${name}`, body, batches: this.#batches };
    return await this.#call(options, throws, key === undefined, (attempts) => {
      attempts.checkUser();
      attempts.keepsClaims = true;
      if (key === undefined) return this.#sessions.send(attempts, request);
      return sendWithKey(connection, attempts, request, key);
    });
  }

  /**
   * @param {string} name
   * @param {string | Uint8Array} body
   * @param {QueryOptions} options
   * @param {AnyType} [throws]
   */
  async #query(name, body, options, throws) {
    checkCall(name, body, options);
    const connection = this.#connection;
    const query = new URLSearchParams();
    if (options.consistency !== undefined) query.set("_consistency", options.consistency);
    if (options.minIndex !== undefined) query.set("_min_index", String(options.minIndex));
    const path = `${this.#path}/${name}?${query}`.replace(/\?$/, "");
    /** @type {Request} */
    const request = { method: "POST", path, body, batches: this.#batches };
    const isCurrent = (options.consistency ?? "linearizable") === "linearizable" && !options.minIndex;
    return await this.#call(options, throws, isCurrent, (attempts) =>
      connection
        .retry(attempts, () => connection.send(attempts, request))
        .finally(() => attempts.checkUser()),
    );
  }

  /**
   * @param {CallOptions} options
   * @param {AnyType | undefined} throws
   * @param {boolean} isCurrent Whether the answer cannot be older than the call, as a repeated key's can.
   * @param {(attempts: import("./connection.js").Attempts) => Promise<Answer>} send
   */
  async #call(options, throws, isCurrent, send) {
    const [seen, lowAnswers] = [this.#lastIndex, this.#lowAnswers];
    const answer = await this.#connection.call(options, (attempts) =>
      send(attempts).catch((error) => Promise.reject(typedError(error, throws))),
    );
    const index = BigInt(answer.index ?? 0);
    if (index > 0n && index < seen) {
      // The machine was replaced or restored. A concurrent answer may have a higher index of the new history.
      if (isCurrent && lowAnswers === this.#lowAnswers) this.#lastIndex = index;
      this.#lowAnswers++;
    }
    if (index > this.#lastIndex) this.#lastIndex = index;
    return answer.bytes;
  }
}

/**
 * @template R
 * @param {Signature<any, R>} signature
 * @param {Uint8Array} bytes
 * @param {"no" | "unknown"} applied
 * @returns {R}
 */
function decodeAnswer({ name, returns }, bytes, applied) {
  try {
    return returns.decode(fromUtf8(bytes), "answer", `${name}: answer`);
  } catch (cause) {
    throw badAnswer(cause, applied);
  }
}

/**
 * Returns the value of a live query, or throws as a single call does.
 * @template R
 * @param {Signature<any, R>} signature
 * @param {import("./channel.js").WireAnswer} answer
 */
function decodeLive({ name, returns, throws }, { status, body = null, unpacked }) {
  if (status !== 200) {
    const error = typedError(problemOf(JSON.stringify(body), status), throws, body);
    throw error instanceof Problem ? publicError(error, false) : error;
  }
  try {
    return returns.read(unpacked ? parse(fromUtf8(unpacked)) : body, "answer");
  } catch (cause) {
    throw badAnswer(within(`${name}: answer`, cause), "no");
  }
}

/**
 * @param {unknown} cause
 * @param {"no" | "unknown"} applied
 */
function badAnswer(cause, applied) {
  if (!(cause instanceof CodecError)) return cause;
  return new StatehouseError("BAD_RESPONSE", `${cause.message}; generate the client again`, {
    applied,
    cause,
  });
}
