// Turns a bundle into a component with componentize-js, for projects of releases up to 0.2. That tool runs the top
// level of all modules in SpiderMonkey, and stores the resulting memory.

import * as fs from "node:fs";
import { join } from "node:path";

import { framesOf } from "../guest/crash.js";
import { Failure } from "./failure.js";
import { BUNDLE, FOLDER } from "./origins.js";
import { SPIDERMONKEY, findProgram } from "./packages.js";
import { run } from "./run.js";

/** @import { Origins } from "../guest/crash.js" */
/** @import { Project } from "./main.js" */

const CONTRACT = "wit/machine.wit";
/** The folder of the component's own world, `guest`. */
const WIT = join(FOLDER, "wit");

/**
 * Writes the world `guest`: the project's world, and those optional imports that the bundle has. The tool adds
 * all imports of a world, and each optional one raises the cluster version that the component needs.
 * @param {Project} project
 * @param {string} code
 */
function writeWorld({ world, optionalImports }, code) {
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
    "}",
  ];
  fs.mkdirSync(join(WIT, "deps"), { recursive: true });
  fs.writeFileSync(join(WIT, "deps/machine.wit"), contract);
  fs.writeFileSync(join(WIT, "world.wit"), `${lines.join("\n")}\n`);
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
  const message = /bundle\.js:\d+:\d+ (?:Unsupported: )?(.*)/.exec(output)?.[1];
  if (message === undefined) return undefined;
  const [frame] = framesOf(output, origins);
  return frame ? `${frame.position}: ${message}` : message;
}

/**
 * @param {Project} project
 * @param {{code: string, origins: Origins}} bundle
 */
export async function componentize(project, { code, origins }) {
  writeWorld(project, code);
  const program = findProgram("componentize-js");
  if (!program) throw new Failure(`${SPIDERMONKEY} of package.json has no program: run \`npm install\``);
  const options = [BUNDLE, "-w", WIT, "-n", "guest", "-d", "http", "fetch-event", "-o", project.component];
  const { isOk, output } = await run(program, options);
  if (!isOk) {
    const line = explain(output, origins);
    if (!line) process.stderr.write(output);
    throw new Failure(line ?? `${program} failed; its output is above`);
  }
}
