// Turns the exports of a machine's module into the `behavior` of `wit/machine.wit`.

import { withAccess } from "./access.js";
import { enter, reading, writing } from "./call.js";
import { checkType, encodeOutput, isObject, t, u64, witName } from "./codec.js";
import { describe } from "./description.js";
import { BAD_ARGUMENTS, CodecError, Refusal, TYPED_ERROR, TableError } from "./errors.js";
import * as indexing from "./indexing.js";
import { DUPLICATE, fromUtf8, isJsonObject, parse, show, toUtf8 } from "./json.js";
import * as messages from "./messages.js";
import * as migration from "./migration.js";
import { accelerate, binaryOf, callsPlan, keepShapes, nativeChanges, planOf, textOf } from "./native.js";
import { ASKED_POSITION, OBSERVE, isBefore } from "./observed.js";
import * as operator from "./operator.js";
import { profileFor } from "./profile.js";
import { Registry } from "./registry.js";
import * as requests from "./requests.js";
import { Signature } from "./signature.js";
import { declaredTables } from "./table.js";
import { toWit } from "./wit.js";

/** @import { Call, Host } from "./call.js" */
/** @import { AnyType } from "./codec.js" */
/** @import { LocalCall, RemoteCall } from "./messages.js" */
/** @import { Bytes } from "./native.js" */
/** @import { AnySignature } from "./wit.js" */

/** @typedef {{index: bigint, time: bigint, revision: bigint}} Position */
/**
 * @template [B=Uint8Array]
 * @typedef {{tag: "created" | "command", val: B}
 *   | {tag: "lease-ended", val: {lease: bigint, keys: Uint8Array[]}}
 *   | {tag: "upgraded", val: {previous: string, argument: Uint8Array}}} Input
 */
/** @typedef {"command" | "query" | "task" | "init" | "upgrade" | "leaseEnded" | "events" | "metadata"} Kind */
/** @typedef {{kind: Kind, options: any, run: any, order: number}} Declaration */
/**
 * @typedef {object} Handler
 * @property {AnySignature} signature
 * @property {(args: unknown, context: unknown) => unknown} run
 * @property {(answer: unknown) => string | Uint8Array} encodeAnswer
 * @property {string[]} [formerNames] Only a task has them.
 * @property {boolean} [hasAccess] Whether it is a query with an access function.
 */

const MESSAGE_BYTES_MAX = 4096;
const DESCRIBE = '{"$describe":{}}';
const TABLES = '{"$tables":{}}';
const PACKAGE = /^[a-z][a-z0-9]*(-[a-z0-9]+)*:[a-z][a-z0-9]*(-[a-z0-9]+)*(@\d+\.\d+\.\d+[\w.+-]*)?$/;

/**
 * All declarations, by the value that a module exports.
 * @type {Map<unknown, Declaration>}
 */
export const declarations = new Map();

/** A refusal as the host takes it. */
export class Rejection {
  /**
   * @param {number} code
   * @param {string} message
   */
  constructor(code, message) {
    this.code = code;
    this.message = message;
  }
}

/** A lease that cannot be granted, or that has ended. */
export class LeaseError extends Error {
  /**
   * @param {"unknown-lease" | "too-many"} reason
   * @param {string} message
   */
  constructor(reason, message) {
    super(message);
    this.name = "LeaseError";
    this.reason = reason;
  }
}

/**
 * Calls the host, and returns `undefined` if it reports a failure of the interface `leases`.
 * @template T
 * @param {() => T} call
 */
function unlessFailed(call) {
  try {
    return { value: call() };
  } catch (error) {
    const payload = isObject(error) ? error["payload"] : undefined;
    if (payload === "unknown-lease" || payload === "too-many") return undefined;
    throw error;
  }
}

/**
 * Converts the key of a lease or an event to bytes.
 * @param {string} key
 */
export function keyBytes(key) {
  t.string.encode(key, "key");
  return toUtf8(key);
}

