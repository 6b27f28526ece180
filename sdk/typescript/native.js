// The codec and the tables inside the engine of `statehouse module build`, which take a fraction of the fuel.
// They handle only canonical JSON and plain values, and leave anything else to this library, which defines
// the results and has all messages. Node.js and other engines lack them.

import { Decimal } from "./decimal.js";
import { fromBinary, fromUtf8, textToBinary, toBinary } from "./json.js";

/** @import { Host, Store } from "./call.js" */
/** @import { AnyType, Member } from "./codec.js" */

/**
 * Bytes as the host passes them. A string has one character for each byte, and is much cheaper in the engine.
 * @typedef {Uint8Array | string} Bytes
 */

/**
 * `readRow` also takes defaults and former names, and `writeRow` keeps the order of maps.
 * The key of a record is that of its fields, for an index.
 * `writeAnswer` returns text or an array, and `writeText` the UTF-8 of a string.
 * @typedef {"read" | "readRow" | "readKey" | "write" | "writeRow" | "writeAnswer" | "writeKey" |
 *   "writeText"} Operation
 */

/** @typedef {object | undefined} Plan A type as the engine knows it. */

/** @typedef {Omit<import("./changes.js").Changes, "follow"> & {follow: AnyFollow}} AnyChanges */
/** @typedef {(...row: Parameters<import("./changes.js").Changes["follow"]>) => unknown} AnyFollow */

/**
 * The engine follows the values of one call at a time, and its methods of tables work only during that call.
 * @typedef {AnyChanges & {begin(call: object | undefined, isQuery: boolean): void, end(): void}}
 *   NativeChanges
 */

/**
 * `guests/quickjs/tables/table.c` defines the arguments.
 * @typedef {object} NativeTables
 * @property {(rows: object, source: unknown, writes: object, parts: unknown[]) => object | undefined} table
 * @property {(name: string, table: object, index: number | undefined, general: unknown) => unknown} method
 * @property {(table: object) => void} accept
 */

/**
 * @typedef {object} Native
 * @property {(kind: string, members: unknown[][], prototype?: object) => Plan} plan
 * @property {<F>(operation: Operation, plan: Plan, prefix: string, general: F) => F} accelerate
 * @property {(binary: string) => Uint8Array} toArray
 * @property {(fields: Plan, indexPrefix: string, values: Plan, rowPrefix: string, tag: string) =>
 *   (entry: string) => any} entryReader
 * @property {NativeChanges} changes
 * @property {NativeTables} tables
 * @property {Store} store
 * @property {Host["events"]} events
 */

/** @type {Native | undefined} */
const native = Reflect.get(globalThis, Symbol.for("statehouse.codec.2"));

/**
 * Returns a function that does the same as `general`: it converts its first argument to or from bytes that begin
 * with `prefix`.
 * @type {Native["accelerate"]}
 */
export const accelerate = native?.accelerate ?? ((_operation, _plan, _prefix, general) => general);

/**
 * Returns a function that reads the row of an index's entry from the store. Its result is the row's value, or
 * `null` if the row needs the general codec or no longer has that entry.
 */
export const entryReader = native?.entryReader ?? (() => () => null);

export const nativeChanges = native?.changes;
export const nativeTables = native?.tables;

/**
 * Gives a table or an index the engine's methods, which pass all unusual cases to those of its class.
 * @param {object} object
 * @param {string[]} names
 * @param {object | undefined} table
 * @param {number} [index] The position of the index in the table.
 */
export function accelerateMethods(object, names, table, index) {
  if (!table || !nativeTables) return;
  for (const name of names) {
    const value = nativeTables.method(name, table, index, Reflect.get(object, name));
    Object.defineProperty(object, name, { value });
  }
}

/** @type {object[]} */
const models = [];

/**
 * Makes it cheaper to create objects that get these properties in this order. The engine has a shape for each stage
 * of such an object, and frees it with the last object that has it. So this keeps one object of each stage.
 * @param {object} prototype
 * @param {string[]} names
 */
export function keepShapes(prototype, names) {
  for (let count = 0; native && count <= names.length; count++) {
    const model = Object.create(prototype);
    for (const name of names.slice(0, count)) model[name] = undefined;
    models.push(model);
  }
}

/** @type {WeakMap<AnyType, Plan>} */
const plans = new WeakMap();

/**
 * @param {AnyType} type
 * @returns {Plan}
 */
export function planOf(type) {
  if (native && !plans.has(type)) {
    const names = type.kind === "result" ? ["ok", "err"] : [];
    const children = type.children.map((child, at) => ({
      key: names[at] ?? "",
      name: names[at] ?? "",
      type: child,
    }));
    plans.set(type, newPlan(type.kind, type.definition?.members ?? children));
  }
  return plans.get(type);
}

/**
 * @param {string} kind
 * @param {Member[]} members
 * @returns {Plan}
 */
export function newPlan(kind, members) {
  // Every object seems to have a field such as `constructor`.
  if (!native || (kind === "record" && members.some(({ key }) => key in Object.prototype))) return undefined;
  const rows = members.map(({ key, name, type }) => [
    key,
    name,
    planOf(type),
    textToBinary(type.defaultJson ?? ""),
    type.formerNames.at(-1) ?? "",
  ]);
  return native.plan(kind, rows, Decimal.prototype);
}

/**
 * Returns the plan of a function's arguments.
 * @param {import("./wit.js").AnySignature} signature
 */
export function argumentsPlan({ args, parameters }) {
  if (!plans.has(args)) plans.set(args, newPlan("record", parameters));
  return plans.get(args);
}

/**
 * Returns the plan of `{"NAME":{ARGUMENTS}}` as a variant.
 * @param {[name: string, {signature: import("./wit.js").AnySignature}][]} functions
 */
export function callsPlan(functions) {
  const cases = functions.map(([name, { signature }]) => [name, name, argumentsPlan(signature), "", ""]);
  return native?.plan("variant", cases, Decimal.prototype);
}

/** @param {Bytes} bytes */
export function arrayOf(bytes) {
  return typeof bytes === "string" ? (native?.toArray ?? fromBinary)(bytes) : bytes;
}

/**
 * @param {Bytes} bytes
 * @returns {string}
 */
export function binaryOf(bytes) {
  return typeof bytes === "string" ? bytes : toBinary(bytes);
}

/** @param {Bytes} bytes */
export function textOf(bytes) {
  return fromUtf8(arrayOf(bytes));
}

/**
 * Returns the host for a component's imports, whose `store` and `events` take only arrays.
 * @param {any} imports
 * @returns {Host}
 */
export function hostOf(imports) {
  if (native) return { ...imports, store: native.store, events: native.events };
  const { store, events } = imports;
  /** @type {(pair: {key: Uint8Array, value: Uint8Array}) => Bytes[]} */
  const flat = ({ key, value }) => [toBinary(key), value];
  /** @type {Pick<Host, "store" | "events">} */
  const adapted = {
    store: {
      get: (key) => store.get(fromBinary(key)),
      set: (key, value) => store.set(fromBinary(key), arrayOf(value)),
      delete: (key) => store.delete(fromBinary(key)),
      deleteSpan: (start, end) => store.deleteSpan(fromBinary(start), fromBinary(end)),
      scan: (start, end, limit, backward) =>
        store.scan(fromBinary(start), fromBinary(end), limit, backward).flatMap(flat),
    },
    events: { emit: (key, value) => events.emit("put", arrayOf(key), arrayOf(value)) },
  };
  return { ...imports, ...adapted };
}
