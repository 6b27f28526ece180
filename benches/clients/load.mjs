// Sends transfers for the seconds on each line of its input, and prints their number.
//
//   node load.mjs URL CLIENTS CALLERS

import { createInterface } from "node:readline";
import { Client } from "../../sdk/typescript/client.js";

const [addresses = "", ...numbers] = process.argv.slice(2);
const [clientCount = 1, callers = 1] = numbers.map(Number);
const clients = Array.from({ length: clientCount }, () => new Client({ addresses, machine: "bank" }));

/**
 * @param {number} caller
 * @param {number} end
 */
async function call(caller, end) {
  const transfer = Buffer.from(`{"transfer":{"source":"A","target":"${caller}","amount":"1"}}`);
  let count = 0;
  for (; performance.now() < end; count++) await clients[caller % clientCount]?.applyBytes(transfer);
  return count;
}

for await (const seconds of createInterface(process.stdin)) {
  const end = performance.now() + Number(seconds) * 1000;
  const counts = await Promise.all(Array.from({ length: callers }, (_, caller) => call(caller, end)));
  process.stdout.write(`${counts.reduce((sum, count) => sum + count)}\n`);
}
await Promise.all(clients.map((client) => client.close()));
