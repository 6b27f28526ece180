// Timers, messages to other machines, and webhooks: the interface `messages` with typed calls.

import { reading, writing } from "./call.js";
import { Type, isObject, t, u64 } from "./codec.js";
import { TYPED_ERROR } from "./errors.js";
import { fromUtf8, show, toUtf8 } from "./json.js";
import { accelerate, argumentsPlan } from "./native.js";
import { Signature } from "./signature.js";

/** @import { Call, HostMessages, HostOutcome } from "./call.js" */
/** @import { Fields, RecordOf } from "./codec.js" */
/** @import { SignatureOptions } from "./signature.js" */
/** @import { AnySignature } from "./wit.js" */

/** @typedef {"outbox-full" | "too-large" | "too-far" | "bad-name"} OutboxFailure */

/**
 * A function with its arguments, as its method `with` returns it.
 * @template {"command" | "task" | "remote"} K
 * @typedef {{readonly kind: K, readonly callee: object, readonly args: unknown}} Invocation
 */

/** @typedef {Invocation<"command" | "task">} LocalCall A call for a timer or a reply. */
/** @typedef {Invocation<"command" | "remote">} RemoteCall A call for a message. */

/**
 * The arguments of a function, which may be left out if all are optional.
 * @template A
 * @typedef {{} extends A ? [args?: A] : [args: A]} Arguments
 */

export const PAYLOAD_BYTES_MAX = 1 << 20;
export const DELAY_MS_MAX = 3650n * 86_400_000n;
const U64_MAX = 2n ** 64n - 1n;

const lenient = new TextDecoder("utf-8", { ignoreBOM: true });

/** A timer, message or webhook that the host did not accept. */
export class OutboxError extends Error {
  /**
   * @param {OutboxFailure} reason
   * @param {string} message
   */
  constructor(reason, message) {
    super(message);
    this.name = "OutboxError";
    this.reason = reason;
  }
}

/**
 * A command of another machine.
 * @template {Fields} F
 * @template R
 */
export class Remote {
  /**
   * @param {string} name
   * @param {SignatureOptions<F, R>} options
   */
  constructor(name, options) {
    this.signature = new Signature(name, options);
  }

  /**
   * Returns the call for `context.send`.
   * @param {Arguments<RecordOf<F>>} args
   * @returns {Invocation<"remote">}
   */
  with(...args) {
    return { kind: "remote", callee: this, args: args[0] };
  }
}

/** The end of a message, a webhook or a request. */
export class Outcome {
  /** @param {HostOutcome} outcome */
  constructor({ id, status, code, body }) {
    /** The id that `send`, `post` or `request` returned. */
    this.id = id;
    this.status = status;
    /** The code of the refusal, or the HTTP status; otherwise 0. */
    this.code = code;
    /** The answer, the refusal's message, the first 64 KiB of the response, or an explanation of the status. */
    this.body = body;
  }

  /** The body as text. Invalid bytes become U+FFFD. */
  get text() {
    return lenient.decode(this.body);
  }

  /**
   * Decodes the answer, and ignores unknown fields. Throws unless the status is `answered`.
   * @template R
   * @param {Remote<any, R> | {run: (args: any, context: any) => R} | Type<R, any>} source The command that
   *   was sent, or the type of the answer.
   * @returns {R}
   */
  answer(source) {
    if (this.status !== "answered") {
      const found = `its status is ${this.status} (${show(this.text)})`;
      throw new Error(`outcome ${this.id} has no answer, because ${found}: check \`status\` first`);
    }
    const type = source instanceof Type ? source : signatureOf("outcome.answer", source).returns;
    return type.decode(this.text, "row", "answer");
  }

  /**
   * Decodes the typed error with which a machine refused. Returns `undefined` for any other outcome.
   * @template E
   * @param {Type<E, any>} type
   * @returns {E | undefined}
   */
  error(type) {
    const isTyped = this.status === "refused" && this.code === TYPED_ERROR;
    return isTyped ? type.decode(this.text, "row", "error") : undefined;
  }
}

/**
 * Returns the host's interface. The build imports it only if the machine's code names one of its uses.
 * @param {Call} call
 * @returns {HostMessages}
 */
function messagesOf({ host }) {
  if (host.messages) return host.messages;
  const remedy = "write a name out, as in `context.sender`, instead of computing it";
  throw new Error(`the build found no use of timers, messages or webhooks, and left them out: ${remedy}`);
}

/**
 * @param {string} subject
 * @param {object} callee
 * @returns {AnySignature}
 */
function signatureOf(subject, callee) {
  if (callee instanceof Remote) return callee.signature;
  const signature = reading(subject).machine.exported.get(callee)?.signature;
  if (signature) return signature;
  const remedy = "export it, or declare another machine's command with `remote`";
  throw new TypeError(`${subject}: the machine does not export this function: ${remedy}`);
}

/**
 * Returns the command that stands for a call.
 * @param {string} subject
 * @param {LocalCall | RemoteCall} invocation
 * @param {"task" | "remote"} kind The kind that is allowed besides a command.
 */
