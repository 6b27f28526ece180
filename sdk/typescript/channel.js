// Carries the requests of a live stream to one node, and its messages back. Each request replaces the former.

import { Scope } from "./abort.js";
import { Problem, problemOf } from "./connection.js";
import { ENCODINGS, unpack } from "./encodings.js";
import { parse } from "./json.js";
import { openSocket } from "./socket.js";
import { messages } from "./watch.js";

/** @import { Exchange } from "./connection.js" */
/** @import { Json } from "./json.js" */

/**
 * A large answer has `data` in place of `body`, and the channel adds `unpacked`. With `base`, that is a patch.
 * @typedef {{id: string, hash: string, status: number, body?: Json, data?: string, gzip?: boolean, base?: string,
 *   unpacked?: Uint8Array}} WireAnswer
 */
/** @typedef {{position: string, index: string, answers: WireAnswer[]}} Message */

/**
 * Sends a request, given as the members of its JSON object.
 * @typedef {(members: string) => void} Channel
 */

/** The levels of JSON around a typed error: the message, its answers, one answer, and the problem. */
const ENVELOPES = 4;

/**
 * Connects. `receive` gets only messages of the latest request. A failure aborts the attempt's scope.
 * `onBytes` is also called for each part of a message.
 * @param {Exchange} exchange
 * @param {(message: Message) => void} receive
 * @param {() => void} onBytes
 * @returns {Promise<Channel>}
 */
export async function openChannel(exchange, receive, onBytes) {
  const socket = await openSocket(exchange);
  return socket ? overSocket(socket, exchange, receive, onBytes) : overHttp(exchange, receive, onBytes);
}

/**
 * @param {WebSocket} socket
 * @param {Exchange} exchange
 * @param {(message: Message) => void} receive
 * @param {() => void} onBytes
 * @returns {Channel}
 */
function overSocket(socket, { scope, token, partBytes }, receive, onBytes) {
  let request = 0;
  let parts = "";
  const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
  /** Decompression is asynchronous, and messages must keep their order. */
  let handled = Promise.resolve();
  /** @param {string} text */
  const handle = async (text) => {
    const message = Object(parse(text, ENVELOPES));
    if (message.problem) throw problemOf(JSON.stringify(message.problem), 200);
    await unpack(message.answers);
    if (message.request === request && !scope.aborted) receive(message);
  };
  socket.onclose = () => handled.then(() => scope.abort(new Error("the socket was closed")));
  socket.onmessage = ({ data }) => {
    if (scope.aborted) return;
    onBytes();
    if (typeof data !== "string") {
      parts += decoder.decode(data);
      return;
    }
    const text = parts + data;
    parts = "";
    handled = handled.then(() => handle(text)).catch((error) => scope.abort(error));
  };
  const options = { "part-bytes": partBytes, encodings: ENCODINGS };
  return (members) =>
    socket.send(`{${members},${JSON.stringify({ request: ++request, token, ...options }).slice(1)}`);
}

/**
 * @param {Exchange} exchange
 * @param {(message: Message) => void} receive
 * @param {() => void} onBytes
 * @returns {Channel}
 */
function overHttp(exchange, receive, onBytes) {
  /** @type {Scope | undefined} */
  let latest;
  return async (members) => {
    let former = latest;
    const scope = new Scope(exchange.scope);
    latest = scope;
    try {
      const response = await exchange.open(`{${members}}`, scope.signal);
      const onLatestBytes = () => latest === scope && !scope.aborted && onBytes();
      for await (const { event, data } of messages(response, scope, Infinity, onLatestBytes)) {
        if (latest !== scope || scope.aborted || data === undefined) continue;
        if (event === "problem") throw problemOf(data, 200);
        // While the former stream was open, the node could reuse its answers.
        former?.abort();
        former = undefined;
        if (event !== undefined) continue;
        const message = Object(parse(data, ENVELOPES));
        await unpack(message.answers);
        if (latest === scope && !scope.aborted) receive(message);
      }
      throw new Problem("UNAVAILABLE", "the node ended the stream", true);
    } catch (error) {
      if (latest === scope) exchange.scope.abort(error);
    }
  };
}
