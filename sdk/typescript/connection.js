// Sends HTTP requests to the nodes of a cluster: failover, backoff, deadlines and logins.

import { Scope, Timeout, sleep, until } from "./abort.js";
import { isDirect, sendDirectly } from "./direct.js";
import { DuplicateError, IndexNotReadyError, StatehouseError } from "./errors.js";
import { concat, show } from "./json.js";
import { Tokens, changedClaim } from "./tokens.js";

/** @import { Token, User } from "./tokens.js" */

/**
 * @typedef {object} ConnectionOptions
 * @property {string | readonly string[]} addresses The nodes' HTTP addresses, as a list or with commas.
 * @property {Token} [token] A token, or a function that is asked for it before each call.
 * @property {string | undefined} [user] With `password`. The client logs in again when its token ends.
 * @property {string | undefined} [password]
 * @property {number | undefined} [timeoutMs] The limit of a call with all its attempts (30 seconds).
 * @property {number | undefined} [attemptTimeoutMs] How long an attempt waits for a silent node (6 seconds).
 * @property {Fetch | undefined} [fetch] Replaces the global `fetch`, as `tlsFetch` of `node.js` does.
 */

/**
 * @typedef {(url: string, init: {method: string, headers: Headers, body?: any, signal: AbortSignal,
 *   redirect: "manual"}) => Promise<Response>} Fetch
 */

/**
 * @typedef {object} Request
 * @property {"GET" | "POST" | "DELETE"} method
 * @property {string} path
 * @property {string | Uint8Array} [body] A string is JSON.
 * @property {Record<string, string>} [headers]
 * @property {number} [attemptTimeoutMs]
 * @property {Record<string, RegExp>} [fields] The members of a node's answer, for a login, a lease or a session.
 * @property {import("./batch.js").Batches} [batches] For a command or a query, which may travel in a batch.
 */

/** @typedef {{status: number, index?: string | null, bytes: Uint8Array}} Answer */

/**
 * One attempt at one node.
 * @typedef {object} Exchange
 * @property {Scope} scope
 * @property {string | undefined} token
 * @property {string | undefined} socketUrl The request's address as a WebSocket, in a browser.
 * @property {number} partBytes The size of the parts in which a socket is to receive long messages.
 * @property {(body?: string, signal?: AbortSignal) => Promise<Response>} open Starts a stream.
 * @property {(noteDoubt: () => void) => Promise<Answer>} read Makes a call.
 * @property {(error: unknown) => Problem} failed Chooses the node and the token of the next attempt.
 */

export const DIGITS = /^\d+$/;
/** A node writes to a stream at least every four seconds, so after this time it has missed two turns. */
export const SILENCE_MS = 9000;
const PART_BYTES = 16_384;
/** The slowest upload that an attempt waits for: 64 kbit/s. No client sees how much of a body has arrived. */
const UPLOAD_BYTES_PER_MS = 8;
const LOGIN = "/v1/login";
const DOUBT = "; the command may have been applied";
const PAUSE_MS_MIN = 25;
const PAUSE_MS_MAX = 1000;
/** The time that must remain after `retry-after`. An attempt that is cut short leaves its command in doubt. */
const LAST_ATTEMPT_MS = 500;
/** Logins in a row for one call, after a node has rejected the token. */
const LOGINS_MAX = 2;
/** Node's codes for a connection that was never established. Browsers do not tell. */
const NOT_SENT = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT)$|CERT|^UNABLE_TO_VERIFY/;
/** These errors are the stored outcome of a command, so they also settle its earlier attempts. */
const OUTCOMES = ["REFUSED", "DUPLICATE", "INDEX_NOT_READY", "GUEST_FAILED"];

/** Whether this is a page or its worker. */
export function isBrowser() {
  return "WebSocket" in globalThis && ("document" in globalThis || "importScripts" in globalThis);
}

