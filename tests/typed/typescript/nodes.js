// Runs nodes and other programs for tests, and ends them with the test. STATEHOUSE names the program.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

/** The longest step compiles a component, on a computer that may be busy. */
export const TIMEOUT_MS = 600_000;
export const STATEHOUSE = String(process.env["STATEHOUSE"]);
export const directory = fs.mkdtempSync(`${tmpdir()}/statehouse-`);
/** The environment of all programs, without the cluster and the credentials of the developer. */
export const env = Object.fromEntries(
  Object.entries(process.env).filter(([name]) => !/^STATEHOUSE_(?!COMPILER|CACHE_DIR)/.test(name)),
);

/** @type {Set<() => void>} */
const kills = new Set();

export function killAll() {
  for (const kill of kills) kill();
}

process.on("exit", () => {
  killAll();
  fs.rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
});
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

/**
 * Returns the condition's first true value.
 * @template T
 * @param {() => T} condition
 */
export async function waitFor(condition) {
  for (const deadline = Date.now() + TIMEOUT_MS; Date.now() < deadline; await sleep(100)) {
    const value = await condition();
    if (value) return value;
  }
  assert.fail(`not within ${TIMEOUT_MS} ms: ${condition}`);
}

/**
 * Starts a program in a process group of its own.
 * @param {string} program
 * @param {string[]} args
 */
export function start(program, args, cwd = directory) {
  const child = spawn(program, args, { cwd, env, detached: true });
  let output = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (output += text));
  const kill = (signal = "SIGKILL") => kills.has(kill) && process.kill(-Number(child.pid), signal);
  kills.add(kill);
  child.on("exit", () => kills.delete(kill));
  /** @param {RegExp} pattern */
  const printed = (pattern) =>
    waitFor(() => {
      assert.ok(kills.has(kill), `${program} has ended:\n${output}`);
      return output.match(pattern);
    });
  return { child, kill, printed };
}

/**
 * Runs a program to its end, and returns its output.
 * @param {string} program
 * @param {string[]} args
 */
export async function run(program, args, cwd = directory) {
  const options = { cwd, env, timeout: TIMEOUT_MS };
  const { stdout } = await promisify(execFile)(program, args, options).catch((error) =>
    assert.fail(error.message + error.stdout),
  );
  return stdout.trim();
}

/** @param {string[]} args */
export const cli = (...args) => run(STATEHOUSE, ["--timeout", `${TIMEOUT_MS / 1000}`, ...args]);

/**
 * Starts a node, which joins the earlier ones.
 * @param {string} name
 * @param {string[]} options
 */
export async function serve(name, ...options) {
  const earlier = env["STATEHOUSE_ENDPOINTS"]?.split(",") ?? [];
  const ports = ["--client", "--peer", "--http"].flatMap((option) => [option, "127.0.0.1:0"]);
  const role = earlier[0] ? ["--join", earlier[0]] : [];
  if (!earlier[0] && !fs.existsSync(`${directory}/${name}`)) await cli("init", "--data-dir", name);
  const node = start(STATEHOUSE, [
    "serve",
    "--json",
    "--name",
    name,
    "--data-dir",
    name,
    ...ports,
    ...role,
    ...options,
  ]);
  const { client, http } = JSON.parse((await node.printed(/^\{"ready".*\n/m))[0]).ready;
  env["STATEHOUSE_ENDPOINTS"] = [...earlier, client].join(",");
  return { ...node, name, http: String(http) };
}

/**
 * Waits until all nodes vote for a machine, and returns them with the leader first.
 * @template {{name: string}} N
 * @param {string} machine
 * @param {N[]} nodes
 */
export function leaderFirst(machine, nodes) {
  return waitFor(async () => {
    /** @type {{name: string, role?: string}[]} */
    const replicas = JSON.parse(await cli("--json", "machine", "show", machine)).replica_logs;
    const [leaders = [], followers = []] = ["leader", "follower"].map((role) =>
      nodes.filter(({ name }) => replicas.some((each) => each.name === name && each.role === role)),
    );
    return leaders.length === 1 && followers.length === nodes.length - 1
      ? [...leaders, ...followers]
      : undefined;
  });
}
