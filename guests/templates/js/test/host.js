// Stands in for the host in tests: every interface of the contract, in one module.

export const events = [];
export const attached = new Map();
/** The timers, messages and webhooks, by id. A test applies their commands and replies itself. */
export const outbox = new Map();
/** A test sets a member to make the following commands those of a timer, a message or a reply. */
export const current = { timer: undefined, sender: undefined, outcome: undefined };
const store = new Map();
let stream = [];
let lastId = 0n;

const name = (key) => new TextDecoder().decode(key);

export function emit(kind, key, value) {
  events.push([kind, name(key), name(value)]);
}

export function user() {
  return undefined;
}

export function grant(ttlMs) {
  const lease = BigInt(attached.size + 1);
  attached.set(lease, []);
  return lease;
}

export function attach(lease, key) {
  attached.get(lease).push(key);
}

function enqueue(entry) {
  outbox.set(++lastId, entry);
  return lastId;
}

export function schedule(command, atMs, intervalMs) {
  return enqueue({ kind: "timer", command, atMs, intervalMs });
}

export function cancel(timer) {
  return outbox.get(timer)?.kind === "timer" && outbox.delete(timer);
}

export function send(machine, command, reply) {
  return enqueue({ kind: "message", machine, command, reply });
}

export function post(destination, body, reply) {
  return enqueue({ kind: "webhook", destination, body, reply });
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
  return store.get(name(key));
}

export function set(key, value) {
  store.set(name(key), value.slice());
}

export function write(chunk) {
  stream.push(...chunk);
}

export function read(limit) {
  return Uint8Array.from(stream.splice(0, limit));
}
