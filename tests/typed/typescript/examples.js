// Passes the cases of one folder through the codec of its generated client, and through an echo machine.
//
//   node examples.js CLIENT_FOLDER CASES_FOLDER
//
// It writes the machine's own description to CLIENT_FOLDER/described.wit.

import assert from "node:assert/strict";
import fs from "node:fs";
import { pathToFileURL } from "node:url";

const [folder, casesFolder] = process.argv.slice(2);
const load = (file) => import(pathToFileURL(`${folder}/${file}`));
const { valid, invalid, keys } = JSON.parse(fs.readFileSync(`${casesFolder}/cases.json`, "utf8"));
const generated = await load("echo.mjs");
const { Client } = await load("statehouse/client.js");
const { command, t, table } = await load("statehouse/guest.js");
const { TestHost } = await load("statehouse/testing.js");

const signatures = Object.entries(generated.commands).filter(([, { name }]) => name.startsWith("echo-"));
const byName = new Map(signatures.map(([key, signature]) => [signature.name, { key, signature }]));
const machine = Object.fromEntries(
  signatures.map(([key, { parameters, returns }]) => [
    key,
    command({ args: { value: parameters[0].type }, returns }, ({ value }) => value),
  ]),
);
const host = new TestHost(machine);
fs.writeFileSync(`${folder}/described.wit`, host.wit);

for (const name of Object.getOwnPropertyNames(generated.EchoClient.prototype)) {
  assert.ok(
    name === "constructor" || !(name in Client.prototype || name === "then"),
    `${name} is overridden`,
  );
}

let body;
const client = new generated.EchoClient({
  addresses: "127.0.0.1",
  async fetch(url, init) {
    body = init.body;
    return new Response(host.applyJson(`{"${url.split("/").at(-1)}":${body}}`), {
      headers: { "Statehouse-Index": "1" },
    });
  },
});

for (const [key, { parameters }] of Object.entries(generated.commands)) {
  if (parameters.length === 0) await assert.rejects(client[key]({}, { idempotencyKey: "" }), /1 to 255/);
}

assert.ok(valid.length > 0);
for (const { function: name, input, output } of valid) {
  const { key, signature } = byName.get(name);
  const label = `${name} ${input}`;
  assert.equal(host.applyJson(`{"${name}":{"value":${input}}}`), output, label);
  const value = signature.returns.decode(input, "answer");
  assert.deepEqual(await client[key]({ value }, { idempotencyKey: "k" }), value, label);
  assert.equal(body, output === "null" ? "{}" : `{"value":${output}}`, label);
}

for (const { function: name, input, mentions } of invalid) {
  const isExplained = ({ message }) => mentions.every((word) => message.includes(word));
  const isRefused = (error) => error.reason === "INVALID" && isExplained(error);
  assert.throws(() => host.applyJson(`{"${name}":{"value":${input}}}`), isRefused, `${name} ${input}`);
  assert.throws(() => byName.get(name).signature.returns.decode(input), isExplained, `${name} ${input}`);
}

for (const { function: name, input, hex } of keys) {
  const type = byName.get(name).signature.returns;
  const [rows, key] = [table("t", type, t.bool), type.decode(input)];
  const set = command({}, () => rows.set(key, true));
  const store = new TestHost({ set });
  store.call(set);
  assert.equal(Buffer.from(store.rows()[0].key).toString("hex"), `7400${hex}`, `${name} ${input}`);
  assert.deepEqual(
    store.read(() => [...rows.keys()]),
    [key],
  );
}

console.log(`${casesFolder}: ${valid.length} valid, ${invalid.length} invalid and ${keys.length} keys pass`);
