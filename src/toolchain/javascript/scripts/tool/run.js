// Runs other programs.

import { spawn } from "node:child_process";

import { Failure } from "./failure.js";

/**
 * Runs a program to its end, and returns what it printed on both streams.
 * @param {string} program
 * @param {string[]} options
 * @param {{cwd?: string, signal?: AbortSignal, env?: NodeJS.ProcessEnv}} [settings]
 * @returns {Promise<{isOk: boolean, output: string, stdout: string}>}
 */
export function run(program, options, settings = {}) {
  return new Promise((resolve, reject) => {
    const child = spawn(program, options, { ...settings, stdio: ["ignore", "pipe", "pipe"] });
    let [output, stdout] = ["", ""];
    for (const stream of [child.stdout, child.stderr]) {
      stream.setEncoding("utf8").on("data", (text) => {
        output += text;
        if (stream === child.stdout) stdout += text;
      });
    }
    child.on("error", (error) => reject(new Failure(`cannot run ${program}: ${error.message}`)));
    child.on("close", (code) => resolve({ isOk: code === 0, output, stdout }));
  });
}
