// Reads server-sent events, and resumes at another node after the last one.

import { Scope } from "./abort.js";
import { t } from "./codec.js";
import {
  Attempts,
  Problem,
  SILENCE_MS,
  abortWithNetwork,
  checkMs,
  finalError,
  problemOf,
} from "./connection.js";
import { CodecError, within } from "./errors.js";
import { isJsonObject, parse } from "./json.js";
import { checkOptions } from "./options.js";
import { openEvents } from "./socket.js";

/** @import { Type } from "./codec.js" */
/** @import { Connection } from "./connection.js" */

/**
 * @typedef {object} WatchOptions
 * @property {string | undefined} [key] Only the events with this key.
 * @property {string | undefined} [prefix] Only the events whose keys begin with this text.
 * @property {bigint | number | undefined} [from] The first revision. Without it, only new events.
 * @property {AbortSignal | undefined} [signal] Ends the iteration.
 * @property {number | undefined} [timeoutMs] The limit for starting the watch.
 * @property {number | undefined} [silenceMs] The silence after which the watch moves on (9 seconds).
 */

/**
 * @template E
 * @typedef {object} Watched
 * @property {E} event
 * @property {string} key
 * @property {bigint} revision
 * @property {bigint} index
 * @property {number} time Milliseconds since the Unix epoch.
 * @property {"put" | "delete"} kind
 * @property {Uint8Array | undefined} keyBytes The key, if it is not UTF-8.
 * @property {Uint8Array | undefined} value The value, if the event has no type.
 */

/** An event has at most 4 MiB and a key of 64 KiB; JSON can take six characters for a byte. */
const MESSAGE_CHARS_MAX = 32 << 20;

const Envelope = t.record("envelope", {
  revision: t.u64,
  index: t.u64,
  timeMs: t.u64,
  kind: t.enum("kind", ["put", "delete"]),
  key: t.option(t.string),
  keyBase64: t.option(t.bytes),
  value: t.option(t.bytes),
});

/** Splits a stream into its messages. */
class MessageReader {
  #decoder = new TextDecoder();
  #line = "";
  /** @type {{id?: string, event?: string, data?: string}} */
  #message = {};

  /** @param {Uint8Array} chunk */
  *push(chunk) {
    const lines = this.#decoder.decode(chunk, { stream: true }).split("\n");
    lines[0] = this.#line + lines[0];
    this.#line = lines.pop() ?? "";
    if (this.#line.length + (this.#message.data?.length ?? 0) > MESSAGE_CHARS_MAX) {
      throw new Problem("BAD_RESPONSE", `an event has more than ${MESSAGE_CHARS_MAX} characters`, false);
    }
    for (const line of lines) {
      const message = this.#message;
      const [, name, value = ""] = /^([^:\r]*):? ?([^\r]*)/.exec(line) ?? [];
      if (name === "id" || name === "event") message[name] = value;
      if (name === "data") message.data = message.data === undefined ? value : `${message.data}\n${value}`;
      if (line !== "" && line !== "\r") continue;
      this.#message = {};
      yield message;
    }
  }
}

/**
 * @template E
 * @param {string} data
 * @param {Type<E, any> | undefined} type
 * @returns {Watched<E>}
 */
function decode(data, type) {
  try {
    const json = parse(data, 1);
    const { revision, index, timeMs, kind, key, keyBase64: keyBytes, value } = Envelope.read(json, "answer");
    // An event without a type, from an earlier module, is an unknown case.
    const typed = isJsonObject(json) ? json["event"] : undefined;
    const event = /** @type {E} */ (type?.read(typed ?? "", "answer"));
    const text = key ?? new TextDecoder().decode(keyBytes);
    return { event, key: text, revision, index, time: Number(timeMs), kind, keyBytes, value };
  } catch (error) {
    if (!(error instanceof CodecError)) throw error;
    const { message } = /** @type {CodecError} */ (within("event", error));
    throw new Problem("BAD_RESPONSE", `${message}; generate the client again`, false);
  }
}

/**
 * Yields the events of one stream after another, and `undefined` once, when the first stream is ready.
 * @template E
 * @param {Connection} connection
 * @param {{path: string, type: Type<E, any> | undefined, silenceMs: number, timeoutMs: number, scope: Scope}} watch
 * @returns {AsyncGenerator<Watched<E> | undefined, void, undefined>}
 */
