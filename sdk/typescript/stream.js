// One stream of live answers: follows changes of its calls, and resumes at another node or with another token.

import { Scope, sleep, until } from "./abort.js";
import { openChannel } from "./channel.js";
import { Attempts, SILENCE_MS, abortWithNetwork, finalError } from "./connection.js";
import { ENCODINGS } from "./encodings.js";
import { StatehouseError } from "./errors.js";

/** @import { Channel, Message } from "./channel.js" */
/** @import { Connection } from "./connection.js" */
/** @import { Subscription } from "./live.js" */

/** The nodes' limit on the calls of a stream. */
const CALLS_MAX = 256;
/** A node reads a request of 256 KiB, which also has ids, hashes and the token. */
const CALL_BYTES_MAX = 208 << 10;
/** A node sends a message at least every four seconds. After this time without a byte, an outage begins. */
const OVERDUE_MS = 5000;
/** A stream that resumes within this time does not count as interrupted. */
const STALE_MS = 1000;
/** The time for a command's effect to arrive by itself. A command that changes no answer causes no message. */
const CATCH_UP_MS = 50;
/** The pauses after a node has refused the stream. A machine or a right may appear later. */
const REFUSED_PAUSE_MS_MIN = 1000;
const REFUSED_PAUSE_MS_MAX = 30_000;
/** The time for a node to notice the end of a request. */
const OVERLAP_MS = 100;
/** Messages make the stream look for another user at most this often. */
const USER_CHECK_MS = 1000;

/** The stream of one user's subscriptions. */
export class Stream {
  /**
   * By their ids. Call `update` after a change.
   * @type {Map<string, Subscription>}
   */
  subscriptions = new Map();
  /** The number of calls that fit. */
  #capacity = CALLS_MAX;
  #connection;
  #redistribute;
  #path;
  #user;
  #scope;
  /** Aborts to connect again at once. */
  #round = new Scope();
  /** @type {{send: Channel, scope: Scope} | undefined} */
  #channel;
  /** @type {string | undefined} */
  #position;
  #index = -1n;
  /** Counts the reasons for a request that begins with a linearizable read: wanted, sent and answered. */
  #wanted = 1;
  #sent = 0;
  #answered = 0;
  /**
   * The latest request. It is replaced only once it is open, so that changes cannot starve the answers.
   * @type {"preparing" | "sent" | "open"}
   */
  #stage = "preparing";
  #userCheckedAt = 0;
  /** Whether an attempt waits for the token function, and has not chosen its token yet. */
  #isAsking = false;
  /** @type {ReturnType<typeof setTimeout>[]} */
  #outageTimers = [];
  /** @type {Attempts | undefined} */
  #attempts;
  /** Whether bytes have arrived on the present connection. */
  #isReceiving = false;
  #refusals = 0;
  /** @type {StatehouseError | undefined} */
  #failure;
  /** Refusals by a limit since the last message. */
  #overruns = 0;
  /** @type {Set<() => void>} */
  #waiters = new Set();

