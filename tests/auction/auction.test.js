// Uses a copy of examples/auction as its developer and its visitors do. The tests run in order.

import assert from "node:assert/strict";
import { once } from "node:events";
import * as fs from "node:fs";
import { after, afterEach, before, describe, it } from "node:test";

import {
  STATEHOUSE,
  cli,
  directory,
  env,
  killAll,
  leaderFirst,
  run,
  serve,
  start,
  waitFor,
} from "../typed/typescript/nodes.js";
import {
  bid,
  browser,
  call,
  click,
  duplicate,
  faults,
  host,
  listen,
  offer,
  part,
  see,
  sellQuickly,
  signIn,
  tokenOf,
  visit,
} from "./browser.js";
import { startProvider } from "./provider.js";

const { PACKAGES, SCREENSHOT } = process.env;
const [here, app] = [import.meta.dirname, `${directory}/auction`];
const LAMP = "Brass desk lamp, 1930s";
const TABS = 20;

const edit = (file, change) => fs.writeFileSync(file, change(fs.readFileSync(file, "utf8")));
const allSee = (pages, title, text) => Promise.all(pages.map((page) => see(part(page, title), text)));

/** Copies the example as in a fresh clone. Returns the free ports that stand in for its fixed ones. */
async function copyExample() {
  const source = `${here}/../../examples/auction`;
  const filter = (path) => !/\/(node_modules|\.?statehouse|wit|build|client|dist|.*\.wasm)$/.test(path);
  fs.cpSync(source, app, { recursive: true, filter });
  const free = { 5173: await listen(), 5174: await listen(), 7072: await listen() };
  edit(`${app}/package.json`, (text) =>
    text.replace("module dev", "$& --client 127.0.0.1:0 --http 127.0.0.1:7072"),
  );
  for (const file of [
    "package.json",
    "statehouse.toml",
    "payments.js",
    "web/vite.config.js",
    "web/.env.development",
  ]) {
    edit(`${app}/${file}`, (text) => text.replace(/\b(5173|5174|7072)\b/g, (port) => free[port].port));
  }
  for (const { server } of Object.values(free)) server.close();
  fs.mkdirSync(`${directory}/bin`);
  fs.symlinkSync(STATEHOUSE, `${directory}/bin/statehouse`);
  Object.assign(env, { PATH: `${directory}/bin:${env.PATH}`, NO_COLOR: "1" });
  return free;
}

async function stopAll() {
  for (const context of browser.contexts()) await context.close();
  killAll();
}

const ports = await copyExample();
afterEach(() => assert.deepEqual(faults.splice(0), []));
after(() => browser.close());

