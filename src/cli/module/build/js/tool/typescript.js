// Finds the sources of a project in TypeScript, and checks their types. The output of `tsc` is never bundled.

import * as fs from "node:fs";
import { basename, join, relative, resolve } from "node:path";

import { Failure } from "./failure.js";
import { FOLDER } from "./origins.js";
import { dependenciesOf, findProgram } from "./packages.js";
import { run } from "./run.js";
import { addCommand } from "./workspace.js";

/** @typedef {Omit<import("./main.js").Project, "machine">} Project */

/** The error for a source outside of `rootDir`, which only matters for the layout of the output. */
const OUTSIDE_ROOT = "error TS6059:";

/**
 * @param {Project} project
 * @param {string[]} options
 * @param {{signal?: AbortSignal}} [settings]
 */
async function tsc({ workspace, manifest }, options, settings) {
  // Yarn's Plug'n'Play has no node_modules, and runs programs itself.
  if (workspace.manager === "yarn" && fs.existsSync(join(workspace.root, ".pnp.cjs"))) {
    const scope = "typescript" in dependenciesOf(manifest) ? [] : ["--top-level"];
    return run("yarn", ["run", "--binaries-only", ...scope, "tsc", ...options], settings);
  }
  const program = findProgram("tsc");
  if (!program) throw new Failure(`TypeScript is missing: run \`${addCommand(workspace)} -D typescript\``);
  return run(program, options, settings);
}

/**
 * Returns the one machine.ts among the files of tsconfig.json.
 * @param {Project} project
 */
export async function listedMachine(project) {
  const { stdout } = await tsc(project, ["--listFilesOnly"]);
  const files = stdout.split("\n").filter((file) => /^machine\.tsx?$/.test(basename(file)));
  const [first, ...others] = files
    .map((file) => relative(".", file))
    .filter((file) => !file.includes("node_modules/"));
  if (others.length === 0) return first;
  throw new Failure(
    `the machine could be ${first} or ${others[0]}: export one of them from a new ./machine.ts`,
  );
}

/**
 * Returns the patterns of `paths` in tsconfig.json.
 * @param {Project} project
 */
export async function aliasesOf(project) {
  if (!project.isTypeScript) return [];
  const { isOk, stdout } = await tsc(project, ["--showConfig"]);
  return isOk ? Object.keys(JSON.parse(stdout).compilerOptions?.paths ?? {}) : [];
}

/**
 * @param {Project} project
 * @param {AbortSignal} signal
 */
export async function checkTypes(project, signal) {
  const check = (/** @type {string} */ record, /** @type {string[]} */ more) =>
    tsc(
      project,
      ["--noEmit", "--pretty", "false", "--incremental", "--tsBuildInfoFile", join(FOLDER, record), ...more],
      { signal },
    );
  let checked = await check("types.tsbuildinfo", []);
  if (checked.output.includes(OUTSIDE_ROOT)) checked = await check("all.tsbuildinfo", ["--rootDir", "/"]);
  if (!checked.isOk) throw new Failure(`\`tsc\` failed:\n${checked.output.trimEnd()}`);
}

/**
 * Returns the source from which `tsc` has written a file, beside it or into the project's folder `build`.
 * @param {string} file
 */
function sourceOf(file) {
  const inBuild = relative("build", file);
  const places = inBuild.startsWith("..") ? [file] : [resolve(inBuild), resolve("src", inBuild)];
  const candidates = places.flatMap((place) => [place.replace(/js$/, "ts"), place]);
  return candidates.find((candidate) => fs.existsSync(candidate)) ?? file;
}

/**
 * Resolves an import of "./rules.js" to rules.ts, as `tsc` does. The bundler would prefer an old output.
 * @type {import("esbuild").Plugin}
 */
export const sourcesFirst = {
  name: "sources",
  setup(build) {
    build.onResolve({ filter: /\.[cm]?js$/ }, async ({ path, importer, kind, resolveDir }) => {
      if (!/\.[cm]?tsx?$/.test(importer)) return undefined;
      // Without an importer, this does not come back here.
      const found = await build.resolve(path, { kind, resolveDir });
      if (found.external || !found.path.endsWith("js") || found.path.includes("node_modules/"))
        return undefined;
      const source = sourceOf(found.path);
      return source === found.path ? undefined : { path: source };
    });
  },
};
