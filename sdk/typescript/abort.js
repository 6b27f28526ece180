// Deadlines and cancellation.

/** @type {WeakMap<AbortSignal, Set<() => void>>} */
const listeners = new WeakMap();

/**
 * Calls a function when a signal aborts, and returns a function that cancels this. Many calls may share a
 * signal, and Node warns of more than ten listeners, so all use one.
 * @param {AbortSignal} signal
 * @param {() => void} listener
 */
function onAbort(signal, listener) {
  if (signal.aborted) listener();
  const all = listeners.get(signal) ?? new Set();
  if (!listeners.has(signal)) {
    listeners.set(signal, all);
    signal.addEventListener("abort", () => {
      for (const each of all) each();
    });
  }
  all.add(listener);
  return () => void all.delete(listener);
}

/** The reason of a signal whose time is over. */
export class Timeout extends Error {}

/** A signal that aborts with its parents, or when its time is over. */
export class Scope {
  #controller = new AbortController();
  #detach;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;

  /** @param {(AbortSignal | undefined)[]} parents */
  constructor(...parents) {
    this.signal = this.#controller.signal;
    this.#detach = parents.map(
      (parent) => parent && onAbort(parent, () => this.#controller.abort(parent.reason)),
    );
  }

  /**
   * Sets the time that is left, or removes the limit.
   * @param {number} ms
   */
  limit(ms) {
    clearTimeout(this.#timer);
    // A longer delay would fire at once.
    if (ms >= 2 ** 31) return this;
    this.#timer = setTimeout(
      () => this.#controller.abort(new Timeout(`no answer within ${Math.round(ms)} ms`)),
      ms,
    );
    return this;
  }

  /** Releases the timer and the parents. */
  release() {
    clearTimeout(this.#timer);
    for (const detach of this.#detach) detach?.();
  }

  /** @param {unknown} [reason] */
  abort(reason) {
    this.release();
    this.#controller.abort(reason);
  }
}

/**
 * Waits for a promise, but rejects when the signal aborts.
 * @template T
 * @param {Promise<T>} promise
 * @param {AbortSignal} signal
 * @returns {Promise<T>}
 */
export function until(promise, signal) {
  return new Promise((resolve, reject) => {
    const detach = onAbort(signal, () => reject(signal.reason));
    promise.then(resolve, reject).finally(detach);
  });
}

/**
 * Waits for this time, or until the signal aborts.
 * @param {number} ms
 * @param {AbortSignal} signal
 */
export async function sleep(ms, signal) {
  const scope = new Scope(signal).limit(ms);
  await new Promise((resolve) => onAbort(scope.signal, () => resolve(undefined)));
  scope.release();
}