const leases = {
  /**
   * Grants a lease that ends after this time. Throws a `LeaseError` if the machine has too many.
   * @param {number | bigint} ttlMs
   */
  grant(ttlMs) {
    const granted = unlessFailed(() => writing("leases.grant").host.leases.grant(u64(ttlMs, "ttlMs")));
    if (!granted) throw new LeaseError("too-many", "the machine has reached its limit on leases");
    return granted.value;
  },

  /**
   * Ends a lease without calling the hook. Returns false if it had already ended.
   * @param {bigint} lease
   */
  revoke(lease) {
    return unlessFailed(() => writing("leases.revoke").host.leases.revoke(u64(lease, "lease"))) !== undefined;
  },

  /**
   * Attaches a key to a lease, and detaches it from any other. Throws a `LeaseError` if the lease has ended.
   * @param {bigint} lease
   * @param {string} key
   */
  attach(lease, key) {
    const { host } = writing("leases.attach");
    if (!unlessFailed(() => host.leases.attach(u64(lease, "lease"), keyBytes(key)))) {
      throw new LeaseError("unknown-lease", `lease ${lease} does not exist, or has ended`);
    }
  },

  /** @param {string} key */
  detach(key) {
    writing("leases.detach").host.leases.detach(keyBytes(key));
  },

  /**
   * Returns the milliseconds that a lease has left, or `undefined` if it has ended.
   * @param {bigint} lease
   */
  remaining(lease) {
    const left = unlessFailed(() => reading("leases.remaining").host.leases.remaining(u64(lease, "lease")));
    return left && Number(left.value);
  },
};

/**
 * The circumstances of a command, a task or a hook. They are the same on every replica. The methods do not use
 * `this`, so they can be destructured. Those that add to the outbox return an id, or throw an `OutboxError`.
 */
export class Context {
  /** @param {Position} position */
  constructor(position) {
    /** The log's clock, in milliseconds since the Unix epoch. */
    this.time = Number(position.time);
    /** The position in the machine's log. */
    this.index = position.index;
    /** The revision of this command's events; in a query, that of the last events. */
    this.revision = position.revision;
    this.leases = leases;
  }

  /** The caller, unless it is anonymous or the cluster has no users. */
  get user() {
    return reading("user").host.identity.user() ?? undefined;
  }

  /** The names of the caller's roles, sorted. */
  get roles() {
    return profileFor("roles").roles();
  }

  /**
   * The claims of an end user's token that the operator has listed. Other callers have none.
   * @returns {Record<string, unknown>}
   */
  get claims() {
    return JSON.parse(profileFor("claims").claims());
  }

  /** The name of the machine that sent this command, if it is a message. */
  get sender() {
    return messages.currentSender();
  }

  /** The id of the timer that made this call, if one did. */
  get timer() {
    return messages.currentTimer();
  }

  /** The end of the message, webhook or request, if this call is its reply. */
  get outcome() {
    return messages.currentOutcome();
  }

  /** In the reply of a request: the response's headers, by their names in lower case, and whether it was cut. */
  get response() {
    return requests.currentResponse();
  }

  /**
   * Whether the log's clock is before a time. A node may reuse a query's answer until then, but never after a use
   * of `time`.
   * @param {Date | number | bigint} time A number counts milliseconds since the Unix epoch.
   */
  isBefore(time) {
    return isBefore(u64(time instanceof Date ? Math.max(time.getTime(), 0) : time, "isBefore: time"));
  }

  /**
   * Sets a timer that makes a call after a delay.
   * @param {number | bigint} delayMs
   * @param {LocalCall} call
   */
  after(delayMs, call) {
    return messages.schedule("after", call, u64(delayMs, "delayMs"), 0n);
  }

  /**
   * Sets a timer that makes a call at a time, or at once if the time has passed.
   * @param {Date | number | bigint} time A number counts milliseconds since the Unix epoch.
   * @param {LocalCall} call
   */
  at(time, call) {
    const atMs = u64(time instanceof Date ? time.getTime() : time, "time");
    return messages.schedule("at", call, atMs - reading("at").time, 0n);
  }

  /**
   * Sets a timer that makes a call after each interval, without drift, until it is cancelled.
   * @param {number | bigint} intervalMs
   * @param {LocalCall} call
   */
  every(intervalMs, call) {
    const interval = u64(intervalMs, "intervalMs");
    if (interval === 0n) throw new RangeError("every: the interval is 0 ms, and must be at least 1 ms");
    return messages.schedule("every", call, interval, interval);
  }

