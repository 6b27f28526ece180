// Queries whose answers a node may reuse. They get a blank position, and ask for its parts by reserved keys.

import { current } from "./call.js";
import { show } from "./json.js";
import { binaryOf, fingerprint } from "./native.js";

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
 * Declares a function that decides whether the caller has access. If a query looks at its caller only in one such
 * check, all users with the same verdict share the rest of its run. A check that changes its arguments or a variable
 * outside it shares nothing.
 * @template {unknown[]} A
 * @param {(...args: A) => boolean} decide
 * @returns {(...args: A) => boolean}
 */
export function accessCheck(decide) {
  // A closure could assign to a query's variables, which a shared run would miss.
  if (current) throw new TypeError("accessCheck is used inside a call: declare the check at the top level");
  return (...args) => {
    const host = current?.isObserved ? current.host : undefined;
    const known = host && ask(host, "check");
    if (known === "allowed" || known === "denied") return known === "allowed";
    const before = known === "report" ? fingerprint(decide, ...args) : undefined;
    const verdict = decide(...args);
    if (typeof verdict !== "boolean") {
      throw new TypeError(`an access check returns true or false, not ${show(verdict)}`);
    }
    if (host && before !== undefined && before === fingerprint(decide, ...args))
      ask(host, verdict ? "allowed" : "denied");
    return verdict;
  };
}
