// Plays the lines of tests/typed/market_cases.py in the test host.

import { createInterface } from "node:readline";

import * as machine from "./machine.ts";
import { writing } from "./statehouse/call.js";
import { onInit } from "./statehouse/guest.js";
import { StatehouseError, TestHost } from "./statehouse/testing.js";

const toHex = (bytes) => Buffer.from(bytes).toString("hex");
let host;

const VERBS = {
  create() {
    host = new TestHost(machine);
  },
  load(text) {
    const fill = onInit({}, () => {
      const { store } = writing("load").host;
      store.deleteSpan("\0", "\xff");
      for (const pair of text.split(" ").filter(Boolean)) {
        const [key, value] = pair.split(":").map((hex) => Buffer.from(hex, "hex"));
        store.set(key.toString("latin1"), value);
      }
    });
    host = new TestHost({ ...machine, fill });
  },
  upgrade: () => void host.upgrade(machine),
  apply: (text) => host.applyJson(text),
  query: (text) => host.queryJson(text),
  operator(line) {
    host.user = "\x01tables";
    const result = play(line);
    host.user = undefined;
    return result;
  },
  step: () => (host.outbox.length === 0 ? "idle" : void host.migrate(1)),
  rows: () =>
    host
      .rows()
      .map(({ key, value }) => `${toHex(key)}:${toHex(value)}`)
      .join(" "),
};

function play(line) {
  const [verb] = line.split(" ", 1);
  try {
    return VERBS[verb](line.slice(verb.length + 1)) ?? "ok";
  } catch (error) {
    if (!(error instanceof StatehouseError)) throw error;
    return `${error.details.code ? `refused ${error.details.code}` : "crashed"} ${error.message}`;
  }
}

createInterface({ input: process.stdin }).on("line", (line) =>
  console.log(`= ${play(line).replaceAll("\n", " ")}`),
);
