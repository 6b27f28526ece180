// A number that is added to, with its state in the component's own memory.
//
// A command is a whole number in decimal (`5`, `-5`) to add, or one to add for a time in milliseconds (`5 for 1500`),
// after which it is taken back. The answer is the sum. A query answers the sum, whatever it asks. The configuration is
// the number to start from, if there is any. Watchers see the sum under the key `sum`, whenever something is added or
// taken back.
//
// The host undoes a refusal, a crash and a query in memory. Only an upgrade needs the state to be saved and restored.

import * as counter from "./counter.js";
import { SnapshotReader, SnapshotWriter } from "./stream.js";

let sum = 0n;

export const behavior = {
  apply(context, input) {
    switch (input.tag) {
      case "created":
        return become(counter.start(input.val));
      case "command": {
        const { step, holdMs } = counter.command(input.val);
        const next = counter.inRange(sum + step);
        if (holdMs !== undefined) counter.hold(step, holdMs);
        return become(next);
      }
      case "lease-ended":
        // A client's own lease held nothing here.
        if (input.val.keys.length === 0) return new Uint8Array();
        return become(counter.without(sum, input.val));
      default:
        return new Uint8Array();
    }
  },

  query(view, request) {
    return counter.told(sum);
  },
};

export const snapshot = {
  /** The whole state: 8 bytes, the lowest first. Write a larger one value by value, each list after its length. */
  save() {
    const writer = new SnapshotWriter();
    const state = new Uint8Array(8);
    new DataView(state.buffer).setBigInt64(0, sum, true);
    writer.write(state);
    writer.finish();
  },

  restore() {
    const reader = new SnapshotReader();
    sum = new DataView(reader.read(8).buffer).getBigInt64(0, true);
    reader.finish();
  },
};

function become(next) {
  sum = next;
  return counter.tell(next);
}
