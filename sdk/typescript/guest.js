// The library for machines. A machine is a module that exports its commands, queries, tasks, hooks and events.

import { calledWithVerdict, checkImport } from "./access.js";
import { current, writing } from "./call.js";
import { encodeOutput, isObject, t } from "./codec.js";
import { Machine, declarations, keyBytes } from "./dispatch.js";
import { atomically } from "./journal.js";
import { toUtf8 } from "./json.js";
import { Remote } from "./messages.js";
import { accelerate, hostOf, planOf } from "./native.js";
import { surplus } from "./options.js";
import { declaredTables, newTable } from "./table.js";

export { t };
export { copy } from "./changes.js";
export { Decimal } from "./decimal.js";
export { LeaseError } from "./dispatch.js";
export { DuplicateError, IndexNotReadyError, Refusal, RowError } from "./errors.js";
export { OutboxError } from "./messages.js";

/** @import { AnyType, Fields, RecordOf, Type, VariantOf } from "./codec.js" */
/** @import { Kind } from "./dispatch.js" */
/** @import { Arguments, Invocation } from "./messages.js" */
/** @import { Bytes } from "./native.js" */
/** @import { SignatureOptions } from "./signature.js" */
/** @import { Table } from "./table.js" */

/**
 * The TypeScript type of a type's values: `Infer<typeof Booking>`.
 * @template S
 * @typedef {import("./codec.js").Infer<S>} Infer
 */

/** @typedef {import("./dispatch.js").Context} Context */
/** @typedef {import("./messages.js").Outcome} Outcome */
/** @typedef {import("./requests.js").RequestOptions} RequestOptions */

/**
 * @typedef {Pick<Context, "time" | "index" | "revision" | "isBefore" | "user" | "roles" | "claims">
 *   & {leases: Pick<Context["leases"], "remaining">}} QueryContext
 */

/**
 * The context of a query with an access function. It has that function's result, the verdict, instead of the caller.
 * @template V
 * @typedef {Omit<QueryContext, "user" | "roles" | "claims"> & {readonly access: V}} SharedContext
 */

/**
 * The results of an access function that grant access.
 * @template V
 * @typedef {Exclude<V, false | null | undefined | void>} Granted
 */

/**
 * A query with an access function. Its `run` does not call that function, but takes the verdict.
 * @template A
 * @template R
 * @template V
 * @typedef {{readonly run: (args: A, context: Omit<SharedContext<V>, "access">,
 *   verdict: V | false | null | undefined) => R}} SharedQuery
 */

/**
 * A command or a query. Other functions of the machine can call its `run`. If that throws, its changes are undone.
 * @template A
 * @template R
 * @template [C=Context]
 * @typedef {{readonly run: (args: A, context: C) => R}} MachineFunction
 */

/**
 * A command or a task. `with` returns the call for a timer, a message or a reply.
 * @template {"command" | "task"} K
 * @template A
 * @template R
 * @typedef {MachineFunction<A, R> & {readonly with: (...args: Arguments<A>) => Invocation<K>}} Callable
 */

/**
 * @template {Fields} F
 * @typedef {Omit<SignatureOptions<F, void>, "returns">} HookOptions
 */

/**
 * Emits an event. Watchers select events by `key`, which is the case's name if it is absent or empty.
 * @template F
 * @typedef {((...args: {[K in keyof F]: [Infer<F[K]>] extends [void]
 *     ? [tag: K, value?: undefined, key?: string]
 *     : [tag: K, value: Infer<F[K]>, key?: string]}[keyof F]) => void)
 *   & {readonly type: Type<VariantOf<F>>}} Emit
 */

/**
 * @template {object} T
 * @param {Kind} kind
 * @param {T} exported
 * @param {unknown} options
 * @param {unknown} [run]
 */
function declare(kind, exported, options, run) {
  declarations.set(exported, { kind, options, run, order: declarations.size });
  return exported;
}

/**
 * @template {"command" | "task"} K
 * @template A, R
 * @param {K} kind
 * @param {unknown} options
 * @param {(args: A, context: Context) => R} run
 * @returns {Callable<K, A, R>}
 */
function declareCallable(kind, options, run) {
  /** @type {Callable<K, A, R>} */
  const callee = {
    run: (args, context) => atomically(callee, args, () => run(args, context)),
    with: (...args) => ({ kind, callee, args: args[0] }),
  };
  return declare(kind, callee, options, run);
}

/**
 * Declares a table.
 * @template K
 * @template V
 * @param {string} name
 * @param {Type<K, any>} key An integer, bool, string, bytes, enum, timestamp, date, decimal, uuid, or a tuple.
 * @param {Type<V, any>} value
 * @param {never} [extra]
 * @returns {Table<K, V>}
 */
export function table(name, key, value, extra) {
  if (extra !== undefined) throw surplus("table(name, key, value)", extra);
  return newTable(name, key, value);
}

/**
 * Declares a command, which has the name of its export. If it throws, its changes are undone.
 * @template {Fields} [F={}]
 * @template [R=void]
 * @param {SignatureOptions<F, R>} options
 * @param {NoInfer<(args: RecordOf<F>, context: Context) => R>} run
 * @returns {Callable<"command", RecordOf<F>, R>}
 */
export function command(options, run) {
  return declareCallable("command", options, run);
}

