// The standard input and output of a seller.

import { createInterface } from "node:readline";

/** @param {string} line */
export function print(line) {
  console.log(line);
}

export async function readLine() {
  for await (const _ of createInterface(process.stdin)) break;
  process.stdin.destroy();
}