async function* follow(connection, { path, type, silenceMs, timeoutMs, scope }) {
  let attempts = new Attempts(scope.signal, connection.tokens.user, timeoutMs);
  let isStarted = false;
  /** The parameter that ties later streams to the machine of the first. */
  let pin = "";
  /** @type {Record<string, string>} */
  const headers = {};
  try {
    attempts.user = (await connection.askForToken(attempts)).user;
    for (;;) {
      const exchange = await connection.retry(attempts, () =>
        connection.prepare(attempts, { method: "GET", path: path + pin, headers }),
      );
      abortWithNetwork(exchange.scope);
      const interrupt = () => exchange.scope.abort();
      attempts.user.ended.listeners.add(interrupt);
      try {
        const response = await openEvents(exchange, headers["Last-Event-ID"]);
        const machine = response.headers.get("Statehouse-Machine");
        if (machine) pin ||= `${path.includes("?") ? "&" : "?"}_machine=${encodeURIComponent(machine)}`;
        for await (const { id, event, data } of messages(response, exchange.scope, silenceMs)) {
          attempts.checkUser();
          if (event === "problem") throw problemOf(data ?? "", 200);
          if (id !== undefined) headers["Last-Event-ID"] = id;
          // A stream that ends right after it is ready still counts as a failure, for the pauses.
          if (event === "ready") attempts.logins = 0;
          else attempts = new Attempts(scope.signal, attempts.user, Infinity);
          if (event === undefined && data !== undefined) yield decode(data, type);
          if (event === "ready" && !isStarted) {
            isStarted = true;
            scope.limit(Infinity);
            attempts.deadline = Infinity;
            yield undefined;
          }
          scope.signal.throwIfAborted();
        }
        throw new Problem("UNAVAILABLE", "the node ended the stream", true);
      } catch (error) {
        scope.signal.throwIfAborted();
        attempts.checkUser();
        await connection.backOff(attempts, exchange.failed(error));
      } finally {
        attempts.user.ended.listeners.delete(interrupt);
        exchange.scope.abort();
      }
    }
  } catch (error) {
    if (!isStarted || !scope.signal.aborted) throw finalError(error, attempts);
  } finally {
    scope.abort();
  }
}

/**
 * Yields the messages of a response. Only the time spent waiting for the node counts as silence.
 * @param {Response} response
 * @param {Scope} scope
 * @param {number} silenceMs
 * @param {() => void} [onBytes]
 */
export async function* messages(response, scope, silenceMs, onBytes) {
  if (!response.body || !response.headers.get("Content-Type")?.startsWith("text/event-stream")) {
    throw new Problem(
      "BAD_RESPONSE",
      "the answer is not an event stream: is this the address of a node?",
      false,
    );
  }
  const body = response.body.getReader();
  const reader = new MessageReader();
  for (;;) {
    scope.limit(silenceMs);
    const { done, value } = await body.read();
    scope.limit(Infinity);
    if (done) return;
    onBytes?.();
    yield* reader.push(value);
  }
}

/**
 * Starts a watch, and returns its events when a node has accepted it.
 * @template E
 * @param {Connection} connection
 * @param {string} machinePath
 * @param {Type<E, any> | undefined} type
 * @param {WatchOptions} options
 * @returns {Promise<AsyncGenerator<Watched<E>, void, undefined>>}
 */
export async function watch(connection, machinePath, type, options) {
  checkOptions("watch", options, ["key", "prefix", "from", "signal", "timeoutMs", "silenceMs"]);
  const { key, prefix, from, signal, timeoutMs = connection.timeoutMs, silenceMs = SILENCE_MS } = options;
  for (const [name, value] of Object.entries({ key, prefix })) {
    // `null` or bytes would become a text that selects other events.
    if (value === null || Object(value) instanceof Uint8Array)
      t.string.encode(/** @type {any} */ (value), `watch: ${name}`);
  }
  const query = Object.entries({ key, prefix, from })
    .filter(([, value]) => value !== undefined)
    .map(([name, value]) => `${name}=${encodeURIComponent(String(value))}`);
  const path = `${machinePath}/-/events${query.length === 0 ? "" : "?"}${query.join("&")}`;
  checkMs(silenceMs, "silenceMs");
  checkMs(timeoutMs, "timeoutMs");
  const scope = new Scope(signal, connection.closed).limit(timeoutMs);
  const events = follow(connection, { path, type, silenceMs, timeoutMs, scope });
  await events.next();
  return /** @type {AsyncGenerator<Watched<E>, void, undefined>} */ (events);
}
