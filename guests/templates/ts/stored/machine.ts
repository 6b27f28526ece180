// A number that is added to, with its state in the host's store.
//
// A command is a whole number in decimal (`5`, `-5`) to add, or one to add for a time in milliseconds (`5 for 1500`),
// after which it is taken back. The answer is the sum. A query answers the sum, whatever it asks. The configuration is
// the number to start from, if there is any. Watchers see the sum under the key `sum`, whenever something is added or
// taken back.
//
// Globals are reset after each call.

import { get, set } from "statehouse:machine/store@0.1.0";

import * as counter from "./counter.js";

/** A buffer to convert the sum in: 8 bytes, the highest first. */
const bytes = new Uint8Array(8);
const numbers = new DataView(bytes.buffer);

export const behavior: Behavior = {
  apply(context, input) {
    switch (input.tag) {
      case "created":
        return become(counter.start(input.val));
      case "command": {
        const { step, holdMs } = counter.command(input.val);
        const next = counter.inRange(sum() + step);
        if (holdMs !== undefined) counter.hold(step, holdMs);
        return become(next);
      }
      case "lease-ended":
        // A client's own lease held nothing here.
        if (input.val.keys.length === 0) return new Uint8Array();
        return become(counter.without(sum(), input.val));
      default:
        return new Uint8Array();
    }
  },

  query(view, request) {
    return counter.told(sum());
  },
};

function sum(): bigint {
  const kept = get(counter.KEY);
  if (!kept) return 0n;
  bytes.set(kept);
  return numbers.getBigInt64(0);
}

function become(next: bigint): Uint8Array {
  numbers.setBigInt64(0, next);
  set(counter.KEY, bytes);
  return counter.tell(next);
}
