// WebSockets, which carry the streams of a browser: all its tabs share six HTTP/1.1 connections to a node.

import { until } from "./abort.js";
import { problemOf } from "./connection.js";

/** @import { Exchange } from "./connection.js" */

/** A socket cannot slow its sender. With this many unread bytes it is closed, and the watch resumes later. */
const UNREAD_BYTES_MAX = 8 << 20;

/**
 * Opens a socket that ends with the attempt. Without one, the caller uses HTTP: a browser hides why a socket
 * failed, and a proxy may not offer any.
 * @param {Exchange} exchange
 * @returns {Promise<WebSocket | undefined>}
 */
export async function openSocket({ socketUrl, scope }) {
  if (socketUrl === undefined) return undefined;
  scope.throwIfAborted();
  const opening = new Promise((resolve, reject) => {
    const socket = new WebSocket(socketUrl);
    socket.binaryType = "arraybuffer";
    scope.listeners.add(() => socket.close());
    socket.onopen = () => resolve(socket);
    socket.onerror = reject;
  });
  return await until(
    opening.catch(() => undefined),
    scope,
  );
}

/**
 * Opens a stream of events. A socket gives the same response as HTTP.
 * @param {Exchange} exchange
 * @param {string | undefined} lastEventId
 * @returns {Promise<Response>}
 */
export async function openEvents(exchange, lastEventId) {
  const socket = await openSocket(exchange);
  if (!socket) return await exchange.open();
  socket.send(
    JSON.stringify({ token: exchange.token, "last-event-id": lastEventId, "part-bytes": exchange.partBytes }),
  );
  const encoder = new TextEncoder();
  /** @type {(controller: ReadableStreamDefaultController<Uint8Array>) => void} */
  const start = (controller) => {
    const end = () => {
      socket.onmessage = socket.onclose = null;
      socket.close();
      controller.close();
    };
    socket.onclose = end;
    socket.onmessage = ({ data }) => {
      controller.enqueue(typeof data === "string" ? encoder.encode(data) : new Uint8Array(data));
      if (Number(controller.desiredSize) <= 0) end();
    };
    exchange.scope.listeners.add(() => {
      socket.onmessage = socket.onclose = null;
      controller.error(exchange.scope.reason);
    });
  };
  const body = new ReadableStream(
    { start },
    { highWaterMark: UNREAD_BYTES_MAX, size: ({ length }) => length },
  );
  const reader = body.getReader();
  const first = await reader.read();
  reader.releaseLock();
  if (first.done) throw new Error("the node closed the socket");
  const { status, machine = "", problem = null } = JSON.parse(new TextDecoder().decode(first.value));
  if (status !== 200) throw problemOf(JSON.stringify(problem), status);
  // A response refuses a stream that has been read from.
  return new Response(body.pipeThrough(new TransformStream()), {
    headers: { "Content-Type": "text/event-stream", "Statehouse-Machine": machine },
  });
}
