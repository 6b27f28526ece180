// Makes the globals of the engine safe for a replicated machine, before any of its code runs.

import { isPackageLoading } from "./crash.js";
import { REFUSED } from "./refused.js";
import { Unsupported, define, failing, stage } from "./stage.js";

/**
 * Fails while the machine's modules are imported: that happens once, in the build.
 * Packages such as lodash read the clock while they load, to measure durations, and may do so.
 * @param {string} call
 */
function refuseAtImport(call) {
  if (stage.name !== "import" || (call.includes("Date") && isPackageLoading())) return;
  throw new Unsupported(
    `${call} is called at import, so its value would be fixed by the build: call it in a command or a query` +
      (isPackageLoading() ? ", by loading the package there with require()" : ""),
  );
}

/**
 * @param {any} target
 * @param {string} name
 * @param {string} call
 */
function guard(target, name, call) {
  const original = target[name].bind(target);
  /** @param {unknown[]} values */
  const guarded = (...values) => {
    refuseAtImport(call);
    return original(...values);
  };
  define(target, { [name]: guarded });
}

function guardClock() {
  guard(Date, "now", "Date.now()");
  // `Date` is a proxy already, and each proxy costs more fuel than the date.
  const PlainDate = /** @type {DateConstructor} */ (Date.prototype.constructor);
  /** @type {DateConstructor} */
  const guarded = new Proxy(Date, {
    apply(target) {
      refuseAtImport("Date()");
      return target();
    },
    construct(target, values, derived) {
      const isTime = values.length === 1 && typeof values[0] === "number";
      if (isTime && derived === guarded) return new PlainDate(values[0]);
      if (values.length === 0) refuseAtImport("new Date()");
      return Reflect.construct(target, values, derived);
    },
  });
  define(Date.prototype, { constructor: guarded });
  // The engine counts from the moment of the build.
  define(globalThis, { Date: guarded, performance: { timeOrigin: 0, now: () => Date.now() } });
}

function guardRandomness() {
  // The engine seeds its generator only once, so a replica that restores a snapshot would continue with
  // other numbers. The host derives its random bytes from each input, so they are the same on every replica.
  const [seeded, words] = [Math.random, new Uint32Array(2)];
  const fill = crypto.getRandomValues.bind(crypto);
  Math.random = () => {
    refuseAtImport("Math.random()");
    if (stage.name === "setup") return seeded();
    fill(words);
    return (((words[0] ?? 0) >>> 5) * 2 ** 26 + ((words[1] ?? 0) >>> 6)) / 2 ** 53;
  };
  guard(crypto, "getRandomValues", "crypto.getRandomValues()");
  guard(crypto, "randomUUID", "crypto.randomUUID()");
}

guardClock();
guardRandomness();
for (const [name, message] of REFUSED) define(globalThis, { [name]: failing(message) });
// There is never a timer to cancel.
define(globalThis, { clearTimeout() {}, clearInterval() {}, clearImmediate() {} });