  /**
   * @param {Connection} connection
   * @param {string} path The machine's path.
   * @param {() => void} redistribute Finds other streams for the subscriptions that this one has dropped.
   */
  constructor(connection, path, redistribute) {
    this.#redistribute = redistribute;
    this.#connection = connection;
    this.#path = `${path}/-/live`;
    this.#user = connection.tokens.user;
    this.#scope = new Scope(connection.closed, this.#user.ended);
    queueMicrotask(() => this.#run());
  }

  /** @param {Subscription} added */
  hasRoomFor({ bytes }) {
    if (this.subscriptions.size >= this.#capacity) return false;
    return [...this.subscriptions.values()].reduce((sum, each) => sum + each.bytes, bytes) <= CALL_BYTES_MAX;
  }

  /** Sends the present calls. A new one sees every command that has been answered by now. */
  update() {
    this.#wanted++;
    if (this.#refusals > 0 && !this.#channel) this.reconnect();
    else this.#request();
  }

  reconnect() {
    this.#round.abort();
  }

  /** Begins anew with the user's present claims. */
  restart() {
    this.#wanted++;
    this.#failure = undefined;
    // The change may come from this stream's own question, which must not be repeated without end.
    if (!this.#isAsking) this.reconnect();
  }

  close() {
    this.#scope.abort();
  }

  /**
   * Waits until the answers include a command that has been answered. Fails if the stream is refused.
   * @param {bigint} index The command's.
   * @param {import("./abort.js").Signal} signal
   */
  async reach(index, signal) {
    const needed = this.#wanted;
    const timer = setTimeout(() => this.#wanted === needed && this.update(), CATCH_UP_MS);
    let check = () => {};
    const reached = new Promise((resolve, reject) => {
      check = () => {
        // A read that began later suffices at any index: a restore can lower it.
        const isReached = this.#answered > needed || (this.#answered === needed && this.#index >= index);
        if (this.#failure) reject(this.#failure);
        else if (isReached || this.#scope.aborted) resolve(undefined);
      };
    });
    this.#waiters.add(check);
    check();
    await until(reached, signal).finally(() => {
      clearTimeout(timer);
      this.#waiters.delete(check);
    });
  }

  async #run() {
    while (!this.#scope.aborted) {
      const round = new Scope(this.#scope);
      abortWithNetwork(round);
      const attempts = new Attempts(round, this.#user);
      [this.#round, this.#attempts] = [round, attempts];
      try {
        await this.#connection.retry(attempts, () => this.#follow(attempts));
      } catch (error) {
        if (round.aborted) continue;
        await sleep(this.#refused(/** @type {StatehouseError} */ (finalError(error, attempts))), round);
      } finally {
        round.abort();
      }
    }
    this.#scope.release();
    this.#endOutage();
    for (const check of this.#waiters) check();
  }

  /**
   * Handles a refusal of the whole stream, and returns the pause before the next attempt.
   * @param {StatehouseError} error
   */
  #refused(error) {
    const added = [...this.subscriptions.values()].filter(({ state }) => state.isLoading);
    const isOverLimit = error.reason === "LIMIT_REACHED" && !("retry-after" in error.details);
    if (isOverLimit && added.length < this.subscriptions.size && this.#refusals === 0) {
      // The former request counted too, until it ended.
      if (this.#overruns++ === 0) return OVERLAP_MS;
      // The added calls fail alone, and later try a stream of their own.
      for (const subscription of added) {
        this.subscriptions.delete(subscription.id);
        subscription.forget();
        this.#capacity = this.subscriptions.size;
        subscription.fail(error);
        subscription.notify();
      }
      if (added.length > 0) {
        sleep(REFUSED_PAUSE_MS_MIN, this.#scope).then(this.#redistribute);
        return 0;
      }
    }
    const pauseMs = Math.min(REFUSED_PAUSE_MS_MIN * 2 ** this.#refusals++, REFUSED_PAUSE_MS_MAX);
    // A failure of the token function and a limit on the rate tend to pass, so answers stay for a while.
    const mayPass = "retry-after" in error.details || (error.reason === "UNAUTHENTICATED" && !error.status);
    if (mayPass && this.#answered > 0 && pauseMs < REFUSED_PAUSE_MS_MAX) return pauseMs;
    this.#failure = error;
    this.#endOutage();
    this.#publish((subscription) => subscription.fail(error));
    return pauseMs;
  }

  /**
   * Follows one node until that fails.
   * @param {Attempts} attempts
   */
  async #follow(attempts) {
    this.#beginOutage();
    this.#isAsking = true;
    await this.#connection
      .askForToken(attempts, this.#user.isRefused)
      .finally(() => (this.#isAsking = false));
    const headers = { "Statehouse-Encodings": ENCODINGS };
    const exchange = await this.#connection.prepare(attempts, { method: "POST", path: this.#path, headers });
    const { scope } = exchange;
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    let overdue;
    const onBytes = () => {
      scope.limit(SILENCE_MS);
      this.#isReceiving = true;
      clearTimeout(overdue);
      overdue = setTimeout(() => this.#beginOutage(), OVERDUE_MS);
    };
    /** @param {Message} message */
    const receive = (message) => {
      attempts.logins = 0;
      // A stream that ends right after its first message still counts as a failure, for the pauses.
      if (this.#stage !== "sent") attempts.failures = 0;
      this.#receive(message);
    };
    try {
      const send = await openChannel(exchange, receive, onBytes);
      this.#channel = { send, scope };
      this.#send(send);
      await until(new Promise(() => {}), scope);
    } catch (error) {
      attempts.signal.throwIfAborted();
      throw exchange.failed(error);
    } finally {
      clearTimeout(overdue);
      this.#channel = undefined;
      this.#isReceiving = false;
      scope.abort();
    }
  }

  async #request() {
    const channel = this.#channel;
    if (!channel || this.#stage !== "open" || this.#sent === this.#wanted) return;
    this.#stage = "preparing";
    await this.#checkUser();
    if (!channel.scope.aborted) this.#send(channel.send);
  }

  /** Another user ends this stream. A failure of the token function matters only when a token is needed. */
  async #checkUser() {
    this.#userCheckedAt = performance.now();
    await this.#connection.tokens.ask().catch(() => undefined);
  }

  /** @param {Channel} send */
  #send(send) {
    this.#stage = "sent";
    this.#sent = this.#wanted;
    const calls = Array.from(this.subscriptions.values(), (subscription) => subscription.call());
    const after = this.#answered === this.#wanted ? `,"after":${JSON.stringify(this.#position)}` : "";
    send(`"calls":[${calls.join(",")}]${after}`);
  }

  /** @param {Message} message */
  #receive({ position, index, answers }) {
    const byId = new Map(answers.map((answer) => [answer.id, answer]));
    // Before any state changes, so that a failure leaves the answers of one index.
    const misfits = answers.filter((answer) => this.subscriptions.get(answer.id)?.expand(answer) === false);
    if (misfits.length > 0) throw new Error("a patch does not fit the last answer");
    [this.#position, this.#index, this.#refusals, this.#overruns] = [position, BigInt(index), 0, 0];
    this.#failure = undefined;
    if (this.#stage === "sent") this.#userCheckedAt = performance.now();
    if (this.#stage === "sent") [this.#stage, this.#answered] = ["open", this.#sent];
    this.#endOutage();
    this.#publish((subscription) => subscription.accept(byId.get(subscription.id)));
    this.#request();
    if (performance.now() - this.#userCheckedAt >= USER_CHECK_MS) this.#checkUser();
  }

  /**
   * Changes all subscriptions before it calls any listener, so that a listener sees the answers of one index.
   * @param {(subscription: Subscription) => void} change
   */
  #publish(change) {
    if (this.#scope.aborted) return;
    const all = [...this.subscriptions.values()];
    for (const subscription of all) change(subscription);
    for (const subscription of all) subscription.notify();
    for (const check of this.#waiters) check();
  }

  /** Marks the answers as stale, and later fails the subscriptions without any, unless a message arrives. */
  #beginOutage() {
    if (this.#outageTimers.length > 0) return;
    const { timeoutMs } = this.#connection;
    const failUnanswered = () => {
      if (this.#isReceiving) return;
      const cause = this.#attempts?.last;
      const message = `no answer within ${timeoutMs} ms${cause ? ` (${cause.message})` : ""}`;
      const error = new StatehouseError("UNAVAILABLE", message, { cause });
      this.#publish((subscription) => subscription.state.isLoading && subscription.fail(error));
    };
    this.#outageTimers = [
      setInterval(() => this.#publish((subscription) => subscription.setStale(true)), STALE_MS),
      setInterval(failUnanswered, Math.min(timeoutMs, 2 ** 31 - 1)),
    ];
  }

  #endOutage() {
    for (const timer of this.#outageTimers.splice(0)) clearInterval(timer);
  }
}