/**
 * Aborts a scope when a browser's network changes, which it knows long before a connection times out.
 * @param {Scope} scope
 */
export function abortWithNetwork(scope) {
  if (scope.aborted) return;
  const abort = () => scope.abort(new Error("the network has changed"));
  for (const change of ["online", "offline"]) {
    globalThis.addEventListener?.(change, abort);
    scope.listeners.add(() => globalThis.removeEventListener?.(change, abort));
  }
}

/**
 * Returns the time that a body may take on a slow link, in whole seconds as milliseconds.
 * @param {string | Uint8Array} body
 */
export function uploadMs(body = "") {
  return 1000 * Math.floor(body.length / UPLOAD_BYTES_PER_MS / 1000) || 0;
}

/** A failed attempt. */
export class Problem extends StatehouseError {
  /**
   * @param {string} reason
   * @param {string} message
   * @param {boolean} mayRetry
   * @param {ConstructorParameters<typeof StatehouseError>[2]} [options]
   */
  constructor(reason, message, mayRetry, options) {
    super(reason, message, options);
    this.mayRetry = mayRetry;
    /** The response, from which a typed error is read exactly. */
    this.text = "";
    /** The pause after which a limit on the rate or an unfinished index may have passed; otherwise 0. */
    this.retryAfterMs = 1000 * Number(this.details["retry-after"]) || 0;
  }
}

/** A response that is not a node's own. A proxy may send any status after a node has applied the request. */
export class ForeignResponse extends Problem {
  /**
   * @param {string} text
   * @param {number} status
   */
  constructor(text, status) {
    const isPassing = status >= 500 || status === 408 || status === 429;
    const remedy =
      status === 413
        ? "the request is too large for a proxy: raise its limit, such as nginx's client_max_body_size"
        : "is this the HTTP address of a node, and does each proxy pass its headers on?";
    const message = `HTTP status ${status} with ${show(text)} is not a node's answer: ${remedy}`;
    super(isPassing ? "UNAVAILABLE" : "BAD_RESPONSE", message, isPassing, { status, applied: "unknown" });
  }
}

