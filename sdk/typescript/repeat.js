// Finds state in globals: a test host runs each call twice from the same state, and compares the runs. A node
// forgets its globals between some calls and not between others, so such state gives wrong answers there.
//
// This file imports nothing, because the test host of machines on bytes has a copy of it.

const SHOWN_CHARS_MAX = 200;
/** This many random bytes at once are taken for a pool, from which a package serves later calls. */
const POOL_BYTES_MIN = 256;
const PRINTING = ["debug", "error", "info", "log", "trace", "warn"];

let hasRandomPool = false;

/** A call depends on a global that calls change. */
export class GlobalStateError extends Error {
  /** @override */
  name = "GlobalStateError";
}

/**
 * Runs a function while some properties have other values.
 * @template T
 * @param {[owner: object, name: string, value: unknown][]} replacements
 * @param {() => T} run
 */
function withReplaced(replacements, run) {
  const former = replacements.map(([owner, name]) => Object.getOwnPropertyDescriptor(owner, name));
  for (const [owner, name, value] of replacements) {
    Object.defineProperty(owner, name, { value, writable: true, configurable: true });
  }
  try {
    return run();
  } finally {
    for (const [at, [owner, name]] of replacements.entries()) {
      const property = former[at];
      if (property) Object.defineProperty(owner, name, property);
      else Reflect.deleteProperty(owner, name);
    }
  }
}

/**
 * Runs a function while the clocks show this time and the local zone is UTC, as in a node.
 * @template T
 * @param {number} time
 * @param {() => T} run
 */
export function withClock(time, run) {
  const now = () => time;
  const fixed = new Proxy(Date, {
    get: (target, name) => (name === "now" ? now : Reflect.get(target, name)),
    construct: (target, args, derived) => Reflect.construct(target, args.length > 0 ? args : [time], derived),
    apply: (target) => new target(time).toString(),
  });
  const environment = Reflect.get(globalThis, "process")?.env ?? {};
  const zone = environment["TZ"];
  environment["TZ"] = "UTC";
  try {
    return withReplaced(
      [
        [globalThis, "Date", fixed],
        [performance, "now", now],
      ],
      run,
    );
  } finally {
    if (zone === undefined) delete environment["TZ"];
    else environment["TZ"] = zone;
  }
}

/**
 * Returns a text that differs for different values.
 * @param {unknown} value
 * @returns {string}
 */
function textOf(value) {
  if (value instanceof Uint8Array) {
    let text = "";
    for (let at = 0; at < value.length; at += 4096) {
      text += Reflect.apply(String.fromCharCode, undefined, value.subarray(at, at + 4096));
    }
    return text;
  }
  if (Array.isArray(value)) return value.map(textOf).join(", ");
  if (typeof value !== "object" || value === null) return String(value);
  return "message" in value ? String(value.message) : textOf(Object.values(value));
}

/** One run of a call: its uses of the host, its random numbers, and its end. */
export class Run {
  /** @type {{name: string, text: string}[]} */
  #steps = [];
  /** @type {{source: string, value: any}[]} */
  #draws = [];
  #first;

  /** @param {Run} [first] The run to repeat, with the same random numbers and without printing. */
  constructor(first) {
    this.#first = first;
  }

  /**
   * Records a use of the host.
   * @param {string} name
   * @param {unknown[]} values
   */
  note(name, ...values) {
    this.#steps.push({ name, text: textOf(values) });
  }

  /**
   * Makes the call, and returns its answer or its exception. Throws a `GlobalStateError` if it repeats a run
   * and differs from it.
   * @template T
   * @param {() => T} call
   * @returns {{answer: T} | {error: unknown}}
   */
  play(call) {
    let ending;
    try {
      ending = { answer: withReplaced(this.#replacements(), call) };
      this.note("answer", ending.answer);
    } catch (error) {
      ending = { error };
      this.note("throw", error);
    }
    if (this.#first) this.#compare(this.#first);
    return ending;
  }

  /** @returns {[object, string, unknown][]} */
  #replacements() {
    const [{ random }, { randomUUID, getRandomValues }] = [Math, crypto];
    const fill = (/** @type {any} */ array) => {
      const fresh = () => Uint8Array.from(bytesOf(getRandomValues.call(crypto, array)));
      bytesOf(array).set(this.#draw(`${array.byteLength} bytes`, fresh));
      return array;
    };
    /** @type {[object, string, unknown][]} */
    const muted = this.#first ? PRINTING.map((name) => [console, name, () => {}]) : [];
    return [
      [Math, "random", () => this.#draw("number", random)],
      [crypto, "randomUUID", () => this.#draw("id", () => randomUUID.call(crypto))],
      [crypto, "getRandomValues", fill],
      ...muted,
    ];
  }

  /**
   * @param {string} source
   * @param {() => unknown} fresh
   */
  #draw(source, fresh) {
    const former = this.#first ? this.#first.#draws[this.#draws.length] : undefined;
    const value = former?.source === source ? former.value : fresh();
    this.#draws.push({ source, value });
    if (!(value instanceof Uint8Array)) this.note("random", source);
    return value;
  }

  /** @param {Run} first */
  #compare(first) {
    // Packages for ids mix random bytes with a counter, or keep them in a pool. Their values cannot be repeated.
    const drawn = first.#draws.filter(({ value }) => value instanceof Uint8Array);
    hasRandomPool ||=
      first.#draws.length > this.#draws.length && drawn.some(({ value }) => value.length >= POOL_BYTES_MIN);
    const isExact = !hasRandomPool && drawn.length === 0;
    const at = first.#steps.findIndex(
      ({ name, text }, at) => name !== this.#steps[at]?.name || (isExact && text !== this.#steps[at]?.text),
    );
    if (at < 0) return;
    const [one, other] = [first.#steps[at], this.#steps[at]].map(
      (step) => `${step?.name} ${JSON.stringify(step?.text.slice(0, SHOWN_CHARS_MAX))}`,
    );
    throw new GlobalStateError(
      `the machine keeps state in a global: run twice from the same state, a call came to \`${one}\` and then to ` +
        `\`${other}\`. A node forgets globals between calls: keep counters in a table or the store, and do not ` +
        "cache rows. If the difference is harmless, pass the option `checkGlobals: false`",
    );
  }
}

/** @param {ArrayBufferView} view */
function bytesOf({ buffer, byteOffset, byteLength }) {
  return new Uint8Array(buffer, byteOffset, byteLength);
}