  /**
   * Deletes a timer. Returns false if there is none with this id, for example because it has fired.
   * With the id of a request, it ends the attempts; the reply still runs.
   * @param {bigint} timer
   */
  cancel(timer) {
    return messages.cancel(timer);
  }

  /**
   * Sends a command to a machine, exactly once and in order.
   * @param {string} machine
   * @param {RemoteCall} call
   * @param {LocalCall} [reply] The call that receives the `outcome`.
   */
  send(machine, call, reply) {
    return messages.send(machine, call, reply);
  }

  /**
   * Posts a value as JSON. Names stay as they are, and a `bigint` becomes a string.
   * @param {string} destination
   * @param {unknown} value
   * @param {LocalCall} [reply] The call that receives the `outcome`.
   */
  post(destination, value, reply) {
    return messages.post(destination, messages.toJson(value), reply);
  }

  /**
   * Posts text or bytes unchanged.
   * @param {string} destination
   * @param {string | Uint8Array} body
   * @param {LocalCall} [reply] The call that receives the `outcome`.
   */
  postRaw(destination, body, reply) {
    return messages.post(destination, body, reply);
  }

  /**
   * Sends an HTTP request below a destination, and repeats it until it gets a final response or its deadline.
   * @param {string} destination
   * @param {import("./requests.js").RequestOptions} options
   * @param {LocalCall} reply The call that receives the `outcome` and the `response`.
   */
  request(destination, options, reply) {
    return requests.start(destination, options, reply);
  }
}

// Each input and query creates a context and a call.
keepShapes(Context.prototype, ["time", "index", "revision", "leases"]);
keepShapes(Object.prototype, ["host", "machine", "tables", "time", "isQuery", "isObserved"]);

/**
 * Returns a refusal with a text, shortened to the limit.
 * @param {number} code
 * @param {string} message
 */
function rejection(code, message) {
  const bytes = toUtf8(message);
  if (bytes.length <= MESSAGE_BYTES_MAX) return new Rejection(code, message);
  let end = MESSAGE_BYTES_MAX - 3;
  while (((bytes[end] ?? 0) & 0xc0) === 0x80) end--;
  return new Rejection(code, `${fromUtf8(bytes.subarray(0, end))}...`);
}

/** @param {unknown} error */
function badArguments(error) {
  return error instanceof CodecError ? rejection(BAD_ARGUMENTS, error.message) : error;
}

/**
 * Converts an exception of the machine's code to a typed error if it is a declared one, or else to a crash.
 * @param {unknown} error
 * @param {AnySignature} signature
 */
function failure(error, { name, throws }) {
  if (error instanceof TableError) return error;
  if (!(error instanceof Refusal)) {
    // The component's entry would pass these on as refusals.
    const isLikeRefusal = isObject(error) && (typeof error["code"] === "number" || "payload" in error);
    return isLikeRefusal ? new Error(`${name} threw ${error["message"]}`, { cause: error }) : error;
  }
  if (error.type !== throws?.wit()) {
    const declared = throws ? `declares \`throws\` as ${throws.wit()}` : "declares no `throws`";
    return new TypeError(`${name} refused with the ${error.type} ${error.message}, but ${declared}`);
  }
  const size = toUtf8(error.message).length;
  if (size <= MESSAGE_BYTES_MAX) return new Rejection(TYPED_ERROR, error.message);
  return new RangeError(`${name}: its error has ${size} bytes, and the limit is ${MESSAGE_BYTES_MAX}`);
}

/**
 * @param {string} name
 * @param {any} run
 * @returns {Handler["run"]}
 */
function checkFunction(name, run) {
  if (typeof run !== "function") throw new TypeError(`${name}: expected a function, found ${show(run)}`);
  if (run[Symbol.toStringTag] === "AsyncFunction") {
    throw new TypeError(`${name}: a machine never waits, so remove \`async\``);
  }
  return run;
}

/**
 * @param {string} name
 * @param {Omit<Declaration, "order">} declaration
 * @returns {Handler}
 */
