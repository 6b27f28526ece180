// Stands in for the host in tests: every interface of the contract, in one module.

import { Run, withClock } from "./repeat.js";

export const events = [];
export const attached = new Map();
/** The timers, messages and webhooks, by id. A test applies their commands and replies itself. */
export const outbox = new Map();
/** A test sets a member to make the following commands those of a timer, a message or a reply. */
export const current = { timer: undefined, sender: undefined, outcome: undefined, response: undefined };
const store = new Map();
/** The chunks of the snapshot that have not been read yet. */
const chunks = [];
let lastId = 0n;
/** Of the last call of `hosted`: the run that records it, and the functions that undo its writes. */
let call;
/** The verdict that the first part of a query has granted, and the one that its second part has. */
let granted, verdict;

const name = (key) => new TextDecoder().decode(key);
const binary = (key) => Buffer.from(key).toString("latin1");

/**
 * Returns a machine's `behavior` as a node calls it: at the context's time, and undone if it throws. To find state
 * in globals, each call of a stored machine runs twice, unless it returns a promise or `checkGlobals` is false.
 */
export function hosted({ behavior, snapshot }, { checkGlobals = snapshot === undefined } = {}) {
  const calling = (method) => (context, input) => {
    if (method === "apply") verdict = undefined;
    const perform = () => withClock(Number(context.time), () => behavior[method](context, structuredClone(input)));
    const undo = begin();
    const fail = (error) => {
      undo();
      throw error;
    };
    try {
      let ending = call.run.play(perform);
      if (ending.answer instanceof Promise) return ending.answer.catch(fail);
      if (checkGlobals) {
        undo();
        call.run = new Run(call.run);
        ending = call.run.play(perform);
      }
      if ("error" in ending) throw ending.error;
      return ending.answer;
    } catch (error) {
      return fail(error);
    }
  };
  return { apply: calling("apply"), query: inParts(calling("query")) };
}

/** Runs a query again if it has granted access. */
function inParts(query) {
  return (view, request) => {
    const rest = (answer) => {
      [granted, verdict] = [undefined, granted];
      return verdict ? query(view, request) : answer;
    };
    [granted, verdict] = [undefined, undefined];
    const answer = query(view, request);
    return answer instanceof Promise ? answer.then(rest) : rest(answer);
  };
}

/** Begins a call, and returns the function that undoes it. */
function begin() {
  const [undo, eventCount, id] = [[], events.length, lastId];
  call = { run: new Run(), undo };
  return () => {
    while (undo.length > 0) undo.pop()();
    [events.length, lastId] = [eventCount, id];
  };
}

/** Sets an entry, or deletes it without a value. */
function change(what, map, key, value) {
  const put = (next) => (next === undefined ? map.delete(key) : map.set(key, next));
  const former = map.get(key);
  call?.run.note(what, key, value);
  call?.undo.push(() => put(former));
  return put(value);
}

export function emit(kind, key, value) {
  call?.run.note("emit", kind, key, value);
  events.push([kind, name(key), name(value)]);
}

export function grantAccess(bytes) {
  if (bytes.length > 1024) throw new RangeError(`a verdict of ${bytes.length} bytes; the limit is 1 KiB`);
  call?.run.note("grantAccess", bytes);
  granted = bytes.slice();
}

export function currentVerdict() {
  return verdict?.slice();
}

export function sealCursor(scope, position) {
  return [scope, position].map((bytes) => Buffer.from(bytes).toString("hex")).join("-");
}

export function openCursor(scope, cursor) {
  const position = new Uint8Array(Buffer.from(cursor.split("-")[1] ?? "", "hex"));
  return sealCursor(scope, position) === cursor ? position : undefined;
}

function askForCaller(subject) {
  if (verdict) throw new Error(`the second part of a query has no ${subject}: put what it needs into the verdict`);
  call?.run.note(subject);
}

export function user() {
  askForCaller("user");
  return undefined;
}

export function roles() {
  askForCaller("roles");
  return [];
}

export function claims() {
  askForCaller("claims");
  return "{}";
}

export function grant(ttlMs) {
  const lease = BigInt(attached.size + 1);
  change("grant", attached, lease, []);
  return lease;
}

export function attach(lease, key) {
  change("attach", attached, lease, [...attached.get(lease), key]);
}

function enqueue(entry) {
  change(entry.kind, outbox, ++lastId, entry);
  return lastId;
}

export function schedule(command, atMs, intervalMs) {
  return enqueue({ kind: "timer", command, atMs, intervalMs });
}

export function cancel(timer) {
  const entry = outbox.get(timer);
  if (entry?.kind === "request" && !entry.isCancelled) {
    change("cancel", outbox, timer, { ...entry, isCancelled: true });
    return true;
  }
  return entry?.kind === "timer" && change("cancel", outbox, timer);
}

export function send(machine, command, reply) {
  return enqueue({ kind: "message", machine, command, reply });
}

export function post(destination, body, reply) {
  return enqueue({ kind: "webhook", destination, body, reply });
}

export function start(destination, request, reply) {
  return enqueue({ kind: "request", destination, request, reply, isCancelled: false });
}

export function currentResponse() {
  return current.response;
}

export function currentTimer() {
  return current.timer;
}

export function currentSender() {
  return current.sender;
}

export function currentOutcome() {
  return current.outcome;
}

export function get(key) {
  call?.run.note("get", key);
  return store.get(binary(key))?.slice();
}

export function set(key, value) {
  change("set", store, binary(key), value.slice());
}

export function write(chunk) {
  if (chunk.length > 2 ** 20) throw new RangeError(`a chunk of ${chunk.length} bytes; the limit is 1 MiB`);
  if (chunk.length > 0) chunks.push(Uint8Array.from(chunk));
}

export function read(limit) {
  const chunk = chunks.shift() ?? new Uint8Array();
  if (chunk.length > limit) chunks.unshift(chunk.subarray(limit));
  return chunk.slice(0, limit);
}
