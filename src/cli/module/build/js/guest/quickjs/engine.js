// Adapts the engine of componentize-qjs, and adds the globals of the web that it lacks.

import { cleanup, define } from "../stage.js";
import { console, printed } from "./console.js";
import { crypto } from "./crypto.js";
import { TextDecoder, TextEncoder } from "./encoding.js";
import { QueuedPromise, queueMicrotask, settle } from "./promise.js";
import { bytes } from "./values.js";

define(globalThis, { console, crypto, queueMicrotask, TextDecoder, TextEncoder });
define(globalThis, { Promise: QueuedPromise, self: globalThis });
define(Array, {
  /** @type {(items: any, convert?: (item: unknown, index: number) => unknown) => Promise<unknown[]>} */
  async fromAsync(items, convert = (item) => item) {
    const all = [];
    for await (const item of items[Symbol.asyncIterator] ? items : Array.from(items)) {
      all.push(await convert(item, all.length));
    }
    return all;
  },
});

/** @type {import("../exports.js").Engine} */
export const engine = {
  isBuffer: (value) => value instanceof ArrayBuffer,
  toBytes: bytes,
  complete(outcome) {
    try {
      return settle(outcome);
    } finally {
      printed.lines = 0;
      cleanup.isDue = false;
    }
  },
};