function handlerOf(name, { kind, options, run }) {
  if (isObject(options) && "access" in options) {
    const { access, ...others } = options;
    if (kind !== "query") {
      throw new TypeError(`${name}: only a query has an \`access\` function: check the caller in its body`);
    }
    return withAccess(
      handlerOf(name, { kind, options: others, run }),
      checkFunction(`${name}: access`, access),
    );
  }
  const signature = new Signature(name, options);
  for (const { key, type } of signature.parameters)
    checkType(type, `${name}: args: ${key}`, false, kind === "task");
  checkFunction(name, run);
  const general = encodeAnswer.bind(undefined, signature);
  return { signature, run, encodeAnswer: accelerate("writeAnswer", planOf(signature.returns), "", general) };
}

/**
 * Returns a task's handler, which discards the function's value: no caller waits for an answer.
 * @param {string} key
 * @param {Declaration} declaration
 * @returns {Handler}
 */
function taskOf(key, declaration) {
  const { formerly = [], ...options } = declaration.options ?? {};
  const handler = handlerOf(key, isObject(declaration.options) ? { ...declaration, options } : declaration);
  const { signature, run } = handler;
  if (signature.returns !== t.none) throw new TypeError(`${key}: a task has no \`returns\``);
  return {
    ...handler,
    formerNames: [formerly].flat().map((name) => witName(name, `${key}: formerly`)),
    run(args, context) {
      const value = run(args, context);
      if (value instanceof Refusal)
        throw new TypeError(`${key} returned a refusal: write \`throw\` before it`);
      return value instanceof Promise ? value : undefined;
    },
  };
}

/** A machine's declarations, checked and ready to be called. */
export class Machine {
  /** @type {Map<string, Handler>} */
  commands = new Map();
  /** @type {Map<string, Handler>} */
  queries = new Map();
  /**
   * Also by their former names.
   * @type {Map<string, Handler>}
   */
  tasks = new Map();
  /** @type {Map<Kind, Handler>} */
  hooks = new Map();
  /**
   * The commands, queries and tasks, by their exported values.
   * @type {Map<unknown, Handler>}
   */
  exported = new Map();
  /**
   * The names of the exports that a machine has only one of.
   * @type {Map<Kind, string>}
   */
  singles = new Map();
  /** @type {AnyType | undefined} */
  event;
  metadata = { package: "local:machine", description: "" };

  /** @param {object} module */
  constructor(module) {
    const found = Object.entries(module).flatMap(([key, value]) => {
      const declaration = declarations.get(value);
      return declaration ? [{ key, value, declaration }] : [];
    });
    found.sort((a, b) => a.declaration.order - b.declaration.order);
    for (const { key, value, declaration } of found) {
      if (["command", "query", "task"].includes(declaration.kind)) this.#add(key, value, declaration);
      else this.#addSingle(key, declaration);
    }
    this.tables = new Registry(Object.values(module).flatMap((value) => declaredTables.get(value) ?? []));
    if (this.commands.size + this.queries.size === 0) {
      throw new TypeError(
        "the machine exports no command or query: write `export const name = command(...)`",
      );
    }
    const signatures = (/** @type {Map<string, Handler>} */ handlers) =>
      Array.from(handlers.values(), (handler) => handler.signature);
    this.wit = toWit({
      ...this.metadata,
      commands: signatures(this.commands),
      queries: signatures(this.queries),
      hooks: signatures(this.hooks).filter(({ name }) => name !== "lease-ended"),
      event: this.event,
    });
    /** @type {(request: Bytes) => {tag: string, value: unknown} | undefined} */
    this.readCanonical = accelerate(
      "read",
      callsPlan([...this.commands, ...this.queries, ...this.tasks]),
      "",
      () => undefined,
    );
  }

