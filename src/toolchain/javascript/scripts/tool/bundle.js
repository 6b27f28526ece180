// Joins a machine's modules and packages into one file, with esbuild.

import { existsSync } from "node:fs";
import { createRequire } from "node:module";
import { join, resolve } from "node:path";

import { REFUSED } from "../guest/refused.js";
import { explain, unresolved } from "./diagnose.js";
import { Failure } from "./failure.js";
import { BUNDLE, FOLDER, locator, originsOf } from "./origins.js";
import { provide } from "./packages.js";
import { aliasesOf, checkSiblings, sourcesFirst } from "./typescript.js";
import { addCommand } from "./workspace.js";

/** @import { BuildOptions, Message, Plugin } from "esbuild" */
/** @import { Project } from "./main.js" */

/** The build reports at most this many errors. */
const ERRORS_MAX = 5;
/** The imports that every world has. */
const INTERFACES = ["events", "leases", "log"];
/** The prefix with which the first pass marks the uses of globals, as opposed to variables of their names. */
export const GLOBAL = "statehouse_global_";
/** The statement of the entry that stands for the polyfills. */
export const POLYFILLS = "statehouse_polyfills();";
const SUBTLE =
  "crypto.subtle is not available: use the packages @noble/hashes, @noble/ciphers or @noble/curves";

/**
 * Leaves the host's interfaces as imports, and refuses those that the world lacks.
 * @param {Project} project
 * @returns {Plugin}
 */
function hostInterfaces({ world, optionalImports }) {
  const known = [...INTERFACES, ...optionalImports, world === "stored" ? "store" : "snapshot-stream"];
  const added = resolve(FOLDER, "guest");
  return {
    name: "host",
    setup(build) {
      build.onResolve({ filter: /^(statehouse|wasi):/ }, ({ path, importer }) => {
        const isKnown = known.some((name) => path === `statehouse:machine/${name}@0.1.0`);
        if (isKnown || importer.startsWith(added)) return { path, external: true };
        const text = `the world ${world} has no "${path}": import statehouse:machine/NAME@0.1.0, where NAME is one of`;
        return { errors: [{ text: `${text} ${known.join(", ")}` }] };
      });
    },
  };
}

/** @returns {Promise<typeof import("esbuild")>} */
async function loadEsbuild() {
  return createRequire(import.meta.url)(join(await provide(["esbuild"]), "esbuild"));
}

/**
 * Bundles `entry` in memory. Fails with a line for each error.
 * @param {Project} project
 * @param {string} entry
 * @param {BuildOptions} [more]
 */
async function bundled(project, entry, more = {}) {
  const esbuild = await loadEsbuild();
  /** @satisfies {BuildOptions} */
  const options = {
    entryPoints: [`./${entry}`],
    outfile: BUNDLE,
    bundle: true,
    format: "esm",
    target: "es2024",
    // The engine of `guests/quickjs` takes the exports as soon as the top level has run.
    supported: { "dynamic-import": false, "top-level-await": false },
    // Packages offer their code without modules of Node.js and without the DOM under these conditions.
    platform: "browser",
    conditions: ["worker", "module"],
    keepNames: true,
    ...more,
    define: { "process.env.NODE_ENV": '"production"', global: "globalThis", ...more.define },
    sourcemap: "external",
    sourcesContent: false,
    plugins: [hostInterfaces(project), sourcesFirst],
    metafile: true,
    write: false,
    logLevel: "silent",
  };
  try {
    const { outputFiles, metafile } = await esbuild.build(options);
    const text = (/** @type {string} */ end) =>
      outputFiles.find(({ path }) => path.endsWith(end))?.text ?? "";
    // The inputs also list modules without a file, such as those that a package's `browser` field leaves out.
    const files = Object.keys(metafile.inputs).filter((input) => existsSync(input));
    return { code: text(".js"), sourceMap: text(".js.map"), files };
  } catch (error) {
    /** @type {Message[]} */
    const errors = Reflect.get(Object(error), "errors");
    if (!errors) throw error;
    const external = ["*.node", ...errors.flatMap((each) => unresolved(each) ?? [])];
    const rest = await esbuild.build({ ...options, external }).catch(() => undefined);
    const aliases = errors.some(unresolved) ? await aliasesOf(project) : [];
    const advice = { add: addCommand(project.workspace), aliases };
    // A package that cannot work usually fails in many places.
    const lines = errors.map((each) => explain(each, rest?.metafile, entry, advice));
    const distinct = new Map(lines.reverse().map((line) => [line.split(", which needs")[0], line]));
    throw new Failure([...distinct.values()].reverse().slice(0, ERRORS_MAX).join("\n"));
  }
}

/** @param {string} file */
function isOwn(file) {
  return !file.includes("node_modules/") && !file.startsWith(FOLDER);
}

/**
 * Bundles the machine alone, to learn what it uses. Fails if the project's own code calls a refused global.
 * @param {Project} project
 * @param {string[]} watched Globals whose uses appear in the code with the prefix `GLOBAL`.
 */
export async function survey(project, watched) {
  const refused = new Map([...REFUSED, ["crypto.subtle", SUBTLE]]);
  const marked = (/** @type {string} */ name) => GLOBAL + name.replace(".", "$");
  const define = Object.fromEntries([...refused.keys(), ...watched].map((name) => [name, marked(name)]));
  // Without comments, which may mention anything.
  const more = { define, minifyWhitespace: true, legalComments: /** @type {const} */ ("none") };
  const { code, sourceMap, files } = await bundled(project, project.machine, more);
  /** @type {ReturnType<typeof locator> | undefined} */
  let locate;
  for (const [index, text] of code.split("\n").entries()) {
    for (const use of text.matchAll(new RegExp(`${GLOBAL}([\\w$]+)[(.]`, "g"))) {
      const message = refused.get(use[1]?.replace("$", ".") ?? "");
      if (!message) continue;
      locate ??= locator(sourceMap);
      const origin = locate(index + 1, use.index);
      if (!origin || !isOwn(origin.file)) continue;
      throw new Failure(`${origin.file}:${origin.line}: ${message}`);
    }
  }
  const ownFiles = files.filter(isOwn);
  checkSiblings(ownFiles);
  return { code, sourceMap, ownFiles };
}

/**
 * Bundles polyfills into one statement on one line. They are minified, because the engine keeps the source.
 * @param {string[]} files
 */
async function minified(files) {
  const contents = files.map((file) => `import ${JSON.stringify(resolve(file))};`).join("\n");
  const { outputFiles } = await (await loadEsbuild()).build({
    stdin: { contents, resolveDir: process.cwd() },
    bundle: true,
    minify: true,
    charset: "utf8",
    supported: { "template-literal": false },
    legalComments: "none",
    write: false,
  });
  return outputFiles[0]?.text.trim() ?? "";
}

/**
 * Bundles the entry of the component. The code contains its own origins, for the stack traces of crashes.
 * @param {Project} project
 * @param {string} entry
 * @param {string[]} polyfills Files that run in place of the statement `POLYFILLS`.
 */
export async function bundle(project, entry, polyfills) {
  const [{ code, sourceMap }, added] = await Promise.all([bundled(project, entry), minified(polyfills)]);
  const origins = originsOf(code, sourceMap);
  const literal = JSON.stringify(JSON.stringify(origins));
  const mapped = code.replace(`"the origins of the bundle's lines"`, () => literal);
  return mapped.replace(POLYFILLS, () => added);
}
