// Live queries: equal ones share a subscription, and all subscriptions of a client share a stream.

import { Scope } from "./abort.js";
import { applyPatch } from "./encodings.js";
import { StatehouseError } from "./errors.js";
import { toUtf8 } from "./json.js";
import { keepUnchanged } from "./sharing.js";
import { Stream } from "./stream.js";

/** @import { WireAnswer } from "./channel.js" */
/** @import { Connection } from "./connection.js" */

/**
 * A live query's value, or the error that a single call would throw.
 * @template R
 * @typedef {{value: R, error: undefined} | {value: undefined, error: StatehouseError}} LiveAnswer
 */

/**
 * `isLoading` holds until the user's first answer, and `isStale` while the client has lost its stream.
 * @template R
 * @typedef {Readonly<{isStale: boolean} & (
 *   (LiveAnswer<R> & {isLoading: false}) | {value: undefined, error: undefined, isLoading: true})>} LiveState
 */

/**
 * @typedef {object} LiveOptions
 * @property {number | undefined} [refreshMs] Also runs the query at this interval, from 100 ms to a day.
 * @property {AbortSignal | undefined} [signal] Ends loops and listeners.
 */

/** These errors follow from the machine's state, so they do not end a loop. */
const REFUSALS = ["REFUSED", "INDEX_NOT_READY"];

/** @type {LiveState<never>} */
export const LOADING = Object.freeze({ value: undefined, error: undefined, isLoading: true, isStale: false });

/** One call of a stream, with its latest answer. */
export class Subscription {
  /** @type {LiveState<any>} */
  state = LOADING;
  /** @type {Set<() => void>} */
  listeners = new Set();
  /** @type {Stream | undefined} */
  stream;
  /** @type {string | undefined} */
  #hash;
  /**
   * The exact bytes of a large answer, which the next patch refers to.
   * @type {Uint8Array | undefined}
   */
  #base;
  #key;
  #decode;

  /**
   * @param {string} id
   * @param {string} key
   * @param {(answer: WireAnswer) => unknown} decode
   */
  constructor(id, key, decode) {
    this.id = id;
    this.bytes = toUtf8(key).length;
    this.#key = key;
    this.#decode = decode;
  }

  /** The call's JSON in a request. */
  call() {
    return `{${this.#key},${JSON.stringify({ id: this.id, hash: this.#hash || undefined }).slice(1)}`;
  }

  /**
   * Replaces a patch with the whole answer. If it does not fit, returns false, and the next request has no hash.
   * @param {WireAnswer} answer
   */
  expand(answer) {
    if (answer.base === undefined || !answer.unpacked) return true;
    const whole = answer.base === this.#hash && this.#base && applyPatch(this.#base, answer.unpacked);
    if (whole) answer.unpacked = whole;
    else this.#hash &&= "";
    return Boolean(whole);
  }