  /**
   * @param {string} key
   * @param {unknown} value
   * @param {Declaration} declaration
   */
  #add(key, value, declaration) {
    if (key === "default") throw new TypeError(`a ${declaration.kind} is the default export: give it a name`);
    const { kind } = declaration;
    const handler = (kind === "task" ? taskOf : handlerOf)(key, declaration);
    for (const name of [handler.signature.name, ...(handler.formerNames ?? [])]) {
      const names = [...this.commands.keys(), ...this.queries.keys(), ...this.tasks.keys()];
      if (names.some((other) => other.toLowerCase() === name.toLowerCase())) {
        throw new TypeError(`${key}: another export is also named ${name} in WIT: rename one`);
      }
      (kind === "task" ? this.tasks : kind === "command" ? this.commands : this.queries).set(name, handler);
    }
    this.exported.set(value, handler);
  }

  /**
   * @param {string} key
   * @param {Declaration} declaration
   */
  #addSingle(key, declaration) {
    const { kind, options } = declaration;
    const other = this.singles.get(kind);
    if (other) throw new TypeError(`${other} and ${key} both declare ${kind}: a machine has only one`);
    this.singles.set(kind, key);
    if (kind === "events") {
      this.event = options;
    } else if (kind === "metadata") {
      const wrong = Object.keys(options).find((name) => !Object.hasOwn(this.metadata, name));
      if (wrong) throw new TypeError(`${key}: \`${wrong}\` is unknown; the options are package, description`);
      Object.assign(this.metadata, options);
      if (!PACKAGE.test(this.metadata.package)) {
        throw new TypeError(`${key}: ${show(this.metadata.package)} is not a package like example:bank`);
      }
    } else {
      const handler = handlerOf(kind, declaration);
      if (handler.signature.returns !== t.none) throw new TypeError(`${key}: a hook has no \`returns\``);
      this.hooks.set(kind, handler);
    }
  }

  /**
   * Applies an input, and returns the answer. Throws a `Rejection`, or anything else to crash.
   * @param {Host} host
   * @param {Position} position
   * @param {Input<Bytes>} input
   */
  apply(host, position, input) {
    /** @type {Call} */
    const call = { host, machine: this, tables: this.tables, time: position.time, isQuery: false };
    const outer = enter(call);
    nativeChanges?.begin(call, false);
    try {
      const context = new Context(position);
      const answer =
        input.tag === "command"
          ? this.#dispatch("command", this.commands, input.val, context)
          : this.#notify(input, context);
      if (call.notUndone) throw call.notUndone;
      (nativeChanges ?? call.changes)?.check();
      return answer;
    } catch (error) {
      throw error instanceof TableError ? rejection(error.code, error.message) : error;
    } finally {
      nativeChanges?.end();
      enter(outer);
    }
  }

  /**
   * Applies an input that is no command.
   * @param {Input<Bytes>} input
   * @param {Context} context
   */
  #notify(input, context) {
    const { versioned, indexed } = this.tables;
    if (input.tag === "upgraded") {
      const { argument, previous } = input.val;
      indexing.start(indexed);
      const answer = this.#hook("upgrade", argument, Object.assign(context, { previous }));
      migration.start(versioned);
      return answer;
    }
    if (input.tag === "lease-ended") {
      const handler = this.hooks.get("leaseEnded");
      if (handler) run(handler, { lease: input.val.lease, keys: input.val.keys.map(fromUtf8) }, context);
      return "";
    }
    migration.recordCreation(versioned);
    indexing.recordCreation(indexed);
    return this.#hook("init", input.val, context);
  }

  /**
   * @param {Host} host
   * @param {Position} position
   * @param {Bytes} request
   */
  query(host, position, request) {
    const text = request.length <= DESCRIBE.length && binaryOf(request);
    if (text === DESCRIBE) return this.wit;
    if (text === TABLES) return describe([...this.tables.byName.values()], [...new Set(this.tasks.values())]);
    if (text === OBSERVE) return '"observable"';
    const isObserved = position.revision === 0n;
    const context = new Context(position);
    if (isObserved) Object.defineProperties(context, ASKED_POSITION);
    const { time } = position;
    const outer = enter({ host, machine: this, tables: this.tables, time, isQuery: true, isObserved });
    nativeChanges?.begin(undefined, true);
    try {
      return this.#dispatch("query", this.queries, request, context);
    } catch (error) {
      throw error instanceof TableError ? rejection(error.code, error.message) : error;
    } finally {
      nativeChanges?.end();
      enter(outer);
    }
  }

  /**
   * @param {"command" | "query"} kind
   * @param {Map<string, Handler>} handlers Those of this kind.
   * @param {Bytes} request
   * @param {Context} context
   */
  #dispatch(kind, handlers, request, context) {
    const read = this.readCanonical(request);
    if (read) return run(handlers.get(read.tag) ?? this.#find(kind, read.tag), read.value, context);
    const put = kind === "command" && operator.putCanonical(this.tables, request);
    if (put) return put;
    let perform;
    try {
      perform = this.#parse(kind, textOf(request), context);
    } catch (error) {
      throw badArguments(error);
    }
    return perform();
  }

  /**
   * Reads any request, and returns the function that answers it.
   * @param {"command" | "query"} kind
   * @param {string} text
   * @param {Context} context
   * @returns {() => string | Uint8Array}
   */
  #parse(kind, text, context) {
    const json = operator.parsePut(text) ?? parse(text, 1);
    const object = isJsonObject(json) && json[DUPLICATE] === undefined ? json : {};
    const names = Object.keys(object);
    const name = names[0];
    if (name === undefined || names.length > 1) {
      throw new CodecError(`expected {"NAME":{ARGUMENTS}} with one name, found ${show(json)}`);
    }
    const reserved =
      name[0] === "$" &&
      (this.#findReserved(kind, name) ?? operator.find(this.tables, kind, name, object[name]));
    if (reserved) return reserved;
    const handler = this.#find(kind, name);
    const args = handler.signature.args.read(object[name], handler.formerNames ? "task" : "strict");
    return () => run(handler, args, context);
  }

  /**
   * Returns a function of the work in the background.
   * @param {"command" | "query"} kind
   * @param {string} name
   */
  #findReserved(kind, name) {
    const { versioned, indexed } = this.tables;
    if (kind === "query")
      return name === migration.STATUS ? () => migration.encodeStatus(versioned) : undefined;
    const isStep = name === migration.STEP ? versioned.size > 0 : name === indexing.STEP;
    const timer = isStep ? reading(name).host.messages?.currentTimer() : undefined;
    if (timer === undefined) return undefined;
    return () => {
      if (name === migration.STEP) migration.step(versioned, timer);
      else indexing.step(indexed, timer);
      return "null";
    };
  }

  /**
   * @param {"command" | "query"} kind
   * @param {string} name
   */
  #find(kind, name) {
    const handler = (kind === "command" ? this.commands : this.queries).get(name);
    if (handler) return handler;
    // Only the machine's own timers and replies reach a task. For any other caller it does not exist.
    const task = kind === "command" ? this.tasks.get(name) : undefined;
    if (task && (messages.currentTimer() !== undefined || messages.currentOutcome())) return task;
    const [commands, queries] = [this.commands, this.queries].map(
      (all) => [...all.keys()].join(", ") || "none",
    );
    throw rejection(
      BAD_ARGUMENTS,
      `unknown ${kind} ${show(name)}; commands: ${commands}; queries: ${queries}`,
    );
  }

  /**
   * @param {"init" | "upgrade"} kind
   * @param {Bytes} bytes
   * @param {Context} context
   */
  #hook(kind, bytes, context) {
    const handler = this.hooks.get(kind);
    let args;
    try {
      const json = parse(bytes.length === 0 ? "{}" : textOf(bytes));
      if (!handler && !(isJsonObject(json) && Object.keys(json).length === 0)) {
        throw new CodecError(
          `the machine has no hook ${kind}, so it takes no arguments; found ${show(json)}`,
        );
      }
      args = handler?.signature.args.read(json, "strict");
    } catch (error) {
      throw badArguments(error);
    }
    return handler ? run(handler, args, context) : "null";
  }
}

/**
 * Calls the machine's code, and returns the JSON of its answer.
 * @param {Handler} handler
 * @param {unknown} args
 * @param {Context} context
 */
function run(handler, args, context) {
  const body = handler.run;
  let answer;
  try {
    answer = body(args, context);
  } catch (error) {
    throw failure(error, handler.signature);
  }
  return handler.encodeAnswer(answer);
}

/**
 * @param {AnySignature} signature
 * @param {unknown} answer
 */
function encodeAnswer(signature, answer) {
  if (answer instanceof Promise)
    throw new TypeError(`${signature.name} returned a promise: a machine never waits`);
  // `() => table.delete(key)` needs no `returns`.
  if (typeof answer === "boolean" && signature.returns.kind === "_" && reading(signature.name).hasDeleted)
    return "null";
  return encodeOutput(signature.returns, answer, `${signature.name}: answer`);
}
