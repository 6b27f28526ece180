// Follows docs/tutorial-web.md from its deployment to its end, and signs in through Keycloak. Free ports stand
// in for the page's fixed ones. KEYCLOAK_ARCHIVE names Keycloak's distribution.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import * as fs from "node:fs";
import { after, test } from "node:test";

import { browser, click, faults, listen, see, signIn, tokenOf, visit } from "../auction/browser.js";
import { STATEHOUSE, directory, env, killAll, run, start } from "../typed/typescript/nodes.js";
import { openShell, readerOf } from "./reader.js";

const [app, keycloak, free] = [`${directory}/board`, `${directory}/keycloak`, {}];
for (const port of [7072, 7100, 7101, 8080, 8180]) free[port] = await listen();
for (const { server } of Object.values(free)) server.close();

const page = fs
  .readFileSync(`${import.meta.dirname}/../../docs/tutorial-web.md`, "utf8")
  .replace(/.*(?=## Deploy it)/s, "")
  .replace(/\b\d{4}\b/g, (port) => free[port]?.port ?? port);
const [realmBlock, realm] = page.match(/^```json\n(.*?)^```/ms);
const [deployed] = page.match(/(?<=Open <)[^>]+/);
const followUntil = readerOf(page.replace(realmBlock, ""), app);
const password = randomUUID();

fs.mkdirSync(`${directory}/bin`);
fs.symlinkSync(STATEHOUSE, `${directory}/bin/statehouse`);
for (const name of Object.keys(env)) if (/^(KC|QUARKUS|OTEL)_/.test(name)) delete env[name];
Object.assign(env, {
  PATH: `${directory}/bin:${env.PATH}`,
  NO_COLOR: "1",
  // Keycloak exports no telemetry by default, and has no check for updates.
  KC_FEATURES_DISABLED: "opentelemetry",
  // It would look for SSSD on this computer's bus.
  DBUS_SYSTEM_BUS_ADDRESS: `unix:path=${directory}/no-bus`,
  // So short a run does not repay the optimizing compiler.
  JAVA_OPTS_APPEND: "-XX:TieredStopAtLevel=1",
});

after(async () => {
  await browser.close();
  killAll();
});

async function post(tab, text) {
  await tab.getByLabel("Your post").fill(text);
  await click(tab, "Post");
  await tab.locator("article", { hasText: text }).waitFor();
}

/** Reads the feed with a token, and returns the status and the text of the response. */
async function readFeed(token) {
  const headers = { Authorization: `Bearer ${token}` };
  const response = await fetch(`${deployed}/v1/machines/board/feed`, { headers });
  return `${response.status} ${await response.text()}`;
}

async function submit(tab, fields, button) {
  for (const [name, value] of Object.entries(fields)) await tab.fill(`input[name=${name}]`, value);
  await click(tab, button);
}

/** Deploys the board with the borrowed login, posts, and stops the node. Returns the poster's token. */
async function runTrial(shell) {
  const addresses = ["--client", "127.0.0.1:0", "--http", `127.0.0.1:${free[7072].port}`];
  await start(STATEHOUSE, ["dev", ...addresses, "--http-origins", deployed]).printed(/dev-login/);
  await shell.run("statehouse module new board --lang ts --web && cd board");
  await shell.run("npm install --no-audit --no-fund");
  await followUntil(shell, "This node has its own data");
  const tab = await signIn(await visit(deployed), "Cleo");
  await post(tab, "From the trial");
  const token = await tokenOf(tab);
  assert.match(await readFeed(token), /^200/);
  await tab.context().close();
  await followUntil(shell, "## On a server");
  await shell.run("wait");
  return token;
}

async function startKeycloak(shell) {
  fs.mkdirSync(`${keycloak}/data/import`, { recursive: true });
  await run("tar", ["-xzf", process.env.KEYCLOAK_ARCHIVE, "--strip-components=1"], keycloak);
  fs.writeFileSync(`${keycloak}/data/import/board-realm.json`, realm);
  await followUntil(shell, "Machines know a user as").catch((error) => {
    console.error(fs.readFileSync(`${directory}/keycloak.log`, "utf8"));
    throw error;
  });
}

test("the tutorial's page gets a real login", async (context) => {
  const shell = openShell(directory);
  const trialToken = await runTrial(shell);
  await startKeycloak(shell);
  await followUntil(shell, "in a new tab");

  const ann = await visit(deployed);
  await click(ann, "Sign in");
  await ann.getByRole("link", { name: "Register" }).click();
  assert.equal(new URL(ann.url()).origin, free[8180].url);
  const account = { username: "ann", email: "ann@example.com", firstName: "Ann", lastName: "Lee" };
  await submit(ann, { ...account, password, "password-confirm": password }, "Register");
  await post(ann, "Registered");

  await context.test("the new user posts beside the old posts, and the borrowed login is gone", async () => {
    await see(ann.locator("article", { hasText: "Registered" }), "Ann Lee");
    await see(ann, "From the trial");
    assert.match(await readFeed(trialToken), /^401 .*not an issuer/);
  });

  await context.test("only the right password signs in", async () => {
    const tab = await visit(deployed);
    await click(tab, "Sign in");
    await submit(tab, { username: "ann", password: "wrong" }, "Sign In");
    await see(tab, "Invalid username or password");
    await submit(tab, { password }, "Sign In");
    await post(tab, "Signed in");
    await see(ann, "Signed in");
    await tab.context().close();
  });

  await context.test("the page renews a token that the node refuses", async () => {
    await ann.evaluate(() => {
      const [key, text] = Object.entries(sessionStorage).find(([key]) => key.startsWith("oidc.user:"));
      const user = JSON.parse(text);
      sessionStorage.setItem(key, JSON.stringify({ ...user, id_token: user.id_token.slice(0, -8) }));
    });
    assert.match(await readFeed(await tokenOf(ann)), /^401/);
    await ann.reload();
    await post(ann, "Renewed");
    assert.match(await readFeed(await tokenOf(ann)), /^200/);
  });

  await context.test("the node's files have the arguments of a command, and not the password", async () => {
    await shell.run("grep -rq Registered ../board-data/log");
    await shell.run(`grep -rq ${password} ../board-data ../board.log`, 1);
  });

  assert.deepEqual(faults, []);
  const token = await tokenOf(ann);
  await ann.context().close();

  await context.test("an address that Keycloak has not verified gives no right", async () => {
    await shell.run("statehouse issuer set accounts --require 'email=*@example.com'");
    assert.match(await readFeed(token), /^401 .*`email` is not verified/);
  });

  await context.test("both servers stop", async () => {
    await followUntil(shell);
    await shell.run("wait");
    for (const url of [deployed, free[8180].url]) await assert.rejects(fetch(url));
  });
});
