// A machine on bytes that shows the values of the interface `messages` with their types.

import * as messages from "statehouse:machine/messages@0.1.0";

import { behaviorOf } from "./cases.js";

const bytes = (text) => new TextEncoder().encode(text);
const typed = (value) => `${typeof value}:${value}`;

/** Returns the result of a call, or its failure. */
function attempt(call) {
  try {
    return typed(call());
  } catch (error) {
    if (!error.payload) throw error;
    return error.payload;
  }
}

function origin() {
  const outcome = messages.currentOutcome();
  const ending = outcome && [
    outcome.id,
    outcome.status,
    outcome.code,
    new TextDecoder().decode(outcome.body),
  ];
  return [messages.currentTimer(), messages.currentSender(), ...(ending ?? [outcome])].map(typed).join(" ");
}

export const behavior = behaviorOf({
  origin,
  print() {
    console.log(origin());
    return "";
  },
  after: (ms) => attempt(() => messages.schedule(bytes("print"), BigInt(Date.now()) + BigInt(ms), 0n)),
  cancel: (id) => attempt(() => messages.cancel(BigInt(id))),
  send: (machine) => attempt(() => messages.send(machine, bytes("origin"), bytes("print"))),
  post: (size) => attempt(() => messages.post("payments", new Uint8Array(Number(size)))),
  wrong: () => attempt(() => messages.send("stock", "origin")),
});