describe("npm start", () => {
  const [url, node, template] = [
    `http://localhost:${ports[5173].port}`,
    ports[7072].url,
    `${directory}/vite`,
  ];
  let started, templateUrl, ann, bob;
  before(async () => {
    templateUrl = await host(`${template}/dist`);
    edit(`${app}/statehouse.toml`, (text) => text.replace("origins = [", `$&"${templateUrl}", `));
    started = start("npm", ["start"], app);
    const { 0: outcome, input } = await started.printed(/Local:|failed: /);
    assert.equal(outcome, "Local:", input);
    ann = await signIn(await visit(url), "Ann");
    bob = await signIn(await visit(url), "Bob");
  });
  after(stopAll);

  it("twenty tabs follow the lots, and the last one bids", async () => {
    const tabs = await duplicate(bob, TABS);
    await offer(ann, LAMP, 40);
    await allSee(tabs, LAMP, "No bids yet");
    await bid(tabs.at(-1), LAMP, 75);
    await allSee(tabs, "Your bids", "up to €75");
    await see(ann, "€40 Bob leads");
    for (const tab of tabs.slice(1)) await tab.close();
  });

  it("a lot closes and is paid", async () => {
    await sellQuickly(node, ann, bob, "<b>Vase</b>", 30);
    await see(part(bob, "Your bids"), "Won and paid<b>Vase</b>");
    await started.printed(/charged dev:Bob 3000 cents/);
  });

  it("the list of lots has pages, which stay live", async () => {
    const sell = (title, seconds) => call(ann, node, "offer", { title, price: 1, seconds });
    for (let n = 1; n <= 30; n++) await sell(`Spoon ${n}`, 7200 + n);
    await ann.reload();
    await click(ann, "More lots");
    await sell("Fork", 7000);
    await see(ann, "Spoon 23");
    await click(ann, "More lots");
    await Promise.all([see(ann, "Fork"), see(ann, "Spoon 30")]);
    const spoons = Array.from({ length: 30 }, (_, n) => `Spoon ${n + 1}`);
    assert.deepEqual(await ann.locator("h3").allTextContents(), [LAMP, "Fork", ...spoons]);
  });

  it("the client builds in Vite's unchanged template", async () => {
    fs.cpSync(`${PACKAGES}/create-vite/template-react-ts`, template, { recursive: true });
    fs.symlinkSync(PACKAGES, `${template}/node_modules`);
    fs.cpSync(`${app}/web/client`, `${template}/src/client`, { recursive: true });
    fs.cpSync(`${here}/hooks.tsx`, `${template}/src/App.tsx`);
    // `StrictMode` acts only in React's build for development.
    await run("env", ["NODE_ENV=development", "npm", "run", "build"], template);
  });

  it("hooks share a subscription, await their command, and forget a former user at once", async () => {
    const page = await visit("about:blank");
    const requests = [];
    page.on("websocket", (socket) =>
      socket.on("framesent", ({ payload }) => requests.push(JSON.parse(payload))),
    );
    await page.goto(`${templateUrl}/#${node}`);
    await see(page, /(PERMISSION_DENIED|UNAUTHENTICATED), \1/);
    await page.fill("input", await tokenOf(bob));
    await see(page, "75, 75, no refusal");
    assert.deepEqual(
      requests.map(({ calls }) => calls.length),
      [1, 1],
    );
    await click(page, "Raise");
    await see(page, "after the command: 500");
    await click(page, "Raise");
    await see(page, "500, 500, tooLow");
    const shown = await page.evaluate(
      async (token) => {
        document.querySelector("input").select();
        document.execCommand("insertText", false, token);
        await Promise.resolve();
        return document.querySelector("main").textContent;
      },
      await tokenOf(ann),
    );
    assert.equal(shown, "loading, loading, no refusal");
    await see(page, "none, none");
  });

  it("Ctrl-C frees all ports, and the machine's tests and its simulation pass", async () => {
    for (const context of browser.contexts()) await context.close();
    started.kill("SIGINT");
    await once(started.child, "close");
    for (const address of [url, node, ports[5174].url]) await assert.rejects(fetch(address));
    await run("npm", ["test"], app);
    await cli("simulate", app, "--steps", "1500");
  });
});

