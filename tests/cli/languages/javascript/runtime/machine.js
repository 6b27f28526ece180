// A resident machine that tries the limits of the engine.

import { grant, remaining } from "statehouse:machine/leases@0.1.0";
import { read, write } from "statehouse:machine/snapshot-stream@0.1.0";

import { behaviorOf } from "./cases.js";
import { standard } from "./standard.js";

let greeting;
Promise.resolve("ready").then((text) => {
  greeting = text;
});
console.log("the build has no log");
let count = 0;
const descend = (depth) => (depth > 0 ? descend(depth - 1) + 1 : 0);

export const behavior = behaviorOf({
  ...standard,
  greeting: () => greeting,
  count: () => String(++count),
  length: (text) => String(text.length),
  echo: (text) => String(new TextEncoder().encode(text).length),
  cycles() {
    for (let made = 0; made < 1000; made++) {
      const node = { text: "x".repeat(4000) + made };
      node.self = node;
    }
    return "";
  },
  descend: (depth) => String(descend(Number(depth))),
  remaining: (lease) => String(remaining(BigInt(lease))),
  grant: (ms) => String(grant(BigInt(ms))),
  refuse(code) {
    throw Object.assign(new Error("lone \ud800"), { code: Number(code) });
  },
  print() {
    for (let line = 0; line < 100; line++) console.log("line %d", line, { big: 1n });
    return "";
  },
  call: (name) => globalThis[name](),
  forever: () => new Promise(() => {}),
  forgotten() {
    Promise.reject(new Error("nobody waits"));
    return "";
  },
});

export const snapshot = {
  save: async () => write(Uint8Array.of(await count)),
  restore() {
    [count] = read(2 ** 32 - 1);
  },
};