export function encode(subject, invocation, kind) {
  const found = isObject(invocation) && "callee" in invocation ? invocation.kind : undefined;
  if (found !== kind && found !== "command") {
    const expected = `a ${kind} or a command with its arguments, as in \`name.with({ ... })\``;
    throw new TypeError(`${subject}: expected ${expected}, found ${found ? `a ${found}` : show(invocation)}`);
  }
  const signature = signatureOf(subject, invocation.callee);
  /** @type {(args: any) => string | Uint8Array} */
  const general = (args) => signature.args.encode(args, signature.name);
  const json = accelerate("writeAnswer", argumentsPlan(signature), "", general)(invocation.args ?? {});
  return toUtf8(`{"${signature.name}":${typeof json === "string" ? json : fromUtf8(json)}}`);
}

/**
 * Converts a failure that the host has thrown to an `OutboxError`. Returns other errors unchanged.
 * @param {unknown} error
 * @param {string} subject
 * @param {{bytes: number, aheadMs?: bigint, name?: string}} entry
 */
export function explained(error, subject, { bytes, aheadMs, name }) {
  const problems = {
    "outbox-full":
      "the outbox has reached the machine's setting `outbox_bytes`: wait until entries end, or raise the setting",
    "too-large": `the command or body has ${bytes} bytes, and the limit is ${PAYLOAD_BYTES_MAX}: keep the data in a table, and send its key or parts of it`,
    "too-far": `the timer is ${aheadMs} ms ahead, and the limit is ${DELAY_MS_MAX} ms (3,650 days): set an earlier timer that sets the next`,
    "bad-name": `${show(name)} cannot name a machine or destination: use 1 to 63 of a-z, 0-9, "-", "_" and ".", beginning with a letter or digit`,
  };
  const reason = /** @type {OutboxFailure} */ (isObject(error) && error["payload"]);
  return Object.hasOwn(problems, reason) ? new OutboxError(reason, `${subject}: ${problems[reason]}`) : error;
}

/**
 * Sets a timer, and returns its id.
 * @param {string} subject
 * @param {LocalCall} invocation
 * @param {bigint} aheadMs Negative for a time in the past.
 * @param {bigint} intervalMs
 */
export function schedule(subject, invocation, aheadMs, intervalMs) {
  writing(subject);
  return scheduleCommand(subject, encode(subject, invocation, "task"), aheadMs, intervalMs);
}

/**
 * The same for the bytes of a command.
 * @param {string} subject
 * @param {Uint8Array} command
 * @param {bigint} aheadMs
 * @param {bigint} intervalMs
 */
export function scheduleCommand(subject, command, aheadMs, intervalMs) {
  const call = writing(subject);
  const atMs = call.time + aheadMs;
  try {
    return messagesOf(call).schedule(command, atMs < U64_MAX ? atMs : U64_MAX, intervalMs);
  } catch (error) {
    throw explained(error, subject, { bytes: command.length, aheadMs });
  }
}

/** @param {bigint} timer */
export function cancel(timer) {
  return messagesOf(writing("cancel")).cancel(u64(timer, "timer"));
}

/**
 * @param {"send" | "post"} subject
 * @param {string} name
 * @param {Uint8Array} payload
 * @param {LocalCall | undefined} invocation
 */
export function enqueue(subject, name, payload, invocation) {
  const messages = messagesOf(writing(subject));
  t.string.encode(name, subject === "send" ? "machine" : "destination");
  const reply = invocation === undefined ? undefined : encode(`${subject}: reply`, invocation, "task");
  try {
    return messages[subject](name, payload, reply);
  } catch (error) {
    throw explained(error, subject, { bytes: Math.max(payload.length, reply?.length ?? 0), name });
  }
}

/**
 * @param {string} machine
 * @param {RemoteCall} invocation
 * @param {LocalCall} [reply]
 */
export function send(machine, invocation, reply) {
  return enqueue("send", machine, encode("send", invocation, "remote"), reply);
}

/**
 * @param {string} destination
 * @param {string | Uint8Array} body
 * @param {LocalCall} [reply]
 */
export function post(destination, body, reply) {
  if (typeof body !== "string" && !(body instanceof Uint8Array)) {
    throw new TypeError(`postRaw: expected a string or a Uint8Array, found ${show(body)}: use \`post\``);
  }
  return enqueue("post", destination, typeof body === "string" ? toUtf8(body) : body, reply);
}

/**
 * Returns the JSON of a webhook. Refuses the values whose contents `JSON.stringify` would lose.
 * @param {unknown} value
 * @param {"post" | "request"} [subject]
 */
export function toJson(value, subject = "post") {
  /** @type {(found: string) => never} */
  const refuse = (found) => {
    const raw = subject === "post" ? "to postRaw" : "as `body`";
    throw new TypeError(
      `${subject}: JSON cannot hold ${found}: convert it, or pass \`T.encode(value)\` ${raw}`,
    );
  };
  const json = JSON.stringify(value, (_, member) => {
    if (typeof member === "bigint") return String(member);
    if (typeof member === "number" && !Number.isFinite(member)) refuse(String(member));
    const isLost = member instanceof Map || member instanceof Set || ArrayBuffer.isView(member);
    return isLost ? refuse(`a ${member.constructor.name}`) : member;
  });
  return json ?? refuse(show(value));
}

export function currentTimer() {
  return messagesOf(reading("timer")).currentTimer();
}

export function currentSender() {
  return messagesOf(reading("sender")).currentSender();
}

export function currentOutcome() {
  const outcome = messagesOf(reading("outcome")).currentOutcome();
  return outcome && new Outcome(outcome);
}
