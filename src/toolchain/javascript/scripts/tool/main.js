// Bundles the machine of the project in the current folder:
//
//     node main.js [--no-install] [--no-types] [--misjudges-access] \
//         js|ts stored|resident OPTIONAL_IMPORT...
//
// `statehouse module build` copies this folder and `../guest` into the project's build/statehouse, and runs this
// file. It then stores build/statehouse/bundle.js in QuickJS. If the build fails, the reason is the standard output.

import * as fs from "node:fs";
import { join, relative } from "node:path";
import { parseArgs } from "node:util";

import { POLYFILLS, bundle, survey } from "./bundle.js";
import { Failure } from "./failure.js";
import { findLibrary, libraryImports } from "./library.js";
import { BUNDLE, FOLDER } from "./origins.js";
import { readJson, refuseComponentizeJs } from "./packages.js";
import { WEB_GLOBALS, polyfillsOf } from "./polyfills.js";
import { checkTypes, listedMachine } from "./typescript.js";
import { findWorkspace, install } from "./workspace.js";

/**
 * @typedef {object} Project
 * @property {any} manifest The contents of `package.json`.
 * @property {string} machine The file of the machine's module.
 * @property {import("./workspace.js").Workspace} workspace
 * @property {boolean} isTypeScript
 * @property {boolean} misjudgesAccess Whether an earlier attempt has guessed wrongly about the import `access`.
 * @property {string} world
 * @property {string[]} optionalImports The interfaces that only the extended worlds have.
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
 * @param {string | undefined} library The folder of the guest library.
 * @param {string[]} imports The interfaces that the library of a typed project needs.
 */
function writeEntry({ machine, world }, locales, library, imports) {
  const setup = [
    'export { engine } from "./guest/quickjs/engine.js";',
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
    `import { connect } from ${specifier(`${library}guest.js`)};`,
    `const machine = { behavior: connect(module, { ${imports.join(", ")} }) };`,
  ];
  const entry = [
    'import { engine, exportsOf } from "./setup.js";',
    `import * as module from ${specifier(machine)};`,
    ...(library ? typed : ["const machine = module;"]),
    `export const { behavior, snapshot } = exportsOf(machine, engine, ${world === "resident"});`,
  ];
  fs.writeFileSync(join(FOLDER, "setup.js"), setup.join("\n"));
  fs.writeFileSync(join(FOLDER, "entry.js"), entry.join("\n"));
  return join(FOLDER, "entry.js");
}

/** @param {Project} project */
async function build(project) {
  const surveyed = await survey(project, [...WEB_GLOBALS.keys()]);
  const library = findLibrary(surveyed);
  if (project.world === "resident" && library) {
    throw new Failure(
      `${library}guest.js keeps its tables in the host's store: set \`world = "stored"\` in statehouse.toml`,
    );
  }
  const { files, locales } = await polyfillsOf(project, surveyed);
  const imports = library ? libraryImports(surveyed, library, project.misjudgesAccess) : [];
  const entry = writeEntry(project, locales, library, imports);
  fs.writeFileSync(BUNDLE, await bundle(project, entry, files));
}

/** @param {Omit<Project, "machine">} project */
async function findMachine(project) {
  const name = project.isTypeScript ? "machine.ts" : "machine.js";
  const usual = [name, `src/${name}`].find((file) => fs.existsSync(file));
  const found = usual ?? (project.isTypeScript && (await listedMachine(project)));
  if (found) return found;
  throw new Failure(`${name} or src/${name} is missing: it is the module that exports the machine`);
}

/** @param {Project} project */
async function buildTypeScript(project) {
  const stop = new AbortController();
  // The bundler reads TypeScript itself, so the types are checked meanwhile.
  const checked = checkTypes(project, stop.signal).catch((error) => error);
  await build(project).catch((error) => {
    stop.abort();
    throw error;
  });
  const failure = await checked;
  if (failure) throw failure;
}

try {
  const { values: flags, positionals } = parseArgs({ strict: false });
  const [language, world = "", ...optionalImports] = positionals;
  const manifest = readJson("package.json");
  refuseComponentizeJs(manifest);

  const settings = {
    manifest,
    workspace: await findWorkspace(),
    world,
    optionalImports,
    isTypeScript: language === "ts",
    misjudgesAccess: Boolean(flags["misjudges-access"]),
  };
  if (!flags["no-install"]) await install(settings.workspace, manifest);

  const project = { ...settings, machine: await findMachine(settings) };
  await (project.isTypeScript && !flags["no-types"] ? buildTypeScript(project) : build(project));
} catch (error) {
  if (!(error instanceof Failure)) throw error;
  console.log(error.message);
  process.exitCode = 1;
}
