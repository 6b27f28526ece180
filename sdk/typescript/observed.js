// Queries whose answers a node may reuse. They get a blank position, and ask for its parts by reserved keys.

import { current, reading } from "./call.js";
import { binaryOf } from "./native.js";

/** @import { Host } from "./call.js" */

/** A node sends this query to learn whether the library can take a blank position. */
export const OBSERVE = '{"$observe":{}}';

/**
 * @param {Host} host
 * @param {string} question
 */
function ask(host, question) {
  return binaryOf(host.store.get(`\0?${question}`) ?? "");
}

/**
 * @param {string} name
 * @param {(digits: string) => unknown} convert
 * @returns {PropertyDescriptor}
 */
function askedProperty(name, convert) {
  return {
    get: () => current && convert(ask(current.host, name)),
    set(value) {
      Object.defineProperty(this, name, { value, writable: true });
    },
  };
}

/** The properties that replace those of a context with a blank position. */
export const ASKED_POSITION = {
  time: askedProperty("time", Number),
  index: askedProperty("index", BigInt),
  revision: askedProperty("revision", BigInt),
};

/**
 * Whether the call's time is earlier. Unlike a use of the time itself, this keeps a query's answer reusable.
 * @param {bigint} timeMs
 */
export function isBefore(timeMs) {
  const { host, time, isObserved } = reading("isBefore");
  if (!isObserved) return time < timeMs;
  return ask(host, `before:${timeMs}`) === "true";
}
