// Drives the page of ./desk: a switch of organization, a phone's connection, and endless scrolling.

import assert from "node:assert/strict";
import { generateKeyPairSync, randomBytes, sign } from "node:crypto";
import * as fs from "node:fs";
import { after, afterEach, before, it } from "node:test";

import { cli, directory, env, killAll, run, serve, waitFor } from "../typed/typescript/nodes.js";
import { browser, faults, see, visit } from "./browser.js";
import { startLink } from "./link.js";

const { PACKAGES } = process.env;
const [source, project, web] = [`${import.meta.dirname}/desk`, `${directory}/desk`, `${directory}/web`];
/** Nothing contacts it: the node has the key. */
const ISSUER = "https://login.invalid";
const keys = generateKeyPairSync("ed25519");
const FILE = `
machines.desk.path = "desk"
roles.agent.grants = { right = "call", machine = "desk", functions = "*" }
issuers.login = { url = "${ISSUER}", audience = "desk", roles = "agent", claims = "org_id", keys.file = "keys.json" }
site = { path = "web/dist", immutable = "assets" }
`;
let url, node, DeskClient;

function tokenOf(org, sub = "ann") {
  const claims = { iss: ISSUER, aud: "desk", sub, org_id: org, exp: Math.floor(Date.now() / 1000) + 3600 };
  const parts = [{ alg: "EdDSA", kid: "1" }, claims].map((part) => Buffer.from(JSON.stringify(part)));
  const text = parts.map((part) => part.toString("base64url")).join(".");
  return `${text}.${sign(null, Buffer.from(text), keys.privateKey).toString("base64url")}`;
}

const colleague = (org) => new DeskClient({ addresses: node.http, token: tokenOf(org, "bob") });
const rowsOf = async (org) => (await colleague(org).list({ cursor: "", limit: 10_000 })).rows;

/** Opens the page of an organization that has these tickets. */
async function open(org, ranks = [1]) {
  await colleague(org).add({ ranks, title: org });
  const link = await startLink(Number(url.split(":").at(-1)));
  const page = await visit(`${url}/#${link.url}`);
  await page.fill("input", tokenOf(org));
  await see(page, `top: ${org};`);
  return { page, link };
}

before(async () => {
  // The page calls the node through a link, which is another origin.
  node = await serve("a", "--public=127.0.0.1:0", "--http-origins=*");
  url = `http://${(await node.printed(/"public":"(.*?)"/))[1]}`;
  await cli("module", "new", "desk", "--lang", "js", "--typed");
  fs.cpSync(`${source}/machine.js`, `${project}/machine.js`);
  const settings = `${project}/statehouse.toml`;
  fs.writeFileSync(settings, fs.readFileSync(settings, "utf8").replace(/^invariants.*/m, ""));
  await cli("module", "build", project);
  env.STATEHOUSE_PASSWORD = "correct horse";
  await cli("auth", "enable");
  env.STATEHOUSE_TOKEN = await cli("login", "root");
  const key = { ...keys.publicKey.export({ format: "jwk" }), kid: "1" };
  fs.writeFileSync(`${directory}/keys.json`, JSON.stringify({ keys: [key] }));
  fs.cpSync(`${PACKAGES}/create-vite/template-react-ts`, web, { recursive: true });
  await cli(
    ..."client generate desk --lang ts --interface desk/desk.component.wasm --out web/src/client".split(" "),
  );
  fs.symlinkSync(PACKAGES, `${web}/node_modules`);
  fs.cpSync(`${source}/App.tsx`, `${web}/src/App.tsx`);
  await run("env", ["NODE_ENV=development", "npm", "run", "build"], web);
  fs.writeFileSync(`${directory}/statehouse.toml`, FILE);
  await cli("deploy");
  ({ DeskClient } = await import(`${web}/src/client/desk.mjs`));
});
afterEach(async () => {
  for (const context of browser.contexts()) await context.close();
  assert.deepEqual(faults.splice(0), []);
});
after(() => browser.close().finally(killAll));

it("live queries follow a switch of organization, and a repeated command does not", async () => {
  await colleague("globex").add({ ranks: [1], title: "globex" });
  const { page } = await open("acme");
  await page.route("**/add", (route) => route.fulfill({ status: 502 }));
  const refused = page.waitForResponse("**/add");
  const adding = page.evaluate(() => desk.add({ ranks: [2], title: "secret" }));
  await refused;
  await page.fill("input", tokenOf("globex"));
  await see(page, "top: globex;");
  await see(page.locator("ol"), "globex");
  await page.unroute("**/add");
  await adding;
  await page.evaluate(() => desk.add({ ranks: [2], title: "later" }).then(() => desk.caughtUp()));
  const titles = async (org) => (await rowsOf(org)).map(([, { title }]) => title).join();
  assert.deepEqual([await titles("acme"), await titles("globex")], ["secret,acme", "later,globex"]);
  await see(page, "top: later;");
});

it("a value stays while other arguments load, but not for another organization", async () => {
  const { page, link } = await open("hooli", [1, 2]);
  await page.click("button");
  await see(page, "top: hooli,hooli;");
  link.isDown = true;
  await page.click("button");
  await see(page, "stale: hooli,hooli;");
  await page.fill("input", tokenOf("globex"));
  await see(page, "top: loading;");
  assert.equal(await page.locator("li").count(), 0);
});

