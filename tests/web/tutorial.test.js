// Follows docs/tutorial-web.md word for word, except that free ports stand in for its fixed ones. The tests
// run in order.

import assert from "node:assert/strict";
import * as fs from "node:fs";
import { after, test } from "node:test";

import { browser, click, faults, listen, see, signIn, tokenOf, visit } from "../auction/browser.js";
import { STATEHOUSE, directory, env, killAll, waitFor } from "../typed/typescript/nodes.js";
import { edit, openShell, readerOf, replaced } from "./reader.js";

const tutorial = fs.readFileSync(`${import.meta.dirname}/../../docs/tutorial-web.md`, "utf8");
// login.test.js follows the last section.
const [page] = tutorial.split("## A real login");
const [app, free] = [`${directory}/board`, {}];
const machine = `${app}/machine/machine.ts`;

for (const port of [5173, 7072, 7100, 7101, 8080]) free[port] = await listen();
for (const { server } of Object.values(free)) server.close();
const withFreePorts = (text) => text.replace(/\b\d{4}\b/g, (port) => free[port]?.port ?? port);
const [development, deployed] = withFreePorts(page).match(/(?<=Open <)[^>]+/g);
const staging = deployed.replace("localhost", "127.0.0.1");
const followUntil = readerOf(withFreePorts(page), app);

fs.mkdirSync(`${directory}/bin`);
fs.symlinkSync(STATEHOUSE, `${directory}/bin/statehouse`);
Object.assign(env, { PATH: `${directory}/bin:${env.PATH}`, NO_COLOR: "1" });

const first = openShell(directory);
let [second, ann, bob, cleo, hasFailed] = [];

after(async () => {
  await browser.close();
  killAll();
});

/** A test that needs all earlier ones. */
function step(name, body) {
  test(name, async (context) => {
    if (hasFailed) return context.skip("an earlier step has failed");
    hasFailed = true;
    await body().catch(async (error) => {
      const tabs = browser.contexts().flatMap((each) => each.pages());
      console.error(
        first.takeOutput(),
        faults,
        await Promise.all(tabs.map((tab) => tab.textContent("body"))),
      );
      throw error;
    });
    assert.deepEqual(faults, []);
    hasFailed = false;
  });
}

const card = (tab, text) => tab.locator("article", { hasText: text });
const topCard = (tab) => tab.locator("article").first();
const isClosed = (url) =>
  fetch(url).then(
    () => false,
    () => true,
  );

async function post(tab, text) {
  await tab.getByLabel("Your post").fill(text);
  await click(tab, "Post");
  await card(tab, text).waitFor();
}

step("three commands give a live page with a login", async () => {
  await followUntil(first, "$ npm start");
  const addresses = "--client 127.0.0.1:0 --http 127.0.0.1:7072";
  edit(`${app}/package.json`, (text) => replaced(text, "module dev", `module dev ${addresses}`));
  for (const file of ["package.json", "statehouse.toml", "web/vite.config.js"])
    edit(`${app}/${file}`, withFreePorts);
  edit(`${app}/statehouse.toml`, (text) => replaced(text, "origins = [", `origins = ["${staging}", `));
  await followUntil(first, "Sign in as Ann in one and as Bob in the other");
  ann = await visit(development);
  bob = await ann.context().newPage();
  await bob.goto(development);
  await see(ann, "No posts yet.");
  await post(await signIn(ann, "Ann"), "Hello");
  await post(await signIn(bob, "Bob"), "Hi");
  await see(topCard(ann), "Bob");
  await click(card(bob, "Hello"), "♥ 0");
  await click(card(bob, "Hello"), "♥ 1");
  await see(bob, "You like this post already.");
  await see(card(ann, "Hello"), "♥ 1");
});

step("a change of the schema reaches the open tabs", async () => {
  await followUntil(first, '"Hello" moves to the top');
  await first.read(/upgraded `board`/);
  await first.read(/the type check passed.*the determinism check passed/s);
  for (const tab of [ann, bob]) await see(topCard(tab), "Hello");
  await followUntil(first, "## Test it");
  for (const tab of [ann, bob]) await topCard(tab).locator("small").waitFor({ state: "attached" });
  await post(ann, "Later");
  await see(card(bob, "Later"), /\d:\d\d:\d\d/);
  assert.equal(await topCard(bob).locator("small").textContent(), "");
});

