// Runs the commands of docs/guests/java.md, and sends every type through a generated Java client.

import assert from "node:assert/strict";
import * as fs from "node:fs";
import { after, before, it } from "node:test";

import { STATEHOUSE, cli, directory, env, killAll, run, serve } from "../typed/typescript/nodes.js";

const here = import.meta.dirname;
const root = `${here}/../..`;
const read = (path) => fs.readFileSync(path, "utf8");
const [MACHINE, CLIENT] = read(`${root}/docs/guests/java.md`).match(/(?<=```sh\n)[^`]+/g);
const ACCOUNT = '{"name":"A","balance":"5","from":true}';
/** The values for queries.wit. */
const QUERIES = {
  "echo-nothing": ["null"],
  "echo-fallible": ['"5"', "null"],
  "echo-floats": ['[1.5,null,"NaN"]'],
  "echo-rows": [`[["7",${ACCOUNT}]]`],
  "echo-maybe": [ACCOUNT, "null"],
  "echo-stage": ['"open"', '"closed"', '{"sold":7}', '{"withdrawn":7}'],
};
/** Java writes these values in other forms. */
const MEANINGS = {
  "echo-decimal": (text) => text.replaceAll('"', ""),
  "echo-flags": (text) => JSON.parse(text).sort(),
  "echo-timestamp": (text) => text.replace(/(\.\d+?)0*Z/, "$1Z"),
};
let url;

const shell = (lines) => run("bash", ["-ec", lines.replaceAll("http://localhost:7072", url)]);

before(async () => {
  url = `http://${(await serve("a")).http}`;
  fs.mkdirSync(`${directory}/bin`);
  fs.writeFileSync(`${directory}/bin/statehouse`, `#!/bin/sh\nexec '${STATEHOUSE}' --timeout 600 "$@"`, {
    mode: 0o755,
  });
  Object.assign(env, { PATH: `${directory}/bin:${env.PATH}`, no_proxy: `127.0.0.1,${env.no_proxy ?? ""}` });
  fs.cpSync(`${root}/examples/java`, `${directory}/examples/java`, { recursive: true });
});
after(killAll);

it("the machine passes its scenario, and an exception of Java changes nothing", async () => {
  await shell(MACHINE);
  await cli("call", "bank", "deposit", "rich", `${2n ** 63n - 1n}`);
  await assert.rejects(cli("call", "bank", "deposit", "rich", "1"), /addExact/);
  assert.match(await cli("table", "export", "bank", "accounts"), /"rich".*"9223372036854775807"/);
});

it("the generated client gets answers and typed errors, and its commands apply once", async () => {
  await cli("call", "bank", "deposit", "ann", "100", "--idempotency-key", "order-1");
  assert.match(await shell(CLIENT), /ann has 30\nrefused: only 30\nbob has 70\nboth have 100\n/);
});

it("values of every type return unchanged through a generated client", async () => {
  const [examples, client] = [`${root}/tests/typed/examples`, `${directory}/echo-client`];
  const stage = "variant stage { open, closed, sold(u32), withdrawn(u32) }";
  const wit = read(`${examples}/interface.wit`).replace("interface types {", `$& ${stage}`);
  fs.writeFileSync(`${directory}/echo.wit`, wit + read(`${here}/queries.wit`));
  await shell(`statehouse module new echo --lang js --world stored
    cp '${here}/echo.js' echo/machine.js
    statehouse module build echo
    statehouse module embed echo/echo.component.wasm --interface echo.wit --out echo.wasm
    statehouse machine create echo --module echo.wasm
    cp -r examples/java/client echo-client
    cp '${here}/Main.java' echo-client/src/main/java/example
    curl -fo echo-client/openapi.json ${url}/v1/machines/echo/openapi.json`);
  const cases = JSON.parse(read(`${examples}/cases.json`)).valid;
  for (const [name, values] of Object.entries(QUERIES))
    cases.push(...values.map((output) => ({ function: name, output })));
  fs.writeFileSync(`${client}/cases.json`, JSON.stringify(cases));
  await run("mvn", ["-q", "compile", "exec:java", `-Dexec.args=${url}`], client);
  const meaningOf = (text, at) => [cases[at].function, (MEANINGS[cases[at].function] ?? JSON.parse)(text)];
  const answers = JSON.parse(read(`${client}/answers.json`));
  assert.deepEqual(
    answers.map(meaningOf),
    cases.map(({ output }, at) => meaningOf(output, at)),
  );
});