it("367 kB go up and down at 400 kbit/s, each in one attempt", async () => {
  const { page, link } = await open("phone");
  const attempts = [];
  page.on("request", (request) => attempts.push(request.url().split("/").at(-1)));
  page.on("websocket", () => attempts.push("socket"));
  link.bytesPerMs = 50;
  // Compression takes only a quarter off.
  const title = `large ${randomBytes(367_000).toString("base64")}`.slice(0, 367_000);
  await page.evaluate((title) => desk.add({ ranks: [2], title }), title);
  await see(page, "top: large");
  const read = async () => (await desk.list({ cursor: "", limit: 1 })).rows[0][1].title.length;
  assert.deepEqual([await page.evaluate(read), attempts], [367_000, ["add", "list"]]);
});

it("a dead connection and a lost network show as stale, and the page recovers", async () => {
  const { page, link } = await open("tunnel");
  const outages = {
    dead: (isDown) => (link.isDown = isDown),
    offline: (is) => page.context().setOffline(is),
  };
  for (const [title, set] of Object.entries(outages)) {
    await set(true);
    await see(page, "stale:");
    await colleague("tunnel").add({ ranks: [1], title });
    await set(false);
    await see(page, `top: ${title};`);
  }
});

it("one edited row of 1,000 takes under 1 kB, and the others stay the same objects", async () => {
  const { page, link } = await open("wayne", [...Array(1000).keys()]);
  const bob = colleague("wayne");
  const ids = (await rowsOf("wayne")).map(([id]) => id);
  await page.evaluate(() => {
    window.all = desk.live.list({ cursor: "", limit: 2000 });
    all.subscribe(() => {});
  });
  const settle = async () => {
    const table = JSON.stringify(await rowsOf("wayne"));
    await page.waitForFunction((table) => JSON.stringify(all.state.value?.rows) === table, table);
  };
  await page.waitForFunction(() => document.querySelector("footer").offsetTop > innerHeight);
  await settle();
  for (const [edit, expected] of [
    [() => bob.move({ ids: [ids[300]], rank: 7 }), 1],
    [() => bob.add({ ranks: [500], title: "né €" }), 1],
    [() => bob.move({ ids: [ids[600]] }), 0],
  ]) {
    await page.evaluate(() => void Object.assign(window, { former: new Set(all.state.value.rows) }));
    link.receivedBytes = 0;
    await edit();
    await settle();
    assert.ok(link.receivedBytes < 1000, `${link.receivedBytes} bytes`);
    const countNew = () => all.state.value.rows.filter((row) => !former.has(row)).length;
    assert.equal(await page.evaluate(countNew), expected);
  }
  // The first page is full, so a new row splits it.
  await page.evaluate(() => rendered.clear());
  await bob.add({ ranks: [990], title: "inserted" });
  await see(page.locator("ol"), "inserted");
  assert.equal(await page.evaluate(() => rendered.size), 1);
});

it("a list scrolls through 1,000 changing rows and a deployment, and equals the table", async () => {
  fs.writeFileSync(
    `${project}/machine.js`,
    fs.readFileSync(`${source}/machine.js`, "utf8").replace("first release", "second"),
  );
  fs.appendFileSync(`${web}/dist/index.html`, "<!-- second -->");
  const { page } = await open(
    "initech",
    Array.from({ length: 1000 }, (_, rank) => rank),
  );
  const bob = colleague("initech");
  const ids = (await rowsOf("initech")).map(([id]) => id);
  // Every other ticket stays, so each render must show the first of those. React reports duplicates itself.
  await page.evaluate(
    (kept) => {
      window.shown = () => Array.from(document.querySelectorAll("li"), ({ value }) => value);
      new MutationObserver(() => {
        const found = shown().filter((id) => kept.includes(id));
        if (shown().length === 0 || found.some((id, at) => id !== kept[at]))
          console.error(`a gap in ${found}`);
      }).observe(document.querySelector("ol"), { childList: true });
    },
    ids.filter((_, at) => at % 2 === 0),
  );
  let seed = 1;
  const random = (end) => {
    seed = (seed * 48_271) % 2_147_483_647;
    return seed % end;
  };
  const some = () => [1, 2].map(() => ids[2 * random(500) + 1]);
  let upgrade, isUpgraded;
  let round = 0;
  await waitFor(async () => {
    // The bursts split pages.
    const count = ++round % 10 === 0 && round <= 40 ? 60 : 1;
    await bob.add({ ranks: Array(count).fill(1050 - random(Math.min(20 * round, 1000))), title: "new" });
    await bob.move({ ids: some() });
    await bob.move({ ids: some(), rank: random(1100) });
    if (round === 5) upgrade = cli("deploy", "--accept-differences").finally(() => (isUpgraded = true));
    if (isUpgraded || round < 20) await page.locator("footer").evaluate((end) => end.scrollIntoView());
    return isUpgraded && (await page.textContent("footer")) !== "more";
  });
  await upgrade;
  assert.match(await (await fetch(url)).text(), /<!-- second -->/);
  assert.equal(await bob.release(), "second");
  assert.match(await page.textContent("footer"), /^(more|the end)$/);
  await page.waitForFunction((table) => {
    document.querySelector("footer").scrollIntoView();
    return shown().join() === table;
  }, (await rowsOf("initech")).map(([id]) => id).join());
});