step("the tests pass, and the simulation finds the planted fault", async () => {
  second = openShell(app);
  await followUntil(second, "three calls that break the count");
  const source = fs.readFileSync(machine, "utf8");
  fs.writeFileSync(machine, source.replace(/.*if \(likes\.has.*\n/, ""));
  const found = await second.run("statehouse simulate", 1);
  assert.match(found, /post 1 shows 2 likes instead of 1/);
  assert.equal(found.match(/^ +\d+ call /gm).length, 3, found);
  // A range without an end goes on into the likes of the next user.
  const range = "[...likes.keys({ start: [id, user], limit: 1 })].length > 0 ? id";
  fs.writeFileSync(machine, replaced(source, "likes.has([id, user]) ? id", range));
  assert.match(await second.run("statehouse simulate", 1), /sees somebody else's like/);
  fs.writeFileSync(machine, source);
});

step("the deployed page is live", async () => {
  await followUntil(second, "This node has its own data");
  const visitor = await visit(deployed);
  await see(visitor, "No posts yet.");
  cleo = await signIn(await visit(deployed), "Cleo");
  await post(cleo, "Live");
  await see(card(visitor, "Live"), "Cleo");
  const anonymous = await fetch(`${deployed}/v1/machines/board/like`, { method: "POST", body: '{"id":1}' });
  assert.equal(anonymous.status, 401);
});

step("a type error is shown beside the upgrade, and is not deployed", async () => {
  const limit = `${app}/machine/limit.ts`;
  const error = /machine\.ts\(\d+,\d+\): error TS2365/;
  first.takeOutput();
  fs.writeFileSync(limit, "export const LIMIT = 100;\n");
  edit(machine, (text) => `import { LIMIT } from "./limit.js";\n${replaced(text, "> 280", "> LIMIT")}`);
  await first.read(/upgraded.*the type check passed/s);
  // The error is in a file that this save leaves unchanged.
  fs.writeFileSync(limit, 'export const LIMIT = "6";\n');
  assert.match(await first.read(/the type check FAILED\n.*\n/, /failed: /), error);
  await ann.getByLabel("Your post").fill("Seven 7");
  await click(ann, "Post");
  await see(ann, "A post has 1 to");
  assert.equal(await ann.getByLabel("Your post").inputValue(), "Seven 7");
  assert.match(await second.run("statehouse deploy", 1), error);
  fs.writeFileSync(limit, "export const LIMIT = 200;\n");
  await first.read(/the type check passed/);
});

step("the next deployment is rehearsed, and keeps the posts", async () => {
  assert.match(await second.run("npm run deploy"), /rehearsed.*\ndeployed/s);
  await click(card(cleo, "Live"), "♥ 0");
  await see(card(cleo, "Live"), "♥ 1");
});

step("one build is deployed to two environments, and each post lands in its own", async () => {
  const [, table] = fs.readFileSync(`${app}/README.md`, "utf8").match(/```toml\n(.*?)```/s);
  const withHost = replaced(table, "staging.example.com", new URL(staging).hostname);
  edit(`${app}/statehouse.toml`, (text) => `${text}\n${withHost}`);
  assert.doesNotMatch(await second.run("statehouse deploy --env staging"), /write client/);
  assert.match(await second.run("statehouse deploy"), /nothing to change/);

  const dora = await visit(staging);
  await see(dora, "No posts yet.");
  await post(await signIn(dora, "Dora"), "Trial");
  await post(cleo, "Real");
  const scripts = [cleo, dora].map((tab) => tab.getAttribute("script[src]", "src"));
  assert.equal(await scripts[0], await scripts[1]);
  const posts = async (name) => (await second.run(`statehouse call ${name} feed`)).match(/Live|Real|Trial/g);
  assert.deepEqual([await posts("board"), await posts("board@staging")], [["Live", "Real"], ["Trial"]]);
  assert.deepEqual(await Promise.all([cleo, dora].map((tab) => tab.locator("article").count())), [2, 1]);

  // Neither the other environment's name nor its token leads across.
  const read = (tab, name, token) =>
    tab.evaluate(
      async ([url, headers]) => (await fetch(url, { headers })).status,
      [`/v1/machines/${name}/feed`, token ? { Authorization: `Bearer ${token}` } : {}],
    );
  assert.equal(await read(cleo, "board@staging"), 403);
  assert.equal(await read(dora, "board@staging"), 200);
  assert.equal(await read(dora, "board", await tokenOf(cleo)), 403);
  assert.equal(await read(cleo, "board", await tokenOf(dora)), 403);
});

step("all servers stop", async () => {
  for (const context of browser.contexts()) await context.close();
  first.interrupt();
  await first.ended();
  await followUntil(second);
  for (const url of [development, deployed, free[7072].url]) await waitFor(() => isClosed(url));
});
