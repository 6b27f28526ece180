// Completes the engine of `guests/quickjs`: gives it its hooks, and adds the globals of the web that it lacks.

import { runJobs, setHooks } from "statehouse:engine";

import { describedAtImport, origins } from "../crash.js";
import { Unsupported, define, stage } from "../stage.js";
import { bytes, converters } from "./arguments.js";
import { console } from "./console.js";
import { crypto } from "./crypto.js";
import { PortableDate } from "./date.js";
import { TextDecoder, TextEncoder } from "./encoding.js";

/**
 * The reasons of rejected promises that have no handler.
 * @type {Map<Promise<unknown>, unknown>}
 */
const unhandled = new Map();

setHooks({
  ...converters,
  explain: describedAtImport,
  origins,
  /** @type {(module: string, name: string) => never} */
  refuseAtImport(module, name) {
    const call = `\`${name}\` of ${module.split("@")[0]}`;
    throw new Unsupported(
      `${call} is called at import, when there is no host: call it in a command or a query`,
    );
  },
  /** @type {(promise: Promise<unknown>, reason: unknown, isHandled: boolean) => unknown} */
  trackRejection: (promise, reason, isHandled) =>
    isHandled ? unhandled.delete(promise) : unhandled.set(promise, reason),
});

// Replicas collect garbage at different times, so a machine must not see it. The language allows these objects
// to keep their targets.
class StrongRef {
  #target;

  /** @param {object} target */
  constructor(target) {
    this.#target = target;
  }

  deref() {
    return this.#target;
  }
}

class SilentRegistry {
  register() {}

  unregister() {
    return false;
  }
}

define(globalThis, { console, crypto, self: globalThis, TextDecoder, TextEncoder });
define(globalThis, { Date: PortableDate, FinalizationRegistry: SilentRegistry, WeakRef: StrongRef });

// Node.js keeps the groups of the last match here, and `undefined` would pass for one.
for (const name of ["lastMatch", ...Array.from("123456789", (digit) => `$${digit}`)]) {
  const get = () => {
    // Polyfills copy all properties while they load.
    if (stage.name !== "run") return undefined;
    throw new Unsupported(`RegExp.${name} is not available: use the result of \`exec\` or \`match\``);
  };
  Object.defineProperty(RegExp, name, {
    get,
    set: (value) => define(RegExp, { [name]: value }),
    configurable: true,
  });
}

/** @type {import("../exports.js").Engine} */
export const engine = {
  isBuffer: (value) => value instanceof ArrayBuffer,
  toBytes: bytes,
  // The engine calls the machine itself, and `finish` only if that is needed.
  exported: (owner, _, finish) => ({ owner, finish }),
  /** Throws the reason of a rejection without a handler, as Node.js does. */
  complete(outcome) {
    /** @type {{value?: any, isRejected?: boolean} | undefined} */
    let result;
    Promise.resolve(outcome).then(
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
    throw new Unsupported(
      "the answer is a promise that never settles: a machine cannot wait for later inputs",
    );
  },
};
