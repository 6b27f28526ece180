// Finds the sources of a project in TypeScript, and checks their types. The output of `tsc` is never bundled.

import * as fs from "node:fs";
import { basename, dirname, join, relative, resolve, sep } from "node:path";

import { Failure } from "./failure.js";
import { FOLDER } from "./origins.js";
import { dependenciesOf, findProgram, upward } from "./packages.js";
import { run } from "./run.js";
import { addCommand } from "./workspace.js";

/** @typedef {Omit<import("./main.js").Project, "machine">} Project */

/** The error for a source outside of `rootDir`, which only matters for the layout of the output. */
const OUTSIDE_ROOT = "error TS6059:";
/** The usual folders for the compiled files of a package. */
const OUTPUT_FOLDERS = ["dist", "build", "lib", "out"];
/** A checkout writes sources and committed output within this time, in any order. */
const CHECKOUT_MS = 1000;

/**
 * @param {Pick<Project, "workspace" | "manifest">} project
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
 * Returns the patterns of `paths` in tsconfig.json or jsconfig.json.
 * @param {Project} project
 */
export async function aliasesOf(project) {
  if (!project.isTypeScript) {
    // The bundler also follows these files in JavaScript, where no `tsc` can parse their comments.
    const file = ["tsconfig.json", "jsconfig.json"].find((name) => fs.existsSync(name));
    const [, paths = ""] = /"paths"\s*:\s*\{([^}]*)/.exec(file ? fs.readFileSync(file, "utf8") : "") ?? [];
    return paths.match(/(?<=")[^"]+(?="\s*:)/g) ?? [];
  }
  const { isOk, stdout } = await tsc(project, ["--showConfig"]);
  return isOk ? Object.keys(JSON.parse(stdout).compilerOptions?.paths ?? {}) : [];
}

/**
 * @param {Pick<Project, "workspace" | "manifest">} project
 * @param {AbortSignal} [signal]
 */
export async function checkTypes(project, signal) {
  const check = (/** @type {string} */ record, /** @type {string[]} */ more) =>
    tsc(
      project,
      ["--noEmit", "--pretty", "false", "--incremental", "--tsBuildInfoFile", join(FOLDER, record), ...more],
      signal && { signal },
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

/**
 * Returns the file of a folder that was changed last, among those that match.
 * @param {string} folder
 * @param {RegExp} pattern
 */
function newestIn(folder, pattern) {
  const names = fs.existsSync(folder) ? fs.readdirSync(folder, { recursive: true, encoding: "utf8" }) : [];
  const files = names.filter((name) => pattern.test(name)).map((name) => join(folder, name));
  const timed = files.map((file) => ({
    file,
    ms: fs.statSync(file, { throwIfNoEntry: false })?.mtimeMs ?? 0,
  }));
  return timed.sort((a, b) => b.ms - a.ms)[0];
}

/**
 * Refuses the compiled files of a sibling whose sources have changed since.
 * @param {string[]} files The bundled files outside of node_modules.
 */
export function checkSiblings(files) {
  const outputs = files.flatMap((file) => {
    const root = upward(dirname(resolve(file))).find((each) => fs.existsSync(join(each, "package.json")));
    if (!root || root === process.cwd() || !file.endsWith("js")) return [];
    const [folder = ""] = relative(root, file).split(sep);
    return OUTPUT_FOLDERS.includes(folder) ? [relative(".", join(root, folder))] : [];
  });
  for (const output of new Set(outputs)) {
    const source = newestIn(join(output, "../src"), /(?<!\.(d|test|spec))\.[cm]?tsx?$/);
    if (!source || source.ms <= (newestIn(output, /./)?.ms ?? 0) + CHECKOUT_MS) continue;
    const stale = `${output} is older than ${source.file}: compile that package again, or export its sources`;
    throw new Failure(stale);
  }
}
