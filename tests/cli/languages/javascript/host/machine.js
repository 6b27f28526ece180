// A stored machine that passes usual and unusual values to the host, and shows those that it gets.

import { emit } from "statehouse:machine/events@0.1.0";
import * as leases from "statehouse:machine/leases@0.1.0";
import * as store from "statehouse:machine/store@0.1.0";

import { behaviorOf } from "./cases.js";

const bytes = (text) => new TextEncoder().encode(text);
const text = (value) => value && new TextDecoder().decode(value);
const rows = (...range) => store.scan(...range).map(({ key, value }) => `${text(key)}=${text(value)}`);

function failureOf(run) {
  try {
    return run();
  } catch (error) {
    return error.payload;
  }
}

const cases = behaviorOf({
  fill() {
    store.set(bytes("a"), bytes("xx1").subarray(2));
    store.set(bytes("b").buffer, [50]);
    store.set(new DataView(bytes("_c").buffer, 1), new Uint8Array());
    store.set(bytes("d"), Uint16Array.of(0x3534));
    emit("delete", bytes("a"), []);
    return "";
  },
  rows: () => rows([]).join(),
  last: () => rows(bytes("a"), bytes("d"), 2n, true).join(),
  many: () => JSON.stringify([store.getMany(["b", "z", "c"].map(bytes)).map(text), store.getMany([])]),
  remove() {
    store.delete(bytes("a"));
    store.deleteSpan(bytes("c"), null);
    return "";
  },
  // The conversion of the end detaches the start, which is then empty.
  detach() {
    const start = bytes("c");
    return rows(start, Object.assign([255], { every: () => start.buffer.transfer() })).join();
  },
  hold() {
    const lease = leases.grant(1000);
    for (const key of ["x", "y", "z"]) leases.attach(lease, bytes(key));
    leases.detach(bytes("y"));
    const other = leases.grant(1000n);
    leases.revoke(other);
    return failureOf(() => leases.revoke(other));
  },
  ended: () => store.get(bytes("ended")),
  surrogate: () => "\ud800한\udc00",
  async weak() {
    let isCalled = false;
    const registry = new FinalizationRegistry(() => {
      isCalled = true;
    });
    registry.register({}, 1);
    const reference = new WeakRef({ name: "kept" });
    await null;
    return `${reference.deref().name} ${isCalled}`;
  },
  // The job runs before the refusal, and not in the next input.
  abandon() {
    queueMicrotask(() => store.set(bytes("late"), []));
    throw Object.assign(new Error("abandoned"), { code: 5 });
  },
  late: () => String(store.get(bytes("late"))),
  job() {
    queueMicrotask(() => {
      throw new Error("in a job");
    });
    return "";
  },
  wrong: (part) =>
    ({
      key: () => store.get("a"),
      keys: () => store.getMany([bytes("a"), 1]),
      kind: () => emit("set", [], []),
      limit: () => store.scan([], undefined, 2 ** 32),
      answer: () => 7,
    })[part](),
});

export const behavior = {
  query: cases.query,
  apply(context, input) {
    if (input.tag !== "lease-ended") return cases.apply(context, input);
    const types = Object.entries(context).map(([name, value]) => `${name}:${typeof value}`);
    store.set(
      bytes("ended"),
      bytes([typeof input.val.lease, ...input.val.keys.map(text), ...types].join(" ")),
    );
    return "";
  },
};