describe("statehouse dev", () => {
  let url, node;
  before(async () => {
    const folder = `${directory}/bank`;
    url = await host(folder);
    const dev = start(STATEHOUSE, [
      "dev",
      "--json",
      "--client",
      "127.0.0.1:0",
      "--http",
      "127.0.0.1:0",
      "--http-origins",
      url,
    ]);
    node = JSON.parse((await dev.printed(/^\{"ready".*\n/m))[0]).ready;
    const endpoints = `--endpoints=${node.client}`;
    await cli(
      endpoints,
      "machine",
      "create",
      "bank",
      "--module",
      `${here}/../../guests/bank/bank.component.wasm`,
    );
    await cli(endpoints, "client", "generate", "bank", "--lang", "js", "--out", folder);
    fs.writeFileSync(`${folder}/index.html`, "<!doctype html><body>");
  });
  after(stopAll);

  /** Each tab follows an account with a watch and a live query, loses its sockets, and pays into the account. */
  async function payFrom(tabs, account) {
    const follow = async ([addresses, account]) => {
      const { BankClient } = await import("/bank.mjs");
      window.sockets = [];
      window.WebSocket = class extends WebSocket {
        constructor(url) {
          super(url);
          sockets.push(this);
        }
      };
      window.bank = new BankClient({ addresses });
      bank.live.balance({ account }).subscribe(({ value }) => document.body.append(`live ${value};`));
      window.events = await bank.watch({ key: account });
    };
    const read = async (count) => {
      const balances = [];
      for await (const { event } of events) if (balances.push(Number(event.value.balance)) === count) break;
      return balances;
    };
    for (const tab of tabs) await tab.evaluate(follow, [node.http, account]);
    const pay = (account) => {
      for (const socket of sockets) socket.close();
      return bank.deposit({ account, amount: 1n });
    };
    for (const tab of tabs) await tab.evaluate(pay, account);
    for (const tab of tabs) {
      assert.deepEqual(
        await tab.evaluate(read, tabs.length),
        tabs.map((_, n) => n + 1),
      );
      await see(tab, `live ${tabs.length};`);
    }
  }

  it("twenty tabs have a watch and a live query each", async () => {
    await payFrom(await duplicate(await visit(url), TABS), "A");
  });

  it("a page that gets no WebSockets uses HTTP", async () => {
    fs.writeFileSync(
      `${directory}/bank/strict.html`,
      '<meta http-equiv="Content-Security-Policy" content="connect-src http:"><body>',
    );
    await payFrom([await visit(`${url}/strict.html`)], "B");
  });
});

describe("three nodes that serve the page, with stand-ins for login and payments", () => {
  const nodes = [];
  let provider, payments, ann, bob, cleo;
  const address = (n) => nodes[n].url;
  before(async () => {
    const subject = "-subj /CN=test -addext subjectAltName=IP:127.0.0.1";
    await run(
      "openssl",
      `req -x509 -newkey rsa:2048 -nodes ${subject} -keyout key.pem -out cert.pem`.split(" "),
    );
    // Without a name that leads to all nodes, each is an origin of its own.
    const options = "--public=127.0.0.1:0 --public-cert=cert.pem --public-key=key.pem --http-origins=*";
    await cli("init", "--data-dir", "a");
    await cli("cluster", "close", "--data-dir", "a");
    for (const name of ["a", "b", "c"]) {
      const node = await serve(name, ...options.split(" "));
      env.STATEHOUSE_TOKEN = fs.readFileSync(`${directory}/a/admin-token`, "utf8").trim();
      nodes.push({ ...node, url: `https://${(await node.printed(/"public":"(.*?)"/))[1]}` });
    }
    const origins = nodes.map(({ url }) => url);
    provider = await startProvider(origins);
    Object.assign(env, {
      ISSUER_URL: provider.url,
      NODE_EXTRA_CA_CERTS: `${directory}/cert.pem`,
      PAYMENTS_URL: ports[5174].url,
      PAYMENTS_AUTHORIZATION: `Bearer sk_${crypto.randomUUID()}`,
      PAYMENTS_HOOK_SECRET: `whsec_${crypto.randomUUID()}`,
      PUBLIC_URLS: origins.join(),
      VITE_ISSUER_URL: provider.url,
      VITE_NODES: origins.join(),
    });
    fs.rmSync(`${app}/web/client`, { recursive: true });
    await run("npm", ["run", "build"], app);
    await cli("deploy", app);
    await leaderFirst("auction", nodes);
    bob = await signIn(await visit(origins[0]), "Bob");
    ann = await signIn(await visit(origins[1]), "Ann");
    cleo = await visit(origins[2]);
  });
  after(stopAll);

  it("a visitor sees the price, and only the bidder the maximum", async () => {
    const frames = [];
    cleo.on("websocket", (socket) => socket.on("framereceived", ({ payload }) => frames.push(payload)));
    await cleo.reload();
    await offer(ann, LAMP, 40, 25);
    await bid(bob, LAMP, 175);
    await allSee([ann, bob, cleo], LAMP, "€40 Bob leads");
    await see(part(bob, "Your bids"), "up to €175");
    await signIn(cleo, "Cleo");
    await bid(cleo, LAMP, 5);
    await see(cleo, "Bid at least €41.");
    assert.match(frames.join(), /"leader":"Bob"/);
    assert.doesNotMatch(frames.join(), /maximum|id-Bob/);
    assert.equal((await call(cleo, address(2), "-/query", { results: {} })).status, 403);
    assert.equal((await call(cleo, address(2), "payment-event", { body: "{}" })).status, 403);
  });

  it("twenty plain streams and a call share HTTP/2", async () => {
    const session = await ann.context().newCDPSession(ann);
    const protocols = [];
    session.on("Network.responseReceived", ({ response }) => protocols.push(response.protocol));
    await session.send("Network.enable");
    const status = await ann.evaluate(
      async ([url, length]) => {
        const sources = Array.from({ length }, () => new EventSource(url));
        await Promise.all(
          sources.map(
            (source) => new Promise((onmessage, onerror) => Object.assign(source, { onmessage, onerror })),
          ),
        );
        const { status } = await fetch(url);
        for (const source of sources) source.close();
        return status;
      },
      [`${address(1)}/v1/machines/auction/ending-soon`, TABS],
    );
    assert.deepEqual([status, [...new Set(protocols)]], [200, ["h2"]]);
  });

  it("the schedule makes a payment that the service has refused for a while", async () => {
    const wrong = start("env", ["PAYMENTS_AUTHORIZATION=other", "node", "payments.js"], app);
    await sellQuickly(address(0), ann, cleo, "Grand piano", 20_000);
    await see(part(cleo, "Your bids"), "Won, payment due");
    await waitFor(async () => !(await cli("outbox", "list", "auction")).includes("request"));
    wrong.kill();
    await once(wrong.child, "close");
    payments = start("node", ["payments.js"], app);
    edit(`${app}/statehouse.toml`, (text) => text.replace("0 */6 * * *", "*/3 * * * * *"));
    await cli("deploy", app);
    await see(part(cleo, "Your bids"), "Won, payment declined");
    // From here on, only the hook can report a success.
    await cli("application", "unbind", "schedule", "reconcile");
  });

  it("bids, lists, the timer and the payment survive the leader's death", async () => {
    const [leader] = nodes;
    await cli("member", "transfer-leader", "--machine", "auction", "--to", leader.name);
    const lot = await sellQuickly(address(0), ann, bob, "Stoneware teapot", 35);
    await Promise.all([bid(cleo, LAMP, 120), offer(bob, "Walnut chess set", 60, 45), leader.kill()]);
    await allSee([ann, bob, cleo], LAMP, "€121 Bob leads");
    await bid(cleo, LAMP, 200);
    await allSee([ann, bob, cleo], LAMP, "€176 Cleo leads");
    await see(part(bob, "Your bids"), `Outbid${LAMP}`);
    await allSee([ann, bob, cleo], "Results", "to Bob for €35");
    await see(part(bob, "Your bids"), "Won and paid");
    const charges = await payments.printed(/charged .*/g);
    assert.deepEqual([...charges], [`charged login:id-Bob 3500 cents for lot ${lot}`]);
    assert.equal(await cleo.locator("article").count(), 2);
  });

  it("after a rotation of the provider's key, open pages renew their tokens", async () => {
    const former = await tokenOf(bob);
    provider.rotate();
    await click(cleo, "Sign out");
    await part(cleo, "Your bids").waitFor({ state: "hidden" });
    await signIn(cleo, "Cleo");
    await see(part(cleo, "Your bids"), "up to €200");
    await waitFor(async () => (await tokenOf(bob)) !== former);
    await offer(cleo, "Rangefinder camera", 220, 30);
    await offer(ann, "Atlas of the stars, 1911", 85, 90);
    await bid(bob, "Rangefinder camera", 340);
    await allSee([ann, bob, cleo], "Rangefinder camera", "€220 Bob leads");
    assert.deepEqual(await bob.getByRole("alert").allTextContents(), []);
    if (SCREENSHOT) await bob.screenshot({ path: SCREENSHOT });
  });
});
