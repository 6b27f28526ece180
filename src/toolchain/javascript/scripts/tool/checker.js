// Checks the types of the project in the current folder, for `statehouse module dev`.
//
// Each line of the standard input asks for a check. Its answer is one line: the errors as a JSON string,
// which is empty if there are none. The program stays in memory, so a check covers only the files that a save
// affects.

import { createRequire } from "node:module";
import { createInterface } from "node:readline";

import { Failure } from "./failure.js";
import { findPackage, readJson, versionOf } from "./packages.js";
import { checkTypes } from "./typescript.js";
import { findWorkspace } from "./workspace.js";

/** @import * as TypeScript from "typescript" */

/** The error for a source outside of `rootDir`, which only matters for the layout of the output. */
const OUTSIDE_ROOT = 6059;
/** Later versions are native programs, which start quickly and have another API. */
const MAJOR_MAX = 6;

/** @type {{settings: string, builder: TypeScript.SemanticDiagnosticsBuilderProgram} | undefined} */
let last;

/**
 * Returns a host that takes unchanged files from the former program, instead of parsing them again.
 * @param {typeof TypeScript} ts
 * @param {TypeScript.CompilerOptions} options
 * @param {TypeScript.Program | undefined} former
 */
function reusingHost(ts, options, former) {
  const host = ts.createIncrementalCompilerHost(options);
  const parse = host.getSourceFile;
  host.getSourceFile = (name, how, onError, mustBeNew) => {
    const known = mustBeNew ? undefined : former?.getSourceFile(name);
    // A change of package.json can turn a module into CommonJS. A duplicate package only refers to another.
    const fits =
      known && known.impliedNodeFormat === Object(how).impliedNodeFormat && !("redirectInfo" in known);
    return fits && known.text === host.readFile(name) ? known : parse(name, how, onError, mustBeNew);
  };
  return host;
}

/**
 * Returns the errors as `tsc` prints them.
 * @param {typeof TypeScript} ts
 * @param {TypeScript.ParsedCommandLine} config
 */
function checkInMemory(ts, config) {
  const { options, fileNames: rootNames, projectReferences = [] } = config;
  const settings = JSON.stringify([ts.version, options]);
  const former = last?.settings === settings ? last.builder : undefined;
  const host = reusingHost(ts, options, former?.getProgram());
  // Without the former program, every import is resolved again, so a newly installed package is found.
  const program = ts.createProgram({ rootNames, options, projectReferences, host });
  const builder = ts.createSemanticDiagnosticsBuilderProgram(program, host, former);
  last = { settings, builder };
  const errors = [
    ...ts.getConfigFileParsingDiagnostics(config),
    ...builder.getSyntacticDiagnostics(),
    ...builder.getOptionsDiagnostics().filter(({ code }) => code !== OUTSIDE_ROOT),
    ...builder.getGlobalDiagnostics(),
  ];
  const found = errors.length > 0 ? errors : builder.getSemanticDiagnostics();
  return ts
    .formatDiagnostics(
      found.filter(({ code }) => code !== OUTSIDE_ROOT),
      host,
    )
    .trimEnd();
}

/** @returns {typeof TypeScript | undefined} The installed compiler, if this process can run it. */
function loadCompiler() {
  const [folder, version = ""] = [findPackage("typescript"), versionOf("typescript")];
  const ts = folder && Number.parseInt(version, 10) <= MAJOR_MAX && createRequire(import.meta.url)(folder);
  // Node.js keeps the version that it has loaded first.
  return ts?.version === version ? ts : undefined;
}

async function check() {
  const ts = loadCompiler();
  const file = ts?.findConfigFile(process.cwd(), ts.sys.fileExists);
  if (ts && file) {
    // `tsc` reports an unreadable file below.
    const host = { ...ts.sys, onUnRecoverableConfigFileDiagnostic: () => undefined };
    const config = ts.getParsedCommandLineOfConfigFile(file, { noEmit: true }, host);
    if (config) return checkInMemory(ts, config);
  }
  await checkTypes({ workspace: await findWorkspace(), manifest: readJson("package.json") });
  return "";
}

for await (const _ of createInterface({ input: process.stdin })) {
  const errors = await check().catch((error) => {
    if (error instanceof Failure) return error.message;
    throw error;
  });
  console.log(JSON.stringify(errors));
}
