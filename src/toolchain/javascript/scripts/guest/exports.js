// Wraps the machine's exports for the host: converts answers to bytes, and exceptions to refusals or crashes.

import { described } from "./crash.js";
import { stage } from "./stage.js";

/**
 * The functions of the engine that the exports need.
 * @typedef {object} Engine
 * @property {(value: unknown) => boolean} isBuffer
 * @property {(value: any) => unknown} toBytes Converts an answer to the form that the bindings take.
 * @property {<T>(outcome: T) => T} complete Runs the promise jobs of a call that has returned `outcome`.
 *   If that is a promise, it returns the promise's value or throws its reason.
 * @property {(owner: any, name: string, finish: (outcome: unknown) => unknown) => unknown} exported Returns the
 *   export that calls `owner[name]`. `finish` takes its outcome, or a rejected promise if it has thrown.
 */

/** Leaves room for the host's limit of 4 KiB, at up to three bytes for each character. */
const CRASH_CHARS_MAX = 1300;

const encoder = new TextEncoder();

/**
 * Returns the refusal that was thrown, directly or as the `payload` of an error. Any other exception becomes a
 * refusal with code 0, which the host treats as a crash.
 * @param {any} error
 */
function refusal(error) {
  const thrown = Object.hasOwn(Object(error), "payload") ? error.payload : error;
  const code = thrown instanceof DOMException ? 0 : thrown?.code;
  if (Number.isInteger(code) && code > 0 && code < 2 ** 32 && typeof thrown.message === "string") {
    return { code, message: thrown.message.toWellFormed() };
  }
  return { code: 0, message: described(error).slice(0, CRASH_CHARS_MAX).toWellFormed() };
}

/**
 * Returns the function that converts an answer to bytes.
 * @param {string} name
 * @param {Engine} engine
 */
function answering(name, { isBuffer, toBytes }) {
  /** @type {(value: any) => unknown} */
  const answer = (value) => {
    if (typeof value === "string") return encoder.encode(value);
    if (value instanceof Uint8Array) return value;
    if (isBuffer(value) || ArrayBuffer.isView(value) || Array.isArray(value)) return toBytes(value);
    // A result in the form of the contract.
    if (value?.tag === "ok") return answer(value.val);
    if (value?.tag === "err") throw value.val;
    const found = value === null ? "null" : typeof value;
    throw new TypeError(`${name} returned ${found}: return a Uint8Array or a string, "" for an empty answer`);
  };
  return answer;
}

/**
 * Wraps one function of the machine. Only a function that returns a promise pays for waiting.
 * @param {any} owner
 * @param {string} name
 * @param {Engine} engine
 * @param {(value: unknown) => unknown} convert
 * @param {(error: unknown) => unknown} convertError
 */
function wrapped(owner, name, { complete, exported }, convert, convertError) {
  /** @param {unknown} error */
  const fail = (error) => {
    throw convertError(error);
  };
  return exported(owner, name, (returned) => {
    /** @type {any} */
    let outcome;
    try {
      outcome = complete(returned);
      if (typeof outcome?.then !== "function") return convert(outcome);
    } catch (error) {
      fail(error);
    }
    return Promise.resolve(outcome).then(convert).catch(fail);
  });
}

/**
 * Returns the exports of the component, and ends the stage `import`.
 * @param {any} machine
 * @param {Engine} engine
 * @param {boolean} isResident
 */
export function exportsOf(machine, engine, isResident) {
  const needed = { behavior: ["apply", "query"], snapshot: isResident ? ["save", "restore"] : [] };
  for (const [name, functions] of Object.entries(needed)) {
    const missing = functions.find((each) => typeof machine[name]?.[each] !== "function");
    if (missing) {
      throw new TypeError(`the machine must export \`${name}\`, an object with the function \`${missing}\``);
    }
  }
  engine.complete(undefined);
  stage.name = "run";

  /** @param {string} name */
  const call = (name) => wrapped(machine.behavior, name, engine, answering(name, engine), refusal);
  /** @param {unknown} error */
  const toText = (error) => (typeof error === "string" ? error : described(error)).toWellFormed();
  /** @param {string} name */
  const transfer = (name) => wrapped(machine.snapshot, name, engine, () => undefined, toText);
  return {
    behavior: { apply: call("apply"), query: call("query") },
    snapshot: { save: transfer("save"), restore: transfer("restore") },
  };
}
