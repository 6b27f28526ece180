// Adapts the engine of componentize-js, which projects of releases up to 0.2 use.

import { emit } from "statehouse:machine/events@0.1.0";

// The bindings copy values of the machine with `new Uint8Array(value)`, which converts a string or an object to
// an empty array. They run in their own global scope, so their arrays would not be an `instanceof Uint8Array`
// here.
const bindings = emit.constructor("return globalThis")();

/** @param {unknown} value */
function isBuffer(value) {
  return value instanceof ArrayBuffer || value instanceof bindings.ArrayBuffer;
}

/**
 * @param {any} source
 * @param {number[]} range
 */
function CheckedBytes(source, ...range) {
  const isLength = typeof source === "number" && range.length === 0;
  if (!isLength && !isBuffer(source)) {
    const found = typeof source === "string" ? "a string: encode it with new TextEncoder()" : typeof source;
    throw new TypeError(`the host takes bytes, such as a Uint8Array, and was given ${found}`);
  }
  return new Uint8Array(source, ...range);
}
bindings.Uint8Array = CheckedBytes;

/**
 * The bindings themselves convert bytes and wait for promises.
 * @type {import("./exports.js").Engine}
 */
export const engine = {
  isBuffer,
  toBytes: (value) => value,
  complete: (outcome) => outcome,
  exported(owner, name, finish) {
    /** @type {(first: unknown, second: unknown) => unknown} */
    return (first, second) => {
      let outcome;
      try {
        outcome = owner[name](first, second);
        if (outcome instanceof Uint8Array) return outcome;
      } catch (error) {
        // The jobs of a failed call must not be left for the next.
        outcome = Promise.reject(error);
      }
      return finish(outcome);
    };
  },
};