  /** @param {WireAnswer | undefined} answer A message leaves out an answer that has not changed. */
  accept(answer) {
    if (!answer || answer.hash === this.#hash) return this.setStale(false);
    try {
      const value = keepUnchanged(this.state.value, this.#decode(answer));
      this.state = { value, error: undefined, isLoading: false, isStale: false };
    } catch (error) {
      if (!(error instanceof StatehouseError)) throw error;
      this.state = { value: undefined, error, isLoading: false, isStale: false };
    }
    [this.#hash, this.#base] = [answer.hash, answer.unpacked];
  }

  /** @param {StatehouseError} error */
  fail(error) {
    this.#hash = undefined;
    if (this.state.error?.message === error.message) return;
    this.state = { value: undefined, error, isLoading: false, isStale: false };
  }

  /** @param {boolean} isStale */
  setStale(isStale) {
    if (this.#hash !== undefined && this.state.isStale !== isStale) this.state = { ...this.state, isStale };
  }

  /** @param {Stream} [stream] The stream that goes on with this call, if any. */
  forget(stream) {
    [this.state, this.#hash, this.#base, this.stream] = [LOADING, undefined, undefined, stream];
  }

  notify() {
    for (const listener of [...this.listeners]) listener();
  }
}

/** The subscriptions of a client. */
export class Subscriptions {
  /** Counts the changes of the user or of their claims. No answer may be kept across one. */
  generation = 0;
  /** @type {Map<string, Subscription>} */
  #byKey = new Map();
  /** @type {Set<Stream>} */
  #streams = new Set();
  #connection;
  #path;
  #lastIndex;
  #lastId = 0;
  #isScheduled = false;
  /** @type {Promise<unknown> | undefined} */
  #userCheck;

  /**
   * @param {Connection} connection
   * @param {string} path The machine's path.
   * @param {() => bigint} lastIndex Returns the index of the client's last command, or a later one.
   */
  constructor(connection, path, lastIndex) {
    this.#lastIndex = lastIndex;
    this.#connection = connection;
    this.#path = path;
    this.closed = connection.closed;
    connection.tokens.listeners.add((change) => {
      if (change === "token") {
        for (const stream of this.#streams) stream.reconnect();
        return;
      }
      this.generation++;
      // A former user's streams have ended.
      if (change === "user") this.#streams.clear();
      for (const stream of this.#streams) stream.restart();
      for (const each of this.#byKey.values()) each.forget(change === "user" ? undefined : each.stream);
      for (const subscription of this.#byKey.values()) subscription.notify();
      this.#schedule();
    });
  }

  /**
   * Calls a listener whenever `generation` may have changed, until the returned function is called.
   * @param {() => void} listener
   * @returns {() => void}
   */
  onGeneration(listener) {
    const { listeners } = this.#connection.tokens;
    listeners.add(listener);
    return () => void listeners.delete(listener);
  }

  /** Asks the token function if the open streams may be a former user's, once for the listeners of a render. */
  checkUser() {
    const { tokens } = this.#connection;
    if (!tokens.hasFunction || this.#streams.size === 0) return undefined;
    this.#userCheck ??= Promise.resolve().then(() => {
      this.#userCheck = undefined;
      return tokens.ask();
    });
    return this.#userCheck;
  }

  /** @param {string} key */
  stateOf(key) {
    return this.#byKey.get(key)?.state ?? LOADING;
  }

  /**
   * Returns a function that removes the listener again.
   * @param {string} key
   * @param {(answer: WireAnswer) => unknown} decode
   * @param {() => void} listener
   */
  add(key, decode, listener) {
    if (this.closed.aborted) throw new StatehouseError("CANCELLED", this.closed.reason.message);
    const subscription = this.#byKey.get(key) ?? new Subscription(String(++this.#lastId), key, decode);
    this.#byKey.set(key, subscription);
    subscription.listeners.add(listener);
    this.#schedule();
    return () => {
      subscription.listeners.delete(listener);
      this.#schedule();
    };
  }

  /**
   * Waits until all answers include the commands that have returned.
   * @param {import("./abort.js").Signal} signal
   */
  async catchUp(signal) {
    const index = this.#lastIndex();
    // An answer may start further queries, as when a page splits.
    for (let known = new Set(); [...this.#byKey.keys()].some((key) => !known.has(key)); ) {
      this.#distribute();
      known = new Set(this.#byKey.keys());
      await Promise.all(Array.from(this.#streams, (stream) => stream.reach(index, signal)));
    }
  }

  /** The changes of one render make one request, and a listener that leaves and returns makes none. */
  #schedule() {
    if (!this.#isScheduled) queueMicrotask(() => this.#distribute());
    this.#isScheduled = true;
  }

  #distribute() {
    this.#isScheduled = false;
    /** @type {Set<Stream>} */
    const changed = new Set();
    for (const [key, { id, listeners, stream }] of this.#byKey) {
      if (listeners.size > 0) continue;
      this.#byKey.delete(key);
      if (stream?.subscriptions.delete(id)) changed.add(stream);
    }
    for (const subscription of this.#byKey.values()) {
      if (subscription.stream) continue;
      const free = [...this.#streams].find((stream) => stream.hasRoomFor(subscription));
      const stream = free ?? new Stream(this.#connection, this.#path, () => this.#schedule());
      subscription.stream = stream;
      stream.subscriptions.set(subscription.id, subscription);
      this.#streams.add(stream);
      changed.add(stream);
    }
    for (const stream of changed) {
      if (stream.subscriptions.size > 0) stream.update();
      else if (this.#streams.delete(stream)) stream.close();
    }
  }
}

/**
 * A query with its arguments. It costs nothing until a loop, a listener or a React component follows it.
 * @template R
 */
export class LiveQuery {
  #decode;

  /**
   * @param {Subscriptions} source
   * @param {string} key
   * @param {(answer: WireAnswer) => R} decode
   * @param {AbortSignal | undefined} signal
   */
  constructor(source, key, decode, signal) {
    /** Two live queries are equal if their `source`, `key` and `signal` are. */
    this.source = source;
    this.key = key;
    this.#decode = decode;
    this.signal = signal;
  }

  /**
   * The latest state, while anything follows this query.
   * @returns {LiveState<R>}
   */
  get state() {
    return this.source.stateOf(this.key);
  }

  /**
   * Calls a listener with the present state and with each later one, until the returned function is called.
   * @param {(state: LiveState<R>) => void} listener
   * @returns {() => void}
   */
  subscribe(listener) {
    /** @type {LiveState<R> | undefined} */
    let seen;
    /** @param {LiveState<R>} state */
    const show = (state) => {
      if (scope.aborted || seen === state) return;
      seen = state;
      try {
        listener(seen);
      } catch (error) {
        // As with an event listener, the error is reported as uncaught, and other listeners go on.
        queueMicrotask(() => {
          throw error;
        });
      }
    };
    const notify = this.#afterUserCheck(show);
    const remove = this.source.add(this.key, this.#decode, notify);
    const scope = new Scope(this.signal, this.source.closed);
    const end = () => {
      scope.abort();
      remove();
    };
    scope.listeners.add(end);
    if (scope.aborted) end();
    notify();
    return end;
  }

  /**
   * Returns a function that shows the present state, but none before the token function has named the user.
   * @param {(state: LiveState<R>) => void} show
   */
  #afterUserCheck(show) {
    /** @type {"new" | "asking" | "failed" | "known"} */
    let stage = "new";
    const pass = () => {
      stage = "known";
      show(this.state);
    };
    return () => {
      if (stage === "asking") return;
      const check = stage === "known" ? undefined : this.source.checkUser();
      if (!check) return pass();
      const isNew = stage === "new";
      stage = "asking";
      check.then(pass, (error) => {
        stage = "failed";
        if (isNew) show({ value: undefined, error, isLoading: false, isStale: false });
      });
      if (isNew) show(LOADING);
    };
  }

  /**
   * Yields the latest answer whenever it has changed. A refusal is an answer, and any other error is thrown.
   * @returns {AsyncGenerator<LiveAnswer<R>, void, undefined>}
   */
  async *[Symbol.asyncIterator]() {
    let wake = () => {};
    let shown = /** @type {LiveState<R>} */ (LOADING);
    const unsubscribe = this.subscribe((state) => {
      shown = state;
      wake();
    });
    const scope = new Scope(this.signal, this.source.closed);
    scope.listeners.add(() => wake());
    /** @type {LiveState<R>} */
    let last = LOADING;
    try {
      // The answer that an equal query has may be older than the client's last command.
      if (!this.state.isLoading) await this.source.catchUp(scope).catch(() => undefined);
      while (!scope.aborted) {
        const state = shown;
        const isSame = !last.isLoading && Object.is(last.value, state.value) && last.error === state.error;
        last = state;
        if (state.isLoading || isSame) await new Promise((resolve) => (wake = () => resolve(undefined)));
        else if (!state.error) yield { value: state.value, error: undefined };
        else if (REFUSALS.includes(state.error.reason)) yield { value: undefined, error: state.error };
        else throw state.error;
      }
    } finally {
      scope.release();
      unsubscribe();
    }
  }
}
