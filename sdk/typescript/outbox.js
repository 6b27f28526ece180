// The outbox of the test host. It follows a node's rules for limits, retries and replies.

import { NOT_READY } from "./errors.js";
import { toUtf8 } from "./json.js";
import { DELAY_MS_MAX, Outcome, PAYLOAD_BYTES_MAX } from "./messages.js";

/** @import { Head, HostMessages, HostOutcome, HostRequests, HostResponse } from "./call.js" */
/** @import { OutboxFailure } from "./messages.js" */

/**
 * @typedef {object} Entry
 * @property {bigint} id
 * @property {"timer" | "message" | "webhook" | "request" | "reply"} kind A reply is an entry only after it has failed.
 * @property {string} target The receiver or the destination; empty for a timer.
 * @property {Uint8Array} payload The command, or the body of a webhook.
 * @property {Uint8Array | undefined} reply
 * @property {number} due The time of the next attempt, of the failure, or of a request's deadline.
 * @property {number} start The time from which the ticks of a timer count, or of a reply's first attempt.
 * @property {number} intervalMs
 * @property {number} attempts The attempts that have failed in a row.
 * @property {string} reason Why the last attempt failed.
 * @property {boolean} isFailed Whether it waits for an operator.
 * @property {Head & {deadline: number, isCancelled: boolean}} [request]
 * @property {FullOutcome} [outcome] The outcome that a reply carries.
 */

/** @typedef {HostOutcome & {response?: HostResponse}} FullOutcome */
/** @typedef {{timer?: bigint, sender?: string, outcome?: FullOutcome}} Origin The source of a command. */
/** @typedef {Omit<FullOutcome, "id">} Receipt How a command has ended. */
/** @typedef {(command: Uint8Array, origin: Origin) => Receipt} Runner */

/**
 * The part of an input that the outbox uses.
 * @typedef {object} Input
 * @property {Origin} origin
 * @property {() => void} countChange
 * @property {(bytes: number) => void} countWrite
 * @property {(undo: () => void) => void} onRollBack
 */

const ENTRY_OVERHEAD_BYTES = 100;
const PAUSE_MS_FIRST = 1000;
const PAUSE_MS_MAX = 3_600_000;
const INDEX_PAUSE_MS_MAX = 60_000;
const NAME = /^[a-z0-9][a-z0-9._-]{0,62}$/;
const BLANK = {
  target: "",
  reply: undefined,
  start: 0,
  intervalMs: 0,
  attempts: 0,
  reason: "",
  isFailed: false,
};

/** @param {Entry} entry */
function bytesOf({ target, payload, reply, outcome }) {
  const optional = (reply?.length ?? 0) + (outcome?.body.length ?? 0);
  return ENTRY_OVERHEAD_BYTES + target.length + payload.length + optional;
}

/** @param {Receipt} receipt */
function reasonOf(receipt) {
  const { status, code, text } = new Outcome({ id: 0n, ...receipt });
  return status === "refused" ? `refused with code ${code}: ${text}` : text;
}

/** @param {OutboxFailure} payload */
function failure(payload) {
  return Object.assign(new Error(payload), { payload });
}

/** The timers, messages, webhooks and replies of a machine. */
export class Outbox {
  /** @type {Map<bigint, Entry>} */
  entries = new Map();
  bytesMax = 256 << 20;
  attemptsMax = 20;
  lastId = 0n;
  #bytes = 0;
  #clock;

  /** @param {{time: bigint}} clock */
  constructor(clock) {
    this.#clock = clock;
  }

