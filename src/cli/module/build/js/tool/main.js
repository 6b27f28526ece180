// Bundles the machine of the project in the current folder:
//
//     node main.js js|ts stored|resident COMPONENT OPTIONAL_IMPORT...
//
// `statehouse module build` copies this folder and `../guest` into the project's build/statehouse, and runs this
// file. It then stores build/statehouse/bundle.js in QuickJS, unless the project keeps SpiderMonkey: for that
// engine, this program writes COMPONENT. If the build fails, the reason is the standard output.

import * as fs from "node:fs";
import { join, relative } from "node:path";

import { POLYFILLS, bundle, survey } from "./bundle.js";
import { componentize } from "./componentize.js";
import { Failure } from "./failure.js";
import { LIBRARY, libraryImports } from "./library.js";
import { BUNDLE, FOLDER } from "./origins.js";
import { SPIDERMONKEY, dependenciesOf, findProgram, install, readJson } from "./packages.js";
import { WEB_GLOBALS, polyfillsOf } from "./polyfills.js";
import { run } from "./run.js";

/**
 * @typedef {object} Project
 * @property {any} manifest The contents of `package.json`.
 * @property {string} machine The file of the machine's module.
 * @property {string} world
 * @property {string[]} optionalImports The interfaces that only the extended worlds have.
 * @property {boolean} isQuickJs Otherwise the engine is SpiderMonkey, as in projects of releases up to 0.2.
 * @property {string} component The file to write for SpiderMonkey.
 */

/**
 * Returns the path of a file as a string for an `import` in `FOLDER`.
 * @param {string} file
 */
function specifier(file) {
  return JSON.stringify(`./${relative(FOLDER, file)}`);
}

/**
 * Writes the modules that prepare the globals and then wrap the machine. Returns the path of the entry.
 * @param {Project} project
 * @param {import("../guest/intl.js").Locales} locales
 * @param {string[]} imports The interfaces that the library of a typed project needs.
 */
function writeEntry({ machine, world, isQuickJs }, locales, imports) {
  const setup = [
    `export { engine } from "./guest/${isQuickJs ? "quickjs/engine" : "spidermonkey"}.js";`,
    'import "./guest/guards.js";',
    'import { guardIntl } from "./guest/intl.js";',
    'import { stage } from "./guest/stage.js";',
    'export { exportsOf } from "./guest/exports.js";',
    POLYFILLS,
    `guardIntl(${JSON.stringify(locales)});`,
    'stage.name = "import";',
  ];
  const typed = [
    ...imports.map((name) => `import * as ${name} from "statehouse:machine/${name}@0.1.0";`),
    `import { connect } from ${specifier(LIBRARY)};`,
    `const machine = { behavior: connect(module, { ${imports.join(", ")} }) };`,
  ];
  const entry = [
    'import { engine, exportsOf } from "./setup.js";',
    `import * as module from ${specifier(machine)};`,
    ...(fs.existsSync(LIBRARY) ? typed : ["const machine = module;"]),
    `export const { behavior, snapshot } = exportsOf(machine, engine, ${world === "resident"});`,
  ];
  fs.writeFileSync(join(FOLDER, "setup.js"), setup.join("\n"));
  fs.writeFileSync(join(FOLDER, "entry.js"), entry.join("\n"));
  return join(FOLDER, "entry.js");
}

/** @param {Project} project */
async function build(project) {
  if (!fs.existsSync(project.machine)) {
    throw new Failure(`${project.machine} is missing: it is the module that exports the machine`);
  }
  if (project.world === "resident" && fs.existsSync(LIBRARY)) {
    throw new Failure(
      `${LIBRARY} keeps its tables in the host's store: set \`world = "stored"\` in statehouse.toml`,
    );
  }
  const surveyed = await survey(project, [...WEB_GLOBALS.keys()]);
  const { files, locales } = await polyfillsOf(project, surveyed);
  const entry = writeEntry(project, locales, libraryImports(surveyed));
  const bundled = await bundle(project, entry, files);
  fs.writeFileSync(BUNDLE, bundled.code);
  if (!project.isQuickJs) await componentize(project, bundled);
}

/**
 * Runs TypeScript's compiler. Returns its failure instead of throwing it.
 * @param {string[]} options
 * @param {AbortSignal} signal
 */
async function compile(options, signal) {
  const tsc = findProgram("tsc");
  if (!tsc) return new Failure("TypeScript is missing: run `npm install --save-dev typescript`");
  try {
    const { isOk, output } = await run(tsc, options, { signal });
    return isOk ? undefined : new Failure(`\`tsc\` failed:\n${output.trimEnd()}`);
  } catch (error) {
    return error;
  }
}

/** @param {Omit<Project, "machine">} project */
async function buildTypeScript(project) {
  const stop = new AbortController();
  if (!fs.existsSync("machine.ts")) {
    // tsconfig.json may keep the sources elsewhere.
    const failure = await compile([], stop.signal);
    if (failure) throw failure;
    return build({ ...project, machine: "build/machine.js" });
  }
  // The bundler reads TypeScript itself, so the types are checked meanwhile.
  const incremental = ["--incremental", "--tsBuildInfoFile", join(FOLDER, "types.tsbuildinfo")];
  const checked = compile(["--noEmit", ...incremental], stop.signal);
  await build({ ...project, machine: "machine.ts" }).catch((error) => {
    stop.abort();
    throw error;
  });
  const failure = await checked;
  if (failure) throw failure;
}

try {
  const [language, world = "", component = "", ...optionalImports] = process.argv.slice(2);
  const manifest = readJson("package.json");
  await install(manifest);
  const isQuickJs = !(SPIDERMONKEY in dependenciesOf(manifest));
  const project = { manifest, world, optionalImports, component, isQuickJs };
  await (language === "ts" ? buildTypeScript(project) : build({ ...project, machine: "machine.js" }));
} catch (error) {
  if (!(error instanceof Failure)) throw error;
  console.log(error.message);
  process.exitCode = 1;
}
