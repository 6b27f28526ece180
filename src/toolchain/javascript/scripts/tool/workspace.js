// Finds the project's workspace, and lets its package manager install. Only the manager judges what is current.

import * as fs from "node:fs";
import { join } from "node:path";

import { Failure } from "./failure.js";
import { PROGRAMS, QUIETLY, dependenciesOf, findProgram, readJson, upward, versionOf } from "./packages.js";
import { run } from "./run.js";

/**
 * @typedef {object} Workspace
 * @property {string} root The project's own folder, unless it is a member of a workspace.
 * @property {string} manager The program that installs the packages.
 */

const PNPM_WORKSPACE = "pnpm-workspace.yaml";
/** The files that show a manager. npm is last, because every new project has its lock file. */
const MARKS = {
  pnpm: [PNPM_WORKSPACE, "pnpm-lock.yaml"],
  yarn: ["yarn.lock", ".yarnrc.yml"],
  bun: ["bun.lock", "bun.lockb"],
  npm: [],
};

/**
 * Runs a manager, and returns its standard output.
 * @param {Workspace} workspace
 * @param {string[]} options
 */
async function runManager({ manager, root }, options) {
  // In production, managers would remove the tools of the build. The other variable is for a script that builds
  // this project during the installation, and so must not wait for this build.
  const env = { ...process.env, NODE_ENV: undefined, STATEHOUSE_INSTALLING: process.cwd() };
  const { isOk, output, stdout } = await run(findProgram(manager) ?? manager, options, { cwd: root, env });
  if (isOk) return stdout.trim();
  process.stderr.write(output);
  throw new Failure(
    `\`${manager} ${options[0]}\` failed in ${root}; its output is above. Correct the cause, or install the ` +
      "packages yourself and set `install = false` in statehouse.toml",
  );
}

/**
 * Returns the root of the workspace that lists `folder`, or else `folder`.
 * @param {string} folder
 * @returns {Promise<string>}
 */
async function rootOf(folder) {
  const root = upward(folder).find((each) => fs.existsSync(join(each, PNPM_WORKSPACE)));
  if (root === folder || (root && !findProgram("pnpm"))) return root;
  if (root) {
    const members = await runManager({ manager: "pnpm", root }, ["list", "-r", "--depth=-1", "--parseable"]);
    if (members.split("\n").includes(folder)) return root;
  }
  const above = upward(folder).slice(1);
  if (!above.some((each) => readJson(join(each, "package.json"))?.workspaces)) return folder;
  // Yarn and Bun list their members as npm does. npm masks parts of a path that look like secrets.
  const prefix = await runManager({ manager: "npm", root: folder }, ["prefix", ...QUIETLY]);
  const parent = above.find((each) => upward(each).length === upward(prefix).length);
  return parent ? rootOf(parent) : folder;
}

/** @returns {Promise<Workspace>} */
export async function findWorkspace() {
  const root = await rootOf(process.cwd());
  const named = readJson(join(root, "package.json"))?.packageManager;
  const marked = Object.entries(MARKS).find(([, files]) =>
    files.some((file) => fs.existsSync(join(root, file))),
  );
  const manager = named ? String(named).replace(/@.*/, "") : (marked?.[0] ?? "npm");
  if (Object.hasOwn(MARKS, manager)) return { root, manager };
  const known = Object.keys(MARKS).join(", ");
  throw new Failure(`${join(root, "package.json")} has the packageManager "${named}": use one of ${known}`);
}

/**
 * Whether the project declares only the build's own tools, in exactly the versions that are present.
 * @param {any} manifest
 */
function hasOnlyTools(manifest) {
  const all = { ...manifest.peerDependencies, ...manifest.optionalDependencies, ...dependenciesOf(manifest) };
  const isPresent = Object.entries(all).every(
    ([name, wanted]) => PROGRAMS.has(name) && versionOf(name) === wanted,
  );
  return isPresent && !manifest.workspaces;
}

/** @param {Workspace} workspace */
function installOptions({ manager, root }) {
  if (manager === "npm") return ["--include=dev", ...QUIETLY];
  if (manager === "pnpm") {
    const scope = fs.existsSync(join(root, PNPM_WORKSPACE)) ? [] : ["--ignore-workspace"];
    // The shortcut for repeated installations misses changes in packages of `file:`.
    const settings = ["update-notifier", "confirm-modules-purge", "optimistic-repeat-install"];
    return [...scope, ...settings.map((name) => `--config.${name}=false`)];
  }
  const lock = manager === "yarn" && join(root, "yarn.lock");
  const locked = lock && fs.existsSync(lock) ? fs.readFileSync(lock, "utf8") : "";
  // Yarn 1 copies a package from a folder only once.
  return locked.includes("# yarn lockfile v1") && /@(file:|\.{0,2}\/)/.test(locked) ? ["--force"] : [];
}

/**
 * Has the manager install the packages of the whole workspace.
 * @param {Workspace} workspace
 * @param {any} manifest
 */
export async function install(workspace, manifest) {
  const { manager, root } = workspace;
  // An installation may run this build as one of its scripts.
  const { STATEHOUSE_INSTALLING, npm_lifecycle_event: script = "" } = process.env;
  if (STATEHOUSE_INSTALLING || ["install", "postinstall", "prepare"].includes(script)) return;
  if (!manifest || (root === process.cwd() && hasOnlyTools(manifest))) return;
  if (!findProgram(manager)) {
    const missing = `${manager} installs the packages of ${root}, but is not in PATH`;
    throw new Failure(`${missing}: install it, or set \`install = false\` in statehouse.toml`);
  }
  console.error(`installing the project's packages with ${manager}`);
  await runManager(workspace, ["install", ...installOptions(workspace)]);
}

/**
 * Returns the command that adds a package, without the package's name.
 * @param {Workspace} workspace
 */
export function addCommand({ manager }) {
  return manager === "npm" ? "npm install" : `${manager} add`;
}
