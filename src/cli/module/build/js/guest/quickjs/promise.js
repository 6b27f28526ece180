// Promises whose jobs run before a call returns to the host.
//
// componentize-qjs does not run the engine's own jobs in a call. So this class replaces `Promise`, and the
// bundler rewrites `async` functions to use it. It has only the constructor, `resolve` and `then`: the engine's
// other methods, such as `all` and `finally`, work on any class that has those.

// biome-ignore-all lint/complexity/noThisInStatic: a subclass of Promise returns its own instances

import { Unsupported, cleanup } from "../stage.js";

/** @typedef {(value: any) => void} Settle */

/** @type {(() => void)[]} */
let jobs = [];
/**
 * The reasons of rejected promises that have no handler.
 * @type {Map<QueuedPromise, unknown>}
 */
const unhandled = new Map();

/** @param {() => void} job */
export function queueMicrotask(job) {
  if (typeof job !== "function") throw new TypeError("queueMicrotask takes a function");
  cleanup.isDue = true;
  jobs.push(job);
}

function runJobs() {
  while (jobs.length > 0) {
    const due = jobs;
    jobs = [];
    for (const job of due) {
      try {
        job();
      } catch (error) {
        QueuedPromise.reject(error);
      }
    }
  }
}

/**
 * Runs all jobs, and returns the value of a call's outcome. Throws its reason if it is a rejected promise, or
 * else that of a rejection without a handler, as Node.js does.
 * @param {any} outcome
 */
export function settle(outcome) {
  if (!cleanup.isDue && typeof outcome?.then !== "function") return outcome;
  /** @type {{value?: any, isRejected?: boolean} | undefined} */
  let result;
  QueuedPromise.resolve(outcome).then(
    (value) => {
      result = { value };
    },
    (value) => {
      result = { value, isRejected: true };
    },
  );
  runJobs();
  const reasons = [...unhandled.values()];
  unhandled.clear();
  if (result?.isRejected) throw result.value;
  if (reasons.length > 0) throw reasons[0];
  if (result) return result.value;
  throw new Unsupported("the answer is a promise that never settles: a machine cannot wait for later inputs");
}

export class QueuedPromise {
  /** @type {"pending" | "fulfilled" | "rejected"} */
  #state = "pending";
  /** @type {unknown} */
  #value;
  /** @type {(() => void)[]} */
  #reactions = [];

  /** @param {(resolve: Settle, reject: Settle) => void} executor */
  constructor(executor) {
    if (typeof executor !== "function") throw new TypeError("Promise takes a function");
    this.#execute(executor);
  }

  /** @param {unknown} value */
  static resolve(value) {
    const isOwn = value instanceof QueuedPromise && value.constructor === this;
    return isOwn ? value : new this((resolve) => resolve(value));
  }

  /** @param {unknown} reason */
  static reject(reason) {
    return new this((_, reject) => reject(reason));
  }

  /**
   * @param {(value: any) => unknown} [onFulfilled]
   * @param {(reason: any) => unknown} [onRejected]
   * @returns {QueuedPromise}
   */
  // biome-ignore lint/suspicious/noThenProperty: this is a promise
  then(onFulfilled, onRejected) {
    const Class = /** @type {any} */ (this.constructor)[Symbol.species] ?? QueuedPromise;
    unhandled.delete(this);
    return new Class((/** @type {Settle} */ resolve, /** @type {Settle} */ reject) => {
      const react = () => {
        const isFulfilled = this.#state === "fulfilled";
        const handler = isFulfilled ? onFulfilled : onRejected;
        try {
          if (typeof handler === "function") resolve(handler(this.#value));
          else (isFulfilled ? resolve : reject)(this.#value);
        } catch (error) {
          reject(error);
        }
      };
      if (this.#state === "pending") this.#reactions.push(react);
      else queueMicrotask(react);
    });
  }

  /**
   * Calls a function with `resolve` and `reject`, of which only the first call counts.
   * @param {(resolve: Settle, reject: Settle) => void} executor
   */
  #execute(executor) {
    let isDecided = false;
    /** @type {(decide: Settle) => Settle} */
    const once = (decide) => (value) => {
      if (isDecided) return;
      isDecided = true;
      decide(value);
    };
    const reject = once((reason) => this.#finish("rejected", reason));
    try {
      executor(
        once((value) => this.#resolve(value)),
        reject,
      );
    } catch (error) {
      reject(error);
    }
  }

  /** @param {any} value */
  #resolve(value) {
    try {
      if (value === this) throw new TypeError("a promise was resolved with itself");
      const then = Object(value) === value ? value.then : undefined;
      if (typeof then !== "function") this.#finish("fulfilled", value);
      else queueMicrotask(() => this.#execute((resolve, reject) => then.call(value, resolve, reject)));
    } catch (error) {
      this.#finish("rejected", error);
    }
  }

  /**
   * @param {"fulfilled" | "rejected"} state
   * @param {unknown} value
   */
  #finish(state, value) {
    this.#state = state;
    this.#value = value;
    if (state === "rejected" && this.#reactions.length === 0) {
      unhandled.set(this, value);
      cleanup.isDue = true;
    }
    for (const react of this.#reactions.splice(0)) queueMicrotask(react);
  }
}

Object.setPrototypeOf(QueuedPromise, Promise);
Object.setPrototypeOf(QueuedPromise.prototype, Promise.prototype);
Object.defineProperty(QueuedPromise, "name", { value: "Promise" });