/**
 * Declares a task, which has the name of its export. It is like a command without an answer, but only the
 * machine's own timers and replies can call it, and the interface does not list it.
 * @template {Fields} [F={}]
 * @param {HookOptions<F> & {formerly?: string | string[]}} options `formerly` has the names in waiting calls.
 * @param {NoInfer<(args: RecordOf<F>, context: Context) => void>} run
 * @returns {Callable<"task", RecordOf<F>, void>}
 */
export function task(options, run) {
  return declareCallable("task", options, run);
}

/**
 * Declares a command of another machine, for `context.send`.
 * @template {Fields} [F={}]
 * @template [R=void]
 * @param {string} name
 * @param {SignatureOptions<F, R>} options
 * @returns {Remote<F, R>}
 */
export function remote(name, options) {
  return new Remote(name, options);
}

/**
 * Declares a query, which has the name of its export and cannot change the machine.
 *
 * The option `access` gets the caller, and returns a verdict of at most 1 KiB of JSON. `false`, `null` and
 * `undefined` refuse the call. `run` then gets `context.access` instead of the caller, in another instance, so all
 * callers with an equal verdict share it.
 * @template {Fields} [F={}]
 * @template [R=void]
 * @template [V=never]
 * @param {SignatureOptions<F, R> & {access?: (args: NoInfer<RecordOf<F>>, context: QueryContext) => V}} options
 * @param {NoInfer<(args: RecordOf<F>,
 *   context: [V] extends [never] ? QueryContext : SharedContext<Granted<V>>) => R>} run
 * @returns {[V] extends [never]
 *   ? MachineFunction<RecordOf<F>, R, QueryContext>
 *   : SharedQuery<RecordOf<F>, R, Granted<V>>}
 */
export function query(options, run) {
  /** @type {any} */
  const callee = isObject(options) && "access" in options ? calledWithVerdict(run) : { run };
  return declare("query", callee, options, run);
}

/**
 * Declares the hook that creates the machine. Its arguments are the machine's configuration.
 * @template {Fields} [F={}]
 * @param {HookOptions<F>} options
 * @param {(args: RecordOf<F>, context: Context) => void} run
 * @returns {{readonly init: (args: RecordOf<F>, context: Context) => void}}
 */
export function onInit(options, run) {
  return declare("init", { init: run }, options, run);
}

/**
 * Declares the hook that runs when this module replaces the one with the digest `context.previous`.
 * @template {Fields} [F={}]
 * @param {HookOptions<F>} options
 * @param {(args: RecordOf<F>, context: Context & {previous: string}) => void} run
 * @returns {{readonly upgrade: (args: RecordOf<F>, context: Context & {previous: string}) => void}}
 */
export function onUpgrade(options, run) {
  return declare("upgrade", { upgrade: run }, options, run);
}

/**
 * Declares the hook that runs when a lease has expired, or a client has revoked it. The leases and sessions of
 * clients also end here, usually without keys.
 * @param {(ended: {lease: bigint, keys: string[]}, context: Context) => void} run
 */
export function onLeaseEnded(run) {
  return declare("leaseEnded", { leaseEnded: run }, {}, run);
}

/**
 * Declares the machine's events, and returns the function that emits them. Export that function.
 * @template {Fields} F
 * @param {F} cases
 * @param {string} [description]
 * @returns {Emit<F>}
 */
export function events(cases, description) {
  /** @type {AnyType} */
  const type = t.variant("event", cases, description);
  /** @type {Map<string, any>} */
  const names = new Map(type.definition?.members.map(({ key, name }) => [key, name]));
  /** @type {(event: unknown) => Bytes} */
  const encode = accelerate("write", planOf(type), "", (each) => toUtf8(encodeOutput(type, each, "event")));
  /** @type {(key: string) => Bytes} */
  const encodeKey = accelerate("writeText", undefined, "", keyBytes);
  /**
   * One object for all events, which saves fuel.
   * @type {{tag?: unknown, value?: unknown}}
   */
  const event = { tag: undefined, value: undefined };
  /** @type {(tag: any, value?: unknown, key?: string) => void} */
  const emit = (tag, value, key) => {
    const call = current && !current.isQuery ? current : writing("emit");
    if (call.machine.event !== type) throw new TypeError("the machine must export the result of `events`");
    event.tag = tag;
    event.value = value;
    const json = encode(event);
    call.host.events.emit(encodeKey(!key && (key === undefined || key === "") ? names.get(tag) : key), json);
  };
  return declare("events", Object.assign(emit, { type }), type);
}

/**
 * Declares the machine's description, and the name of its package in WIT (`local:machine` by default).
 * @param {{package?: string, description?: string}} options
 */
export function metadata(options) {
  return declare("metadata", { ...options }, options);
}

/**
 * Returns the `behavior` of a component. `statehouse module build` calls it, and so reports mistakes.
 * @param {object} module
 * @param {object} imports
 */
export function connect(module, imports) {
  const machine = new Machine(module);
  for (const [value, { kind }] of declarations) {
    const isExported = kind === "task" ? machine.exported.has(value) : machine.singles.has(kind);
    if (kind !== "command" && kind !== "query" && !isExported) {
      throw new TypeError(
        `the machine declares ${kind === "task" ? "a task" : kind} but does not export it: write \`export const\` before it`,
      );
    }
  }
  machine.tables.complete([...declaredTables.values()]);
  checkImport(machine.queries.values(), "access" in imports);
  const host = hostOf(imports);
  return {
    apply: machine.apply.bind(machine, host),
    query: machine.query.bind(machine, host),
    // The engine may pass commands and queries as `Bytes`.
    "statehouse.takesStrings": true,
  };
}
