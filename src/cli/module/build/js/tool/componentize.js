// Turns a bundle into a component with an engine's tool, which runs the top level of all modules and stores the
// resulting memory.

import * as fs from "node:fs";
import { join } from "node:path";

import { framesOf } from "../guest/crash.js";
import { Failure } from "./failure.js";
import { flatten } from "./flatten.js";
import { FOLDER } from "./origins.js";
import { QUICKJS, findProgram, versionOf } from "./packages.js";
import { run } from "./run.js";

/** @import { Origins } from "../guest/crash.js" */
/** @import { Project } from "./main.js" */

/** The version that the files of `guest/quickjs` are written for. Earlier ones round 64-bit numbers. */
const QUICKJS_VERSION = "0.5.0";
const INSTALL = `run \`npm install --save-dev --save-exact ${QUICKJS}@${QUICKJS_VERSION}\``;
const BUNDLE = join(FOLDER, "bundle.js");
const CONTRACT = "wit/machine.wit";
/** The folder of the component's own world, `guest`. */
const WIT = join(FOLDER, "wit");

const RANDOM = `package wasi:random@0.2.12 {
  interface random {
    get-random-bytes: func(len: u64) -> list<u8>;
    get-random-u64: func() -> u64;
  }
}`;

/**
 * Writes the world `guest`: the project's world, and those optional imports that the bundle has. The tools add
 * all imports of a world, and each optional one raises the cluster version that the component needs.
 * @param {Project} project
 * @param {string} code
 */
function writeWorld({ world, optionalImports, isQuickJs }, code) {
  const remedy = "copy it from a project of `statehouse module new`";
  if (!fs.existsSync(CONTRACT)) throw new Failure(`${CONTRACT} is missing: ${remedy}`);
  const contract = fs.readFileSync(CONTRACT, "utf8");
  const isImported = (/** @type {string} */ name) =>
    new RegExp(`(?:from|import) "statehouse:machine/${name}@`).test(code);
  const used = optionalImports.filter(isImported);
  const lacking = used.find((name) => !new RegExp(`^interface ${name}\\b`, "m").test(contract));
  if (lacking) {
    throw new Failure(
      `${CONTRACT} is of an earlier release and lacks the interface \`${lacking}\`: ${remedy}`,
    );
  }
  const lines = [
    "package local:guest;",
    "world guest {",
    `  include statehouse:machine/${world}@0.1.0;`,
    ...used.map((name) => `  import statehouse:machine/${name}@0.1.0;`),
    ...(isQuickJs ? ["  import wasi:random/random@0.2.12;", "}", RANDOM] : ["}"]),
  ];
  fs.mkdirSync(join(WIT, "deps"), { recursive: true });
  fs.writeFileSync(join(WIT, "deps/machine.wit"), contract);
  fs.writeFileSync(join(WIT, "world.wit"), `${lines.join("\n")}\n`);
}

/**
 * @param {string} component
 * @returns {[string, string[]]}
 */
function quickJs(component) {
  const [program, version] = [findProgram(QUICKJS), versionOf(QUICKJS)];
  if (!program) throw new Failure(`${QUICKJS} is missing: ${INSTALL}`);
  if (!version?.startsWith("0.5.")) throw new Failure(`${QUICKJS} is version ${version}: ${INSTALL}`);
  return [program, ["--sync", "--wit", WIT, "--world", "guest", "--js", BUNDLE, "--output", component]];
}

/**
 * @param {string} component
 * @returns {[string, string[]]}
 */
function spiderMonkey(component) {
  const program = findProgram("componentize-js");
  if (!program) throw new Failure(`package.json lists no JavaScript engine: ${INSTALL}`);
  return [program, [BUNDLE, "-w", WIT, "-n", "guest", "-d", "http", "fetch-event", "-o", component]];
}

/**
 * Explains a failure at the top level of a module in one line, if the tool's output shows one.
 * @param {string} output
 * @param {Origins} origins
 */
function explain(output, origins) {
  const host = /`(statehouse:machine\/[\w-]+)@[\d.]+(?:#|::)([\w-]+)`/.exec(output);
  if (host) {
    return `\`${host[2]}\` of ${host[1]} is called at import, when there is no host: call it in a command or a query`;
  }
  const thrown = /module evaluation: (?:Error: )?(.*)|bundle\.js:\d+:\d+ (?:Unsupported: )?(.*)/.exec(output);
  if (!thrown) return undefined;
  const message = thrown[1] ?? thrown[2];
  const [frame] = framesOf(output, origins);
  return frame ? `${frame.position}: ${message}` : message;
}

/**
 * @param {Project} project
 * @param {{code: string, origins: Origins}} bundle
 */
export async function componentize(project, { code, origins }) {
  const { isQuickJs, component } = project;
  writeWorld(project, code);
  fs.writeFileSync(BUNDLE, code);
  const [program, options] = (isQuickJs ? quickJs : spiderMonkey)(component);
  const { isOk, output } = await run(program, options);
  if (!isOk) {
    const line = explain(output, origins);
    if (!line) process.stderr.write(output);
    throw new Failure(line ?? `${program} failed; its output is above`);
  }
  // A component of another layout is also correct, but only nodes after release 0.2 run it.
  const flat = isQuickJs && flatten(fs.readFileSync(component));
  if (flat) fs.writeFileSync(component, flat);
}
