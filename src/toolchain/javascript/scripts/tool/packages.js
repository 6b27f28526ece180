// Finds the project's packages and programs, and has npm install the packages that the build adds.

import { createHash } from "node:crypto";
import * as fs from "node:fs";
import { homedir } from "node:os";
import { delimiter, dirname, join } from "node:path";
import { fileURLToPath } from "node:url";

import { Failure } from "./failure.js";
import { run } from "./run.js";

/** The packages that may be in `PATH` instead of the project, each with the program that shows this. */
export const PROGRAMS = new Map([
  ["esbuild", "esbuild"],
  ["typescript", "tsc"],
]);
export const QUIETLY = ["--no-audit", "--no-fund", "--no-update-notifier", "--loglevel=error"];
/** An installation that has not finished after this time was interrupted. */
const ABANDONED_MS = 3_600_000;
/** The folder whose `package.json` and lock file pin the packages that the build adds. */
const PINNED = fileURLToPath(new URL("..", import.meta.url));

/**
 * Returns the contents of a JSON file, or `undefined` if there is none.
 * @param {string} file
 * @returns {any}
 */
export function readJson(file) {
  if (!fs.existsSync(file)) return undefined;
  const bytes = fs.readFileSync(file);
  if (isUtf16(bytes)) throw new Failure(`${file} is in UTF-16: save it as UTF-8`);
  try {
    return JSON.parse(new TextDecoder().decode(bytes));
  } catch (error) {
    throw new Failure(`${file} is not valid JSON: ${/** @type {Error} */ (error).message}`);
  }
}

/** @param {Buffer} bytes */
export function isUtf16(bytes) {
  return ["fffe", "feff"].includes(bytes.toString("hex", 0, 2));
}

/**
 * @param {any} manifest
 * @returns {Record<string, string>}
 */
export function dependenciesOf(manifest) {
  return { ...manifest?.dependencies, ...manifest?.devDependencies };
}

/**
 * Fails if the project expects the engine of componentize-js, whose globals and results differ from QuickJS's.
 * @param {any} manifest
 */
export function refuseComponentizeJs(manifest) {
  const tool = "@bytecodealliance/componentize-js";
  if (!(tool in dependenciesOf(manifest))) return;

  const { esbuild } = dependenciesOf(readJson(join(PINNED, "package.json")));
  throw new Failure(
    "package.json lists componentize-js, but the build has its own engine: " +
      `run \`npm uninstall ${tool} @bytecodealliance/preview2-shim\` ` +
      `and \`npm install --save-dev -E esbuild@${esbuild}\``,
  );
}

/**
 * Returns a folder and all folders above it.
 * @param {string} folder
 * @returns {string[]}
 */
export function upward(folder) {
  return dirname(folder) === folder ? [folder] : [folder, ...upward(dirname(folder))];
}

/**
 * Finds a program in the project's packages or in `PATH`.
 * @param {string} name
 */
export function findProgram(name) {
  const ours = upward(process.cwd()).map((folder) => join(folder, "node_modules/.bin"));
  const folders = [...ours, ...(process.env["PATH"] ?? "").split(delimiter)];
  return folders.map((folder) => join(folder, name)).find((file) => fs.existsSync(file));
}

/**
 * Finds the folder of a package as Node.js does, and that of a tool also by its program.
 * @param {string} name
 */
export function findPackage(name) {
  const program = PROGRAMS.has(name) && findProgram(PROGRAMS.get(name) ?? "");
  const folders = [...upward(process.cwd()), ...(program ? upward(fs.realpathSync(program)) : [])];
  const candidates = folders.map((folder) => join(folder, "node_modules", name));
  return candidates.find((folder) => fs.existsSync(join(folder, "package.json")));
}

/**
 * @param {string} name
 * @returns {string | undefined}
 */
export function versionOf(name) {
  const folder = findPackage(name);
  return folder && readJson(join(folder, "package.json")).version;
}

/**
 * Returns a folder `node_modules` with these packages in the versions that the build is made for: the
 * project's if it has them, or else one in the user's cache.
 * @param {string[]} names
 */
export async function provide(names) {
  const manifest = readJson(join(PINNED, "package.json"));
  const pinned = dependenciesOf(manifest);
  if (names.every((name) => versionOf(name) === pinned[name])) {
    const [first = ""] = names;
    return (findPackage(first) ?? "").slice(0, -first.length - 1);
  }
  // The data of all locales has 270 MB, so only machines that use `Intl` install it.
  const group = names.some((name) => name in manifest.devDependencies) ? "--include=dev" : "--omit=dev";
  const lock = fs.readFileSync(join(PINNED, "package-lock.json"));
  const digest = createHash("sha256").update(lock).update(`${group} ${process.platform} ${process.arch}`);
  const { STATEHOUSE_CACHE_DIR, XDG_CACHE_HOME } = process.env;
  const cache = STATEHOUSE_CACHE_DIR || join(XDG_CACHE_HOME || join(homedir(), ".cache"), "statehouse");
  const folder = join(cache, "npm", digest.digest("hex").slice(0, 16));
  if (!fs.existsSync(folder)) {
    const exact = names.map((name) => `${name}@${pinned[name]}`).join(" ");
    console.error(`installing ${exact} in ${folder}`);
    await installPinned(folder, group).catch((error) => {
      throw new Failure(
        `${error.message}; or install them in the project: npm install --save-dev -E ${exact}`,
      );
    });
  }
  return join(folder, "node_modules");
}

/**
 * Installs beside `folder` and then renames, so that other builds never see a part.
 * @param {string} folder
 * @param {string} group
 */
async function installPinned(folder, group) {
  fs.mkdirSync(dirname(folder), { recursive: true });
  for (const name of fs.readdirSync(dirname(folder)).filter((each) => each.includes(".unfinished-"))) {
    const left = join(dirname(folder), name);
    const ageMs = Date.now() - (fs.statSync(left, { throwIfNoEntry: false })?.mtimeMs ?? 0);
    if (ageMs > ABANDONED_MS) fs.rmSync(left, { recursive: true, force: true });
  }
  const cwd = fs.mkdtempSync(`${folder}.unfinished-`);
  try {
    for (const file of ["package.json", "package-lock.json"])
      fs.copyFileSync(join(PINNED, file), join(cwd, file));
    const { isOk, output } = await run("npm", ["ci", group, "--ignore-scripts", ...QUIETLY], { cwd });
    process.stderr.write(isOk ? "" : output);
    if (!isOk) throw new Failure("`npm ci` could not install the build's packages: mend the cause above");
    fs.renameSync(cwd, folder);
  } catch (error) {
    // Another build may have been faster.
    if (!fs.existsSync(folder)) throw error;
  } finally {
    fs.rmSync(cwd, { recursive: true, force: true });
  }
}
