// HTTP requests below a destination: the interface `requests`. The node checks their paths and headers.

import { reading, writing } from "./call.js";
import { isObject, t, u64 } from "./codec.js";
import { show, toUtf8 } from "./json.js";
import { encode, explained, toJson } from "./messages.js";
import { checkOptions } from "./options.js";

/** @import { Call } from "./call.js" */
/** @import { LocalCall } from "./messages.js" */

/** @typedef {string | number | bigint | boolean} Scalar */
/**
 * Names with their values. A name whose value is `undefined` is left out.
 * @typedef {Record<string, Scalar | undefined> | Iterable<readonly [string, Scalar | undefined]>} Pairs
 */

/**
 * It has at most one of `json`, `form` and `body`.
 * @typedef {object} RequestOptions
 * @property {"GET" | "HEAD" | "POST" | "PUT" | "PATCH" | "DELETE" | "OPTIONS"} [method] `GET` by default.
 * @property {readonly Scalar[]} [path] The segments below the destination's URL.
 * @property {Pairs} [query]
 * @property {Pairs} [headers]
 * @property {unknown} [json]
 * @property {Pairs} [form]
 * @property {string | Uint8Array} [body]
 * @property {number | bigint} [deadlineMs] The time for all attempts; a minute by default.
 */

const OPTIONS = ["method", "path", "query", "headers", "json", "form", "body", "deadlineMs"];
const DEADLINE_MS = 60_000;

/** @param {Call} call */
function requestsOf({ host }) {
  if (host.requests) return host.requests;
  const remedy = "write `context.request(...)` or `context.response` out";
  throw new Error(`the build found no use of requests, and left them out: ${remedy}`);
}

/**
 * @param {string} subject
 * @param {unknown} value
 */
function textOf(subject, value) {
  if (typeof value === "string") t.string.encode(value, `request: ${subject}`);
  else if (typeof value !== "bigint" && typeof value !== "boolean" && !Number.isFinite(value)) {
    throw new TypeError(`request: ${subject}: expected a string, number or boolean, found ${show(value)}`);
  }
  return String(value);
}

/**
 * @param {string} subject
 * @param {Pairs} given
 * @returns {[string, string][]}
 */
function pairsOf(subject, given = []) {
  const isCollection = Array.isArray(given) || isObject(given);
  const pairs = isCollection && (Symbol.iterator in given ? Array.from(given) : Object.entries(given));
  if (!pairs || pairs.some((pair) => !Array.isArray(pair))) {
    throw new TypeError(`request: ${subject}: expected an object or a list of pairs, found ${show(given)}`);
  }
  const present = pairs.filter(([, value]) => value !== undefined);
  return present.map(([name, value]) => [textOf(subject, name), textOf(`${subject}.${name}`, value)]);
}

/** @param {string} text */
function percentEncoded(text) {
  const encoded = encodeURIComponent(text);
  return encoded.replace(/[!'()*]/g, (mark) => `%${mark.charCodeAt(0).toString(16).toUpperCase()}`);
}

/** @param {RequestOptions} options */
function bodyOf({ json, form, body }) {
  if ([json, form, body].filter((given) => given !== undefined).length > 1) {
    throw new TypeError("request: give only one of `json`, `form` and `body`");
  }
  if (json !== undefined) return toUtf8(toJson(json, "request"));
  if (form !== undefined) {
    const fields = pairsOf("form", form).map((pair) => pair.map(percentEncoded).join("="));
    return toUtf8(fields.join("&"));
  }
  if (body === undefined || typeof body === "string") return toUtf8(body ?? "");
  if (body instanceof Uint8Array) return body;
  throw new TypeError(`request: body: expected a string or a Uint8Array, found ${show(body)}: use \`json\``);
}

/**
 * @param {string} destination
 * @param {RequestOptions} options
 * @param {LocalCall} invocation
 */
export function start(destination, options, invocation) {
  const requests = requestsOf(writing("request"));
  checkOptions("request", options, OPTIONS);
  const { method = "GET", path = [], deadlineMs = DEADLINE_MS } = options;
  if (!Array.isArray(path)) {
    throw new TypeError(`request: path: expected segments, as in ["items", id], found ${show(path)}`);
  }
  const headers = pairsOf("headers", options.headers);
  if (options.form && !headers.some(([name]) => name.toLowerCase() === "content-type")) {
    headers.push(["content-type", "application/x-www-form-urlencoded"]);
  }
  const request = {
    method: textOf("method", method),
    path: Array.from(path, (segment) => textOf("path", segment)),
    query: pairsOf("query", options.query),
    headers,
    body: bodyOf(options),
    deadlineMs: u64(deadlineMs, "deadlineMs"),
  };
  const [name, reply] = [textOf("destination", destination), encode("request: reply", invocation, "task")];
  try {
    return requests.start(name, request, reply);
  } catch (error) {
    const bytes = Math.max(request.body.length, reply.length);
    throw explained(error, "request", { bytes, aheadMs: request.deadlineMs, name });
  }
}

export function currentResponse() {
  const response = requestsOf(reading("response")).currentResponse();
  return response && { headers: new Map(response.headers), isCut: response.isCut };
}
