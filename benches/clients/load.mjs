// Sends transfers, and prints their number: `node load.mjs URL CLIENTS CALLERS SECONDS`.

import { Client } from "../../sdk/typescript/client.js";

const [addresses = "", ...numbers] = process.argv.slice(2);
const [clientCount = 1, callers = 1, seconds = 1] = numbers.map(Number);
const clients = Array.from({ length: clientCount }, () => new Client({ addresses, machine: "bank" }));
const end = performance.now() + seconds * 1000;
let count = 0;

/** @param {number} caller */
async function call(caller) {
  const transfer = Buffer.from(`{"transfer":{"source":"A","target":"${caller}","amount":"1"}}`);
  for (; performance.now() < end; count++) await clients[caller % clientCount]?.applyBytes(transfer);
}

await Promise.all(Array.from({ length: callers }, (_, caller) => call(caller)));
await Promise.all(clients.map((client) => client.close()));
process.stdout.write(`${count}\n`);
