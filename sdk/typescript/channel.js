// Carries the requests of a live stream to one node, and its messages back. Each request replaces the former.

import { Scope } from "./abort.js";
import { Problem, problemOf } from "./connection.js";
import { parse } from "./json.js";
import { openSocket } from "./socket.js";
import { messages } from "./watch.js";

/** @import { Exchange } from "./connection.js" */
/** @import { Json } from "./json.js" */

/** @typedef {{id: string, hash: string, status: number, body?: Json}} WireAnswer */
/** @typedef {{position: string, index: string, answers: WireAnswer[]}} Message */

/**
 * Sends a request, given as the members of its JSON object.
 * @typedef {(members: string) => void} Channel
 */

/** The levels of JSON around a typed error: the message, its answers, one answer, and the problem. */
const ENVELOPES = 4;

/**
 * Connects. `receive` gets only messages of the latest request. A failure aborts the attempt's scope.
 * @param {Exchange} exchange
 * @param {(message: Message) => void} receive
 * @returns {Promise<Channel>}
 */
export async function openChannel(exchange, receive) {
  const socket = await openSocket(exchange);
  return socket ? overSocket(socket, exchange, receive) : overHttp(exchange, receive);
}

/**
 * @param {WebSocket} socket
 * @param {Exchange} exchange
 * @param {(message: Message) => void} receive
 * @returns {Channel}
 */
function overSocket(socket, { scope, token }, receive) {
  let request = 0;
  socket.onclose = () => scope.abort(new Error("the socket was closed"));
  socket.onmessage = ({ data }) => {
    try {
      const message = Object(parse(data, ENVELOPES));
      if (message.problem) throw problemOf(JSON.stringify(message.problem), 200);
      if (message.request === request && !scope.aborted) receive(message);
    } catch (error) {
      scope.abort(error);
    }
  };
  return (members) => socket.send(`{${members},${JSON.stringify({ request: ++request, token }).slice(1)}`);
}

/**
 * @param {Exchange} exchange
 * @param {(message: Message) => void} receive
 * @returns {Channel}
 */
function overHttp(exchange, receive) {
  /** @type {Scope | undefined} */
  let latest;
  return async (members) => {
    let former = latest;
    const scope = new Scope(exchange.scope);
    latest = scope;
    try {
      const response = await exchange.open(`{${members}}`, scope.signal);
      for await (const { event, data } of messages(response, scope, Infinity)) {
        if (latest !== scope || scope.aborted || data === undefined) continue;
        if (event === "problem") throw problemOf(data, 200);
        // While the former stream was open, the node could reuse its answers.
        former?.abort();
        former = undefined;
        if (event === undefined) receive(Object(parse(data, ENVELOPES)));
      }
      throw new Problem("UNAVAILABLE", "the node ended the stream", true);
    } catch (error) {
      if (latest === scope) exchange.scope.abort(error);
    }
  };
}
