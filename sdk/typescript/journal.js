// Makes a command or a task atomic when another one calls it. The host undoes only whole inputs, so during an
// inner call the journal notes how to undo each change, or holds the change back until the call has returned.

import { changesOf, copyOf } from "./changes.js";
import { current } from "./call.js";
import { Refusal } from "./errors.js";

/** @import { Call, Host, HostLeases, HostMessages, HostRequests, Store } from "./call.js" */

/** The most bytes of former rows that are kept to undo inner calls. */
const FORMER_BYTES_MAX = 8 << 20;
const TOO_MANY_ROWS = `replaced more than ${FORMER_BYTES_MAX} bytes of rows`;
/** The memory of a former row besides its key and value. */
const ROW_OVERHEAD_BYTES = 400;

/** The changes of the inner calls in progress. */
export class Journal {
  /**
   * Functions that undo a change, and descriptions of the changes that cannot be undone.
   * @type {((() => unknown) | string)[]}
   */
  undo = [];
  /** @type {(() => void)[]} */
  held = [];
  formerBytes = 0;

  /**
   * Returns a host whose changes pass through the journal.
   * @param {Host} host
   * @returns {Host}
   */
  wrap(host) {
    return {
      ...host,
      store: this.#store(host.store),
      events: { emit: (key, value) => this.held.push(() => host.events.emit(key, value)) },
      leases: this.#leases(host.leases),
      ...(host.messages && { messages: this.#messages(host.messages) }),
      ...(host.requests && { requests: this.#requests(host.requests) }),
    };
  }

  /**
   * Keeps a row's former value. Returns false at the limit.
   * @param {Store} store
   * @param {string} key
   * @param {import("./native.js").Bytes | undefined} value
   */
  #keep(store, key, value) {
    this.formerBytes += ROW_OVERHEAD_BYTES + key.length + (value?.length ?? 0);
    const fits = this.formerBytes <= FORMER_BYTES_MAX;
    if (fits) this.undo.push(() => (value === undefined ? store.delete(key) : store.set(key, value)));
    else this.undo.push(TOO_MANY_ROWS);
    return fits;
  }

  /**
   * @param {Store} store
   * @returns {Store}
   */
  #store(store) {
    return {
      get: store.get,
      scan: store.scan,
      set: (key, value) => {
        this.#keep(store, key, store.get(key));
        store.set(key, value);
      },
      delete: (key) => {
        this.#keep(store, key, store.get(key));
        store.delete(key);
      },
      deleteSpan: (start, end) => {
        for (let below = end; ; ) {
          const pairs = store.scan(start, below, 1024, true);
          const fits = pairs.every((key, at) => at % 2 === 1 || this.#keep(store, key, pairs[at + 1]));
          if (pairs.length === 0 || !fits) break;
          below = pairs.at(-2);
        }
        store.deleteSpan(start, end);
      },
    };
  }

  /**
   * @param {HostLeases} leases
   * @returns {HostLeases}
   */
  #leases(leases) {
    const revoked = new Set();
    /** @param {bigint} lease */
    const remaining = (lease) => {
      if (revoked.has(lease)) throw Object.assign(new Error("unknown-lease"), { payload: "unknown-lease" });
      return leases.remaining(lease);
    };
    return {
      remaining,
      grant: (ttlMs) => {
        const lease = leases.grant(ttlMs);
        this.undo.push(ttlMs === 0n ? "granted a lease of 0 ms" : () => leases.revoke(lease));
        return lease;
      },
      revoke: (lease) => {
        remaining(lease);
        revoked.add(lease);
        this.undo.push(() => revoked.delete(lease));
        this.held.push(() => leases.revoke(lease));
      },
      attach: (lease, key) => {
        remaining(lease);
        this.held.push(() => leases.attach(lease, key));
      },
      detach: (key) => this.held.push(() => leases.detach(key)),
    };
  }

  /**
   * The caller needs the results of these functions at once, so none can be held back.
   * @param {HostMessages} messages
   * @returns {HostMessages}
   */
  #messages(messages) {
    /** @type {<T>(result: T, change: string) => T} */
    const final = (result, change) => {
      this.undo.push(change);
      return result;
    };
    return {
      ...messages,
      schedule: (command, atMs, intervalMs) => {
        const timer = messages.schedule(command, atMs, intervalMs);
        this.undo.push(() => messages.cancel(timer));
        return timer;
      },
      cancel: (timer) => messages.cancel(timer) && final(true, `cancelled the timer ${timer}`),
      send: (name, command, reply) => final(messages.send(name, command, reply), `sent a message to ${name}`),
      post: (name, body, reply) => final(messages.post(name, body, reply), `posted a webhook to ${name}`),
    };
  }

  /**
   * @param {HostRequests} requests
   * @returns {HostRequests}
   */
  #requests(requests) {
    return {
      ...requests,
      start: (name, request, reply) => {
        const id = requests.start(name, request, reply);
        this.undo.push(`sent a request to ${name}`);
        return id;
      },
    };
  }
}