  /**
   * Returns the interfaces `messages` and `requests` for one input.
   * @param {Input} input
   * @returns {HostMessages & HostRequests}
   */
  imports(input) {
    /** @type {(kind: "message" | "webhook") => HostMessages["send"]} */
    const sending = (kind) => (target, payload, reply) => {
      input.countChange();
      if (!NAME.test(target)) throw failure("bad-name");
      return this.#enqueue(input, { ...BLANK, kind, target, payload: payload.slice(), reply, due: 0 });
    };
    return {
      schedule: (payload, atMs, intervalMs) => {
        input.countChange();
        if (atMs - this.#clock.time > DELAY_MS_MAX || intervalMs > DELAY_MS_MAX) throw failure("too-far");
        const times = {
          due: Number(atMs),
          start: Math.max(Number(atMs), this.#now),
          intervalMs: Number(intervalMs),
        };
        return this.#enqueue(input, { ...BLANK, kind: "timer", payload, ...times });
      },
      cancel: (id) => {
        input.countChange();
        const timer = this.entries.get(id);
        if (timer?.request && !timer.request.isCancelled) {
          this.entries.set(id, {
            ...timer,
            due: this.#now,
            request: { ...timer.request, isCancelled: true },
          });
          input.onRollBack(() => this.entries.set(id, timer));
          return true;
        }
        if (timer?.kind !== "timer") return false;
        this.#remove(timer);
        input.onRollBack(() => this.#insert(timer));
        return true;
      },
      send: sending("message"),
      post: sending("webhook"),
      start: (target, { body, deadlineMs, ...head }, reply) => {
        input.countChange();
        if (!NAME.test(target)) throw failure("bad-name");
        if (deadlineMs > DELAY_MS_MAX) throw failure("too-far");
        const [payload, due] = [body.slice(), this.#now + Number(deadlineMs)];
        const request = { ...head, deadline: due, isCancelled: false };
        return this.#enqueue(input, { ...BLANK, kind: "request", target, payload, reply, due, request });
      },
      currentResponse: () => input.origin.outcome?.response,
      currentTimer: () => input.origin.timer,
      currentSender: () => input.origin.sender,
      currentOutcome: () => input.origin.outcome,
    };
  }

  /** Returns the timer, reply or request that is due first. */
  next() {
    let first;
    for (const entry of this.entries.values()) {
      if (entry.isFailed || entry.kind === "message" || entry.kind === "webhook") continue;
      if (!first || entry.due < first.due || (entry.due === first.due && entry.id < first.id)) first = entry;
    }
    return first;
  }

  /**
   * Applies the command of a timer or reply that is due. An overdue request ends as `unknown`, the hardest case.
   * @param {Entry} entry
   * @param {Runner} run
   */
  fire(entry, run) {
    if (entry.request) {
      const body = toUtf8(
        entry.request.isCancelled ? "the request was cancelled" : "the deadline has passed",
      );
      this.settle(entry, { status: "unknown", code: 0, body, response: { headers: [], isCut: false } }, run);
    } else if (entry.intervalMs > 0) {
      this.#tick(entry, run);
    } else {
      this.#remove(entry);
      this.#runOnce(entry, run);
    }
  }

  /**
   * Ends a message or a webhook, and applies its reply.
   * @param {Entry} entry
   * @param {Receipt} receipt
   * @param {Runner} run
   */
  settle(entry, receipt, run) {
    const { id, target, reply } = entry;
    this.#remove(entry);
    if (reply) {
      const outcome = { id, ...receipt };
      this.#runOnce(
        { ...BLANK, id, kind: "reply", target, payload: reply, due: this.#now, start: this.#now, outcome },
        run,
      );
    } else if (receipt.status !== "answered") {
      this.#insert(this.#failed(entry, receipt));
    }
  }

  /**
   * Notes that a replay applies an entry's command or reply. An earlier input may have made the entry.
   * @param {Origin} origin
   */
  noteReplayed({ timer, outcome }) {
    const entry = this.entries.get(timer ?? outcome?.id ?? 0n);
    if (!entry) return;
    this.#remove(entry);
    if (entry.intervalMs > 0) this.#insert({ ...entry, due: this.#nextTick(entry) });
  }

  /**
   * Returns the time of the next attempt at an input that has waited for an index since this time.
   * @param {number} since
   */
  nextAttempt(since) {
    return (
      this.#now + Math.min(Math.max(Math.floor((this.#now - since) / 4), PAUSE_MS_FIRST), INDEX_PAUSE_MS_MAX)
    );
  }

  /** @param {Entry} timer */
  #nextTick({ start, intervalMs }) {
    return start + (Math.floor((this.#now - start) / intervalMs) + 1) * intervalMs;
  }

  get #now() {
    return Number(this.#clock.time);
  }

  /**
   * @param {Input} input
   * @param {Omit<Entry, "id">} fields
   */
  #enqueue(input, fields) {
    const entry = { id: this.lastId + 1n, ...fields, due: Math.max(fields.due, this.#now) };
    if (Math.max(entry.payload.length, entry.reply?.length ?? 0) > PAYLOAD_BYTES_MAX)
      throw failure("too-large");
    if (this.#bytes + bytesOf(entry) > this.bytesMax) throw failure("outbox-full");
    input.countWrite(bytesOf(entry));
    this.lastId++;
    this.#insert(entry);
    input.onRollBack(() => {
      this.lastId--;
      this.#remove(entry);
    });
    return entry.id;
  }

  /** @param {Entry} entry */
  #insert(entry) {
    this.entries.set(entry.id, entry);
    this.#bytes += bytesOf(entry);
  }

  /** @param {Entry} entry */
  #remove(entry) {
    this.entries.delete(entry.id);
    this.#bytes -= bytesOf(entry);
  }

  /**
   * Applies a timer or reply that is not stored, and stores it unless it succeeds.
   * @param {Entry} entry
   * @param {Runner} run
   */
  #runOnce(entry, run) {
    const receipt = run(entry.payload, entry.outcome ? { outcome: entry.outcome } : { timer: entry.id });
    if (receipt.status === "answered") return;
    if (receipt.code === NOT_READY)
      return this.#insert({ ...entry, due: this.nextAttempt(entry.start), reason: reasonOf(receipt) });
    this.#insert(receipt.status === "refused" ? this.#failed(entry, receipt) : this.#crashed(entry, receipt));
  }

  /**
   * Applies a repeating timer. It stays stored meanwhile, so that its command can cancel it.
   * @param {Entry} timer
   * @param {Runner} run
   */
  #tick(timer, run) {
    const receipt = run(timer.payload, { timer: timer.id });
    if (!this.entries.has(timer.id)) return;
    this.#remove(timer);
    if (receipt.code === NOT_READY)
      return this.#insert({ ...timer, due: this.nextAttempt(this.#nextTick(timer) - timer.intervalMs) });
    const reason = receipt.status === "refused" ? reasonOf(receipt) : "";
    const next = { ...timer, due: this.#nextTick(timer), attempts: 0, reason };
    this.#insert(receipt.status === "failed" ? this.#crashed(timer, receipt) : next);
  }

  /**
   * Returns the entry after a crash: postponed, or failed if it has no attempt left.
   * @param {Entry} entry
   * @param {Receipt} receipt
   */
  #crashed(entry, receipt) {
    const failed = this.#failed(entry, receipt);
    if (failed.attempts >= this.attemptsMax) return failed;
    const pauseMs = Math.min(PAUSE_MS_FIRST * 2 ** entry.attempts, PAUSE_MS_MAX);
    return { ...failed, isFailed: false, due: this.#now + pauseMs };
  }

  /**
   * @param {Entry} entry
   * @param {Receipt} receipt
   * @returns {Entry}
   */
  #failed(entry, receipt) {
    return {
      ...entry,
      attempts: entry.attempts + 1,
      reason: reasonOf(receipt),
      isFailed: true,
      due: this.#now,
    };
  }
}
