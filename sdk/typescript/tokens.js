// A client's token, and the user that it names. Calls, sessions and answers belong to one user, so that a new
// token cannot pass them on to another.

import { Scope, until } from "./abort.js";
import { StatehouseError } from "./errors.js";

/**
 * Returns the present token, or nothing for an anonymous caller. `refresh` says that a node refused the last.
 * @typedef {(request: {refresh: boolean}) => string | null | undefined | PromiseLike<string | null | undefined>} TokenFunction
 */

/** @typedef {string | null | undefined | TokenFunction} Token */

/**
 * Returns a text that is equal for two tokens only if they name the same user. Verifying them is the node's job.
 * @param {string} token
 */
function userOf(token = "") {
  // A cluster's token is a signature and a protobuf message, whose first field is the name.
  const [, low, high, rest] = /^statehouse-\w{64}0a([0-7]\w|\w\w(\w\w))(\w+)$/.exec(token) ?? [];
  if (low && rest) {
    const length = (Number.parseInt(low.slice(0, 2), 16) & 127) + 128 * Number.parseInt(high ?? "0", 16);
    return rest.slice(0, 2 * length);
  }
  try {
    const { iss, sub } = JSON.parse(atob(String(token.split(".")[1]).replace(/-/g, "+").replace(/_/g, "/")));
    return typeof sub === "string" ? JSON.stringify([iss, sub]) : token;
  } catch {
    return token;
  }
}

/** @param {unknown} token */
function checkToken(token) {
  if (token === undefined || token === null) return undefined;
  if (typeof token === "string" && /^[ -~]*$/.test(token.trim())) return token.trim();
  // The value may hold a secret.
  const found = typeof token === "string" ? "other characters" : `a value of the type ${typeof token}`;
  throw new TypeError(`token: expected ASCII text or a function that returns it, found ${found}`);
}

/** The time for which a client acts as one user. */
export class User {
  /** Aborts when the client has another user. */
  ended = new Scope();
  /**
   * Unknown until a token function has answered.
   * @type {string | undefined}
   */
  id;
  /** @type {string | undefined} */
  token;
  /** Whether a node has refused the token. */
  isRefused = false;
  /** @type {Promise<User> | undefined} */
  refreshing;
}

/** Stands for any user whose time is over. */
const FORMER = new User();
FORMER.ended.abort();

/** Follows a client's token. */
export class Tokens {
  user = new User();
  /**
   * Called when the user has changed, or the program has set another token.
   * @type {Set<(isOtherUser: boolean) => void>}
   */
  listeners = new Set();
  /** @type {TokenFunction | undefined} */
  #function;
  /** The numbers of the function's last call, and of the latest one that has answered. */
  #asked = 0;
  #answered = 0;
  /**
   * A refused token that a refresh has replaced, for as long as the function still returns it from a cache.
   * @type {string | undefined}
   */
  #replaced;
  #closed;
  #timeoutMs;

  /**
   * @param {Token} token
   * @param {AbortSignal} closed
   * @param {number} timeoutMs The limit of one call of a token function.
   */
  constructor(token, closed, timeoutMs) {
    this.#closed = closed;
    this.#timeoutMs = timeoutMs;
    this.set(token);
  }

  get hasFunction() {
    return this.#function !== undefined;
  }

  /**
   * A function counts as another user, because its token is not known yet.
   * @param {Token} source
   */
  set(source) {
    const isFunction = typeof source === "function";
    const token = isFunction ? undefined : checkToken(source);
    const id = isFunction ? undefined : userOf(token);
    const isSameUser = !isFunction && !this.#function && id === this.user.id;
    if (isSameUser && token === this.user.token) return;
    // Earlier calls are outdated, also if this is the same function.
    this.#function = isFunction ? (request) => source(request) : undefined;
    this.#replaced = undefined;
    if (!isSameUser) return this.#change(id, token);
    this.user.token = token;
    this.#notify(false);
  }

  /** Asks the token function, and returns the user of its answer. That may be a former one, whose requests fail. */
  ask() {
    return this.#callFunction(false);
  }

  /** Asks for a token in place of a refused one, once for all requests that wait for it. */
  refresh() {
    const { user } = this;
    user.refreshing ??= this.#callFunction(true).finally(() => (user.refreshing = undefined));
    return user.refreshing;
  }

  /** @param {boolean} refresh */
  async #callFunction(refresh) {
    const [user, source] = [this.user, this.#function];
    if (!source) return user;
    const number = ++this.#asked;
    const token = await this.#tokenOf(source, refresh);
    if (source !== this.#function) return user;
    if (refresh) user.isRefused = false;
    if (!refresh && token !== undefined && token === this.#replaced) return user;
    const id = userOf(token);
    this.user.id ??= id;
    // A slow answer must not bring back a former user or token.
    if (refresh ? user !== this.user : number < this.#answered)
      return id === this.user.id ? this.user : FORMER;
    this.#answered = refresh ? this.#asked + 1 : number;
    if (!refresh) this.#replaced = undefined;
    else if (token !== user.token) this.#replaced ??= user.token;
    if (id !== this.user.id) this.#change(id, token);
    else if (token !== this.user.token) Object.assign(this.user, { token, isRefused: false });
    // A listener may have changed the user again.
    return id === this.user.id ? this.user : FORMER;
  }

  /**
   * @param {TokenFunction} source
   * @param {boolean} refresh
   */
  async #tokenOf(source, refresh) {
    const scope = new Scope(this.#closed).limit(this.#timeoutMs);
    try {
      return checkToken(await until(Promise.resolve(source({ refresh })), scope));
    } catch (cause) {
      const why = cause instanceof Error ? cause.message : String(cause);
      throw new StatehouseError("UNAUTHENTICATED", `the token function failed: ${why}`, { cause });
    } finally {
      scope.release();
    }
  }

  /**
   * @param {string | undefined} id
   * @param {string | undefined} token
   */
  #change(id, token) {
    const former = this.user;
    this.user = Object.assign(new User(), { id, token });
    former.ended.abort();
    this.#notify(true);
  }

  /** @param {boolean} isOtherUser */
  #notify(isOtherUser) {
    for (const listener of [...this.listeners]) listener(isOtherUser);
  }
}