/**
 * Runs an inner call, and undoes its changes if it throws.
 * @template T
 * @param {object} callee The exported value, for its name.
 * @param {unknown} args
 * @param {() => T} run
 */
export function atomically(callee, args, run) {
  const call = current;
  if (!call || call.isQuery) return run();
  if (call.journal) return attempt(call, call.journal, callee, args, run);
  const { host } = call;
  const journal = new Journal();
  call.journal = journal;
  call.host = journal.wrap(host);
  try {
    return attempt(call, journal, callee, args, run);
  } finally {
    call.journal = undefined;
    call.host = host;
    changesOf(call).commit();
    for (const change of journal.held) change();
  }
}

/**
 * @template T
 * @param {Call} call
 * @param {Journal} journal
 * @param {object} callee
 * @param {unknown} args
 * @param {() => T} run
 */
function attempt(call, journal, callee, args, run) {
  const { undo, held, formerBytes } = journal;
  const [undoLength, heldLength] = [undo.length, held.length];
  const saved = saveContents(args, new Map());
  const mark = changesOf(call).mark();
  try {
    return run();
  } catch (error) {
    // The refusal may report a changed argument.
    if (saved.size > 1 && error instanceof Refusal) Object.assign(error, { data: detach(error.data, saved) });
    saved.forEach(restoreContent);
    // Restoring only a part of the rows is of no use, and could exceed the limit on writes.
    const restores = !undo.includes(TOO_MANY_ROWS, undoLength);
    if (restores) changesOf(call).undo(mark);
    held.length = heldLength;
    journal.formerBytes = formerBytes;
    for (const step of undo.splice(undoLength).reverse()) {
      if (typeof step === "function") {
        if (restores) step();
        continue;
      }
      const name = call.machine.exported.get(callee)?.signature.name ?? "an inner call";
      const remedy = "refuse before that step, or do not catch the error";
      call.notUndone ??= new Error(`${name} ${step} and then failed, and that cannot be undone: ${remedy}`);
    }
    throw error;
  }
}

/**
 * Saves a shallow copy of each object in an argument, since the caller shares them with the inner call.
 * @param {unknown} value
 * @param {Map<object, unknown>} saved
 */
function saveContents(value, saved) {
  if (typeof value !== "object" || value === null || saved.has(value)) return saved;
  if (value instanceof Uint8Array) return saved.set(value, new Uint8Array(value));
  if (value instanceof Date) return saved.set(value, value.getTime());
  const isContainer = Array.isArray(value) || value instanceof Map || value instanceof Set;
  saved.set(value, isContainer ? [...value] : { ...value });
  for (const part of isContainer ? value.values() : Object.values(value)) {
    if (typeof part === "object") saveContents(part, saved);
  }
  return saved;
}

/**
 * @param {any} content
 * @param {object} value
 */
function restoreContent(content, value) {
  if (value instanceof Uint8Array) {
    value.set(content);
  } else if (value instanceof Date) {
    value.setTime(content);
  } else if (value instanceof Map) {
    trimKeys(value, [...new Map(content).keys()]);
    for (const [key, each] of content) value.set(key, each);
  } else if (value instanceof Set) {
    trimKeys(value, content);
    for (const each of content) value.add(each);
  } else {
    // Unlike an assignment, `Reflect` does not throw for a frozen object.
    if (Array.isArray(value)) Reflect.set(value, "length", content.length);
    else
      for (const key of Object.keys(value))
        if (!Object.hasOwn(content, key)) Reflect.deleteProperty(value, key);
    for (const key of Object.keys(content)) Reflect.set(value, key, content[key]);
  }
}

/**
 * Keeps only the keys that are still in their former order. `clear` would restart a loop of the caller.
 * @param {Map<unknown, unknown> | Set<unknown>} container
 * @param {unknown[]} former
 */
function trimKeys(container, former) {
  let at = 0;
  for (const key of container.keys()) {
    if (key === former[at]) at++;
    else container.delete(key);
  }
}

/**
 * Returns a value that restoring the saved objects does not change.
 * @param {unknown} value
 * @param {Map<object, unknown>} saved
 */
function detach(value, saved) {
  const isShared = [...saveContents(value, new Map()).keys()].some((part) => saved.has(part));
  return isShared ? copyOf(value, true) : value;
}
