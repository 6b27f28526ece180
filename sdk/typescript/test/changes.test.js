import assert from "node:assert/strict";
import { test } from "node:test";

import { Changes, checkChanges, heldBy, hold, snapshotsOf } from "../changes.js";
import { t } from "../codec.js";

const Counter = t.record("counter", { count: t.u32 });
const source = {
  type: Counter,
  snapshots: snapshotsOf(Counter),
  nameRow: () => "a row",
  decode: (row) => JSON.parse(row),
};

/** Reads, changes, stores and deletes rows at random. Returns the step that has failed, with its message. */
function play(call, seed) {
  let state = seed;
  const below = (limit) => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
    return (state >>> 8) % limit;
  };
  const [rows, values, keys, steps] = [new Map(), [], 1 + below(12), 1 + below(14)];
  let step = 0;
  try {
    for (; step < steps; step++) {
      const [key, choice] = [`${below(keys)}`, below(12)];
      const [ownKey, value] = values[below(values.length + 1)] ?? [key, { count: step }];
      if (choice < 4) {
        const row = rows.get(key) ?? '{"count":0}';
        values.push([key, JSON.parse(row)]);
        hold(call, source, key, values.at(-1)[1], row, false);
      } else if (choice < 6) {
        value.count++;
      } else if (choice < 10) {
        const target = choice === 9 ? key : ownKey;
        rows.set(target, JSON.stringify(value));
        values.push([target, value]);
        hold(call, source, target, value, rows.get(target), true);
      } else if (choice === 10) {
        heldBy(call)?.noteDelete(key);
      } else {
        heldBy(call)?.noteClear("0", key);
      }
    }
    checkChanges(call);
    return "accepted";
  } catch (error) {
    return `step ${step}: ${error.message}`;
  }
}

test("a call's list finds the same lost changes as the general record", () => {
  const endings = new Set();
  for (let seed = 1; seed <= 30000; seed++) {
    const [quick, general] = [{}, {}];
    general.changes = new Changes(general, []);
    const ending = play(quick, seed);
    assert.equal(ending, play(general, seed), `seed ${seed}`);
    endings.add(`${quick.changes ? "record" : "list"}: ${ending.match(/accepted|read twice|not stored/)}`);
  }
  assert.equal(endings.size, 5, [...endings].join(", "));
});
