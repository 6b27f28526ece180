// The tables of a program: a typed machine whose functions only begin a session. `runner.wat` then runs the program.

import { engine } from "../../src/toolchain/javascript/scripts/guest/quickjs/engine.js";

import * as cursors from "statehouse:machine/cursors@0.1.0";
import * as events from "statehouse:machine/events@0.1.0";
import * as identity from "statehouse:machine/identity@0.1.0";
import * as leases from "statehouse:machine/leases@0.1.0";
import * as messages from "statehouse:machine/messages@0.1.0";
import * as profile from "statehouse:machine/profile@0.1.0";
import * as requests from "statehouse:machine/requests@0.1.0";
import * as store from "statehouse:machine/store@0.1.0";

import { t } from "../../sdk/typescript/codec.js";
import { command, connect, onInit, onUpgrade, query, task } from "../../sdk/typescript/guest.js";
import { parse } from "../../sdk/typescript/json.js";
import { argumentsPlan } from "../../sdk/typescript/native.js";
import { Signature } from "../../sdk/typescript/signature.js";
import { exportsOf } from "../../src/toolchain/javascript/scripts/guest/exports.js";
import { canonicalRequests } from "./requests.js";
import { Session } from "./session.js";
import { canonicalReaderOf, checked, fieldsOf, named, tableOf, typeOf, writerOf } from "./types.js";

/** @import { Program } from "./requests.js" */

const DECLARATIONS = { command, query, task, init: onInit, upgrade: onUpgrade };

/**
 * The build sets this global before the bundle. `src/toolchain/program/declarations.rs` writes it.
 * @type {any}
 */
const described = parse(Reflect.get(globalThis, "program"), 8);

for (const { name, type } of described.types) named.set(name, typeOf(type, name));

/** @type {Record<string, unknown>} */
const module = {};
/** @type {Program["tables"]} */
const tables = new Map();
for (const each of described.description.tables ?? []) {
  const table = tableOf(each);
  tables.set(each.name, table);
  module[`table ${each.name}`] = table.rows;
}

/** @type {Program} */
const program = {
  tables,
  callees: new Map(),
  event: named.get(described.event),
  canonical: canonicalRequests(tables),
};
const session = new Session(program);

/**
 * @param {keyof DECLARATIONS} kind
 * @param {any} described
 */
function declare(kind, { name, formerly, parameters = [], answer: answerType, error, fallible }) {
  const args = fieldsOf(parameters);
  const signature = new Signature(checked(name), { args });
  const writeArguments = writerOf(signature.args, argumentsPlan(signature));
  const answer = typeOf(answerType, name);
  const refusals = kind === "task" ? t.string : fallible ? typeOf(error, name) : undefined;
  const readResult = canonicalReaderOf(t.result(answer, t.none));
  const results = { name, answer, readResult, writeAnswer: writerOf(answer), error: refusals };
  /** @type {(values: unknown, context: any) => void} */
  const begin = (values, context) => {
    session.begin(results, context, `\0{"${name}":${writeArguments(values)}}\n`);
  };
  const options = formerly ? { args, formerly: formerly.map(checked) } : { args };
  const callee = /** @type {any} */ (DECLARATIONS[kind])(options, begin);
  if (kind === "command" || kind === "task") program.callees.set(name, { args: signature.args, callee });
  module[name] = callee;
}

for (const each of described.functions) declare(each.kind, each);
for (const each of described.description.tasks ?? []) declare("task", each);

const machine = connect(module, { cursors, events, identity, leases, messages, profile, requests, store });

/** @type {typeof machine} */
const runner = {
  ...machine,
  apply(position, input) {
    const answer = machine.apply(position, input);
    return session.input ?? answer;
  },
  query(view, request) {
    if (session.call) return session.step(view.index, view.time, /** @type {string} */ (request));
    if (request === '{"$describe":{}}') return described.wit;
    const answer = machine.query(view, request);
    return session.input ?? answer;
  },
};

export const { behavior } = exportsOf({ behavior: runner }, engine, false);

// A large call passes through many copies. This buffer is freed at once, and leaves room for them.
new ArrayBuffer(4 << 20);