/** @param {string} text */
function parsed(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/**
 * Whether a successful response has the form of a node's answer to the request.
 * @param {Request} request
 * @param {Answer} answer
 */
function isOfNode({ method, fields }, { status, index, bytes }) {
  if (method === "DELETE") return status === 204;
  if (status !== 200) return false;
  if (!fields) return DIGITS.test(index ?? "");
  const json = parsed(new TextDecoder().decode(bytes));
  return Object.entries(fields).every(
    ([name, form]) => typeof json?.[name] === "string" && form.test(json[name]),
  );
}

/**
 * Reads a node's problem, or whatever a proxy sent instead.
 * @param {string} text
 * @param {number} status
 */
export function problemOf(text, status) {
  const details = parsed(text);
  const isProblem = typeof details?.reason === "string" && ["no", "unknown"].includes(details.applied);
  if (!isProblem) return new ForeignResponse(text, status);
  const { reason, detail } = details;
  // The node cannot know about earlier attempts, but this one it has not applied.
  const applied = details.applied === "no" || reason === "SESSION_EXPIRED" ? "no" : "unknown";
  // The window of a session advances when earlier commands end.
  const mayRetry = (details.retry === true && !("retry-after" in details)) || reason === "NUMBER_AHEAD";
  const options = {
    applied: /** @type {"no" | "unknown"} */ (applied),
    status: details.status ?? status,
    details,
  };
  return Object.assign(new Problem(reason, String(detail ?? reason), mayRetry, options), { text });
}

/**
 * Describes a failure of the network.
 * @param {any} error
 * @param {string} address
 */
export function networkProblem(error, address) {
  const root = error?.cause ?? error;
  const applied = NOT_SENT.test(root?.code ?? "") ? "no" : "unknown";
  return new Problem("UNAVAILABLE", `${address}: ${root?.message || root?.code}`, true, {
    applied,
    cause: error,
  });
}

/**
 * @param {unknown} ms
 * @param {string} name
 */
export function checkMs(ms, name) {
  if (typeof ms === "number" && ms >= 1 && (Number.isSafeInteger(ms) || ms === Infinity)) return ms;
  throw new TypeError(`${name}: expected whole milliseconds above 0, found ${show(ms)}`);
}

/** @param {string} address */
function baseUrl(address) {
  const text = address.includes("://") ? address : `http://${address}`;
  if (!/^https?:\/\/[^/?#@]+(\/[^?#]*)?$/.test(text) || !URL.canParse(text)) {
    throw new TypeError(`${show(address)} is not an address like http://localhost:7072`);
  }
  return text.replace(/\/+$/, "");
}

/**
 * @param {Request} request
 * @param {string | undefined} token
 */
function headersOf({ body, headers: own }, token) {
  // In Node 20, adding a property to a copy made with `...` is slow.
  /** @type {Record<string, string>} */
  const headers = Object.assign({}, own);
  if (token !== undefined) headers["Authorization"] = `Bearer ${token}`.trimEnd();
  if (body !== undefined)
    headers["Content-Type"] = typeof body === "string" ? "application/json" : "application/octet-stream";
  return headers;
}

/**
 * Whether a session has stored a refusal that will pass.
 * @param {Problem} problem
 */
export function needsNewNumber({ reason, retryAfterMs, details }) {
  return reason === "INDEX_NOT_READY" && retryAfterMs > 0 && details["retry"] !== true;
}

/**
 * Reads a body. Arriving bytes give the attempt more time.
 * @param {Response} response
 * @param {Scope} scope
 */
async function readBody(response, scope) {
  // Some implementations of `fetch` have no streams.
  const reader = response.body?.getReader?.();
  if (!reader) return new Uint8Array(await response.arrayBuffer());
  const chunks = [];
  for (let read = await reader.read(); !read.done; read = await reader.read()) {
    if (chunks.push(read.value) > 1) scope.renew();
  }
  return concat(chunks);
}

/** The attempts of one call, and what they have shown. */
export class Attempts {
  /** Whether an attempt may have been applied. Queries never set it. */
  isInDoubt = false;
  /** Whether all attempts need the claims of `token`, so that a command cannot reach another organization. */
  keepsClaims = false;
  failures = 0;
  logins = 0;
  /** @type {Problem | undefined} */
  last;

  /**
   * @param {import("./abort.js").Signal} signal
   * @param {User} user The user of all attempts.
   * @param {number} [timeoutMs] Their time. Without it, they do not wait for `retry-after`.
   */
  constructor(signal, user, timeoutMs = 0) {
    this.deadline = performance.now() + timeoutMs;
    this.signal = signal;
    this.user = user;
    /** The token at the moment of the call. */
    this.token = user.token;
  }

  /**
   * Waits as long as a node has asked, or throws its problem if too little time would remain.
   * @param {Problem} problem
   */
  async waitAfter(problem) {
    const pauseMs = problem.retryAfterMs * (1 + Math.random() / 4);
    if (performance.now() + pauseMs + LAST_ATTEMPT_MS > this.deadline) throw problem;
    this.last = problem;
    await sleep(pauseMs, this.signal);
  }

  checkUser() {
    if (this.user.ended.aborted) throw new Problem("USER_CHANGED", "the client's user has changed", false);
  }
}

/** The nodes of a cluster, and the credentials for them. */
export class Connection {
  #closing = new AbortController();
  /** Aborts when the client is closed. */
  closed = this.#closing.signal;
  #addresses;
  #current = 0;
  #fetch;
  #credentials;
  /** @type {Promise<string | undefined> | undefined} */
  #token;

  /** @param {ConnectionOptions} options */
  constructor({ addresses, token, user, password, timeoutMs = 30_000, attemptTimeoutMs = 6000, fetch }) {
    const list = typeof addresses === "string" ? addresses.split(",") : addresses;
    if (!list?.length)
      throw new TypeError('addresses: expected at least one, like ["http://localhost:7072"]');
    if ((user === undefined) !== (password === undefined) || (token !== undefined && user !== undefined)) {
      throw new TypeError("give either `token`, or `user` and `password`");
    }
    this.#addresses = list.map((address) => baseUrl(address.trim()));
    this.#fetch = fetch;
    this.#credentials = user === undefined ? undefined : JSON.stringify({ user, password });
    this.timeoutMs = checkMs(timeoutMs, "timeoutMs");
    this.attemptTimeoutMs = checkMs(attemptTimeoutMs, "attemptTimeoutMs");
    this.tokens = new Tokens(token, this.closed, timeoutMs);
  }

  /** @param {Token} token */
  setToken(token) {
    if (this.#credentials !== undefined) throw new TypeError("a client with a password takes no token");
    this.tokens.set(token);
  }

  /**
   * Asks the token function, if there is one, and returns the user and the token.
   * @param {Attempts} attempts
   */
  async askForToken({ signal }, refresh = false) {
    const asking = (refresh ? this.tokens.refresh() : this.tokens.ask()).catch(
      ({ reason, message, cause }) => {
        throw new Problem(reason, message, false, { cause });
      },
    );
    return await until(asking, signal);
  }

  /** @param {string} [hint] */
  close(hint) {
    this.#closing.abort(new Error(`the client is closed${hint ? `; ${hint}` : ""}`));
  }

  /**
   * Runs a call within its time, and converts its failure to the error that users see.
   * @template T
   * @param {{signal?: AbortSignal | undefined, timeoutMs?: number | undefined}} options
   * @param {(attempts: Attempts) => Promise<T>} run
   * @param {User} [owner] The user of a lease or session that the call ends. Such a call outlives `close`.
   */
  async call({ signal, timeoutMs = this.timeoutMs }, run, owner = undefined) {
    checkMs(timeoutMs, "timeoutMs");
    const scope = new Scope(signal, owner ? undefined : this.closed).limit(timeoutMs);
    const attempts = new Attempts(scope, owner ?? this.tokens.user, timeoutMs);
    try {
      scope.throwIfAborted();
      if (!owner && this.tokens.hasFunction) Object.assign(attempts, await this.askForToken(attempts));
      return await run(attempts);
    } catch (error) {
      throw finalError(error, attempts);
    } finally {
      scope.release();
    }
  }

  /**
   * Repeats an attempt until it succeeds, its failure is final, or the signal aborts.
   * @template T
   * @param {Attempts} attempts
   * @param {() => Promise<T>} attempt
   */
  async retry(attempts, attempt) {
    for (;;) {
      attempts.signal.throwIfAborted();
      try {
        return await attempt();
      } catch (error) {
        await this.backOff(attempts, error);
      }
    }
  }

  /**
   * Waits before the next attempt, or throws the error if there is to be none. Each node is tried once
   * before the first pause.
   * @param {Attempts} attempts
   * @param {unknown} error
   */
  async backOff(attempts, error) {
    if (error instanceof Problem && error.retryAfterMs > 0 && !needsNewNumber(error))
      return await attempts.waitAfter(error);
    if (!(error instanceof Problem && error.mayRetry)) throw error;
    if (error.reason === "UNAUTHENTICATED" && attempts.logins++ >= LOGINS_MAX) throw error;
    attempts.last = error;
    const rounds = ++attempts.failures / this.#addresses.length;
    if (!Number.isInteger(rounds)) return;
    const pause = Math.min(PAUSE_MS_MIN * 2 ** (rounds - 1), PAUSE_MS_MAX);
    await sleep(pause * (0.5 + Math.random() / 2), attempts.signal);
  }

  /**
   * Sends a request once.
   * @param {Attempts} attempts
   * @param {Request} request
   * @param {boolean} [isCommand]
   * @returns {Promise<Answer>}
   */
  async send(attempts, request, isCommand = false) {
    const exchange = await this.prepare(attempts, request);
    try {
      const answer = await exchange.read(() => {
        attempts.isInDoubt ||= isCommand;
      });
      if (isOfNode(request, answer)) return answer;
      throw problemOf(new TextDecoder().decode(answer.bytes), answer.status);
    } catch (error) {
      const problem = exchange.failed(error);
      if (isCommand && problem.applied === "unknown") attempts.isInDoubt = true;
      // A session stores this refusal, but an idempotency key does not: a delayed attempt may still succeed.
      const isOpen = problem.reason === "INDEX_NOT_READY" && "Idempotency-Key" in (request.headers ?? {});
      if (isCommand && !isOpen && OUTCOMES.includes(problem.reason)) attempts.isInDoubt = false;
      attempts.signal.throwIfAborted();
      throw problem;
    } finally {
      exchange.scope.release();
    }
  }

  /**
   * Logs in if necessary, and prepares one attempt at the current node.
   * @param {Attempts} attempts
   * @param {Request} request
   * @returns {Promise<Exchange>}
   */
  async prepare(attempts, request) {
    const { path, batches, attemptTimeoutMs = Infinity } = request;
    const { user } = attempts;
    if (path !== LOGIN && this.#credentials !== undefined) this.#token ??= this.#logIn();
    const login = path === LOGIN ? undefined : this.#token;
    if (user.isRefused && !user.ended.aborted) await this.askForToken(attempts, true);
    const claim = attempts.keepsClaims ? changedClaim(attempts.token, user.token) : undefined;
    const own = claim === undefined ? user.token : attempts.token;
    const token = await (login ? until(login, attempts.signal) : own);
    attempts.signal.throwIfAborted();
    // A former user may still end their leases and their session.
    if (request.method !== "DELETE") attempts.checkUser();
    const node = this.#current;
    const address = /** @type {string} */ (this.#addresses[node]);
    const scope = new Scope(attempts.signal).limit(Math.min(attemptTimeoutMs, this.attemptTimeoutMs));
    // Silence may be a frozen node or a slow upload. The first attempt leaves time for another node.
    const awaitsUpload = attempts.failures > 0 || this.#addresses.length === 1;
    /** @type {Exchange["open"]} */
    const open = async (body, signal = scope.signal) => {
      const response = await this.#transmit(address, token, body ? { ...request, body } : request, signal);
      if (!response.ok) throw problemOf(await response.text(), response.status);
      return response;
    };
    const sendAlone = async () => {
      if (awaitsUpload) scope.extend(uploadMs(request.body));
      if (!this.#fetch && isDirect(request))
        return await sendDirectly(address + path, request, headersOf(request, token), scope);
      const response = await open();
      const bytes = await readBody(response, scope);
      return { status: response.status, index: response.headers.get("Statehouse-Index"), bytes };
    };
    return {
      scope,
      partBytes: PART_BYTES,
      token,
      socketUrl: batches || this.#fetch || !isBrowser() ? undefined : address.replace("http", "ws") + path,
      open,
      read: (noteDoubt) =>
        batches
          ? batches.send(
              this.#route(address, token),
              { request, signal: scope, noteDoubt, awaitsUpload },
              sendAlone,
            )
          : sendAlone(),
      failed: (error) => {
        const cause = scope.aborted ? scope.reason : error;
        const problem = error instanceof Problem ? error : networkProblem(cause, address);
        const isCancelled = attempts.signal.aborted && !(cause instanceof Timeout);
        // Concurrent calls that fail at one node must not skip the next.
        if (
          (problem.mayRetry || problem instanceof ForeignResponse) &&
          !isCancelled &&
          this.#current === node
        ) {
          this.#current = (node + 1) % this.#addresses.length;
        }
        if (problem.reason === "UNAUTHENTICATED") {
          if (claim !== undefined) {
            const message = `the claim ${show(claim)} has changed since the command began, and its token has ended`;
            return new Problem("USER_CHANGED", message, false);
          }
          if (login && this.#token === login) this.#token = undefined;
          user.isRefused ||= this.tokens.hasFunction && token === user.token;
          problem.mayRetry = login !== undefined || user.isRefused || token !== user.token;
        }
        return problem;
      },
    };
  }

  /**
   * @param {string} address
   * @param {string | undefined} token
   * @param {Request} request
   * @param {AbortSignal} signal
   */
  #transmit(address, token, request, signal) {
    const { method, path, body } = request;
    const headers = new Headers(headersOf(request, token));
    /** @type {Fetch} */
    const send = this.#fetch ?? fetch;
    return send(address + path, { method, headers, body, signal, redirect: "manual" });
  }

  /**
   * @param {string} address
   * @param {string | undefined} token
   * @returns {import("./batch.js").Route}
   */
  #route(address, token) {
    return {
      key: `${address} ${token}`,
      post: async (request, read) => {
        // The attempts of a batch's calls began earlier, so they also end earlier.
        const scope = new Scope(this.closed).limit(this.attemptTimeoutMs + uploadMs(request.body));
        try {
          await read(await this.#transmit(address, token, request, scope.signal), scope);
          scope.release();
        } catch (error) {
          scope.abort();
          throw error;
        }
      },
    };
  }

  /**
   * Makes one attempt that several calls wait for, so that none of them can cancel it.
   * @param {Request} request
   * @param {User} [user]
   */
  async sendShared(request, user = this.tokens.user) {
    return jsonOf((await this.send(new Attempts(this.closed, user), request)).bytes);
  }

  /** @returns {Promise<string | undefined>} */
  async #logIn() {
    try {
      const body = String(this.#credentials);
      return (await this.sendShared({ method: "POST", path: LOGIN, body, fields: { token: /./ } })).token;
    } catch (error) {
      // The cluster has no users.
      if (error instanceof Problem && error.reason === "FAILED_PRECONDITION") return undefined;
      this.#token = undefined;
      throw error;
    }
  }
}

/** @param {Uint8Array} bytes The answer to a request with `fields`. */
export function jsonOf(bytes) {
  return JSON.parse(new TextDecoder().decode(bytes));
}

/**
 * Converts a problem to the error that users see.
 * @param {Problem} problem
 * @param {boolean} isInDoubt
 */
export function publicError({ reason, message, status, details, cause }, isInDoubt) {
  const options = /** @type {const} */ ({ applied: isInDoubt ? "unknown" : "no", status, details, cause });
  if (reason === "DUPLICATE") return new DuplicateError(message, options);
  if (reason === "INDEX_NOT_READY") return new IndexNotReadyError(message, options);
  return new StatehouseError(reason, isInDoubt ? message + DOUBT : message, options);
}

/**
 * Returns the error of a call. Its `applied` is about all attempts.
 * @param {unknown} error
 * @param {Attempts} attempts
 */
export function finalError(error, { isInDoubt, last, signal }) {
  const applied = isInDoubt ? "unknown" : "no";
  const doubt = isInDoubt ? DOUBT : "";
  if (error instanceof Problem) return publicError(error, isInDoubt);
  if (!signal.aborted || error !== signal.reason) return error;
  if (!(error instanceof Timeout)) {
    const why = error instanceof Error ? error.message : show(error);
    return new StatehouseError("CANCELLED", `the call was cancelled: ${why}${doubt}`, {
      applied,
      cause: error,
    });
  }
  const message = `${error.message}${last ? ` (${last.message})` : ""}${doubt}`;
  return new StatehouseError(isInDoubt ? "DEADLINE_EXCEEDED" : "UNAVAILABLE", message, {
    applied,
    cause: last,
  });
}
