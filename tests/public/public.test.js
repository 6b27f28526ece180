// Uses the public ports of three nodes as browsers and webhook providers do. The tests run in order.

import assert from "node:assert/strict";
import * as fs from "node:fs";
import * as http from "node:http";
import { after, before, it } from "node:test";

import { browser, duplicate, faults, listen, require, visit } from "../auction/browser.js";
import { cli, directory, env, killAll, run, start } from "../typed/typescript/nodes.js";
import { root, servePublicly, write } from "./application.js";

const { NGINX, PACKAGES } = process.env;
const SECRET = `whsec_${btoa("the secret of the three hooks")}`;
const TABS = 20;
const FILE = `
machines.desk.module = "${root}/guests/desk/desk.component.wasm"
roles.all = { anonymous = true, grants = { right = "call", machine = "desk", functions = "*" } }
site = { path = "web", immutable = "assets" }
routes."PUT /api/notes" = "note"
[hooks]
standard = { command = "receive", scheme = "standard", secret.env = "SECRET" }
stripe = { command = "receive", scheme = "stripe", secret.env = "SECRET" }
github = { command = "receive", scheme = "hmac", id = "{body_sha256}", secret.env = "SECRET", headers = "X-GitHub-Event" }
`;

const nodes = [];

/** Deploys a page that shows the machine's last call, and loads one script only on demand. */
async function deploy(version) {
  fs.rmSync(`${directory}/web/assets`, { recursive: true, force: true });
  fs.mkdirSync(`${directory}/web/assets`);
  write(`web/assets/lazy-${version}.js`, `export default ${version};`);
  write(
    "web/index.html",
    `<!doctype html><script type="module">
      import { DeskClient } from "/client/desk.mjs";
      window.desk = new DeskClient({ addresses: location.origin, timeoutMs: 120000 });
      window.version = async () => (await import("/assets/lazy-${version}.js")).default;
      desk.live.calls().subscribe(({ value }) => (window.last = value?.at(-1)?.trim()));
    </script>`,
  );
  await cli("deploy", "--without-users");
}

/** Runs the shipped configuration with this test's addresses and files. */
async function startNginx(change) {
  const { server, port } = await listen();
  const shipped = fs
    .readFileSync(`${root}/deploy/nginx.conf`, "utf8")
    .replace(/10\.0\.0\.(\d):7073/g, (_, number) => nodes[number - 1].public)
    .replaceAll("listen 443", `listen 127.0.0.1:${port}`)
    .replaceAll("/etc/ssl/statehouse", directory);
  const folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(
    (kind) => `${kind}_temp_path ${kind};`,
  );
  write(
    `${port}.conf`,
    `daemon off; master_process off; pid ${port}.pid; error_log stderr notice; events {}
    http { access_log off; ${folders.join(" ")} ${change(shipped)} }`,
  );
  server.close();
  await start(NGINX, ["-p", directory, "-c", `${port}.conf`]).printed(/getrlimit/);
  return `https://127.0.0.1:${port}`;
}

/** Sends a command from the last tab, and waits until all show it. */
async function broadcast(tabs, text) {
  await tabs.at(-1).evaluate((text) => window.desk.note({ text }), text);
  for (const tab of tabs) await tab.waitForFunction((text) => window.last === text, text, { polling: 200 });
}

before(async () => {
  const subject = "-subj /CN=test -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
  await run(
    "openssl",
    `req -x509 -newkey rsa:2048 -nodes ${subject} -keyout privkey.pem -out fullchain.pem`.split(" "),
  );
  for (const name of ["a", "b", "c"]) nodes.push(await servePublicly(name, "--trusted-proxies=127.0.0.1"));
  Object.assign(env, { SECRET });
  write("statehouse.toml", FILE);
  await cli(
    "client",
    "generate",
    "desk",
    "--lang=js",
    "--out=web/client",
    `--interface=${root}/guests/desk/desk.component.wasm`,
  );
  await deploy(1);
});

after(async () => {
  await browser.close();
  killAll();
  assert.deepEqual(faults, []);
});

it("applies the events that the providers' libraries sign once, and no others", async () => {
  const { Webhook } = require("standardwebhooks");
  const { sign } = await import(`${PACKAGES}/@octokit/webhooks-methods/dist-node/index.js`);
  const [payload, now] = ['{\n  "id": "evt_1",\n  "name": "Zoë 😀"\n}', new Date()];
  const signed = {
    standard: {
      "webhook-id": "msg_1",
      "webhook-timestamp": Math.floor(now.getTime() / 1000),
      "webhook-signature": new Webhook(SECRET).sign("msg_1", now, payload),
    },
    stripe: {
      "Stripe-Signature": require("stripe").webhooks.generateTestHeaderString({ payload, secret: SECRET }),
    },
    github: { "X-Hub-Signature-256": await sign(SECRET, payload), "X-GitHub-Event": "push" },
  };
  for (const node of nodes) {
    for (const [hook, headers] of Object.entries(signed)) {
      const post = async (body) =>
        (await fetch(`http://${node.public}/v1/hooks/${hook}`, { method: "POST", headers, body })).status;
      assert.deepEqual([await post(`${payload} `), await post(payload)], [401, 200], hook);
    }
  }
  const hash = require("node:crypto").createHash("sha256").update(payload).digest("hex");
  assert.deepEqual(await (await fetch(`http://${nodes[0].public}/v1/machines/desk/calls`)).json(), [
    `hook:standard msg_1 ${payload}`,
    `hook:stripe evt_1 ${payload}`,
    `hook:github ${hash} ${payload}push`,
  ]);
});

it("serves a page and its live queries with its own certificate and HTTP/2", async () => {
  const node = await servePublicly("d", "--public-cert=fullchain.pem", "--public-key=privkey.pem");
  const page = await visit(`https://${node.public}/tickets/7`);
  await broadcast([page], "direct");
  assert.equal(
    await page.evaluate(() => performance.getEntriesByType("navigation")[0].nextHopProtocol),
    "h2",
  );
  await page.reload();
  await broadcast([page], "reloaded");
  await page.context().close();
});

it("passes a large command or token through nginx, and the node's refusal of a larger one", async () => {
  const page = await visit(await startNginx((text) => text));
  const send = (bytes) =>
    window.desk.setMode({ mode: "x".repeat(bytes) }).then(
      () => "ok",
      (error) => error.reason,
    );
  for (const [bytes, result] of [
    [1_500_000, "ok"],
    [3_000_000, "TOO_LARGE"],
    [1, "ok"],
  ]) {
    assert.equal(await page.evaluate(send, bytes), result);
  }
  const reasonForToken = async (bytes) => {
    const headers = { authorization: `Bearer ${"x".repeat(bytes)}` };
    return (await (await fetch("/v1/machines/desk/calls", { headers })).json()).reason;
  };
  assert.equal(await page.evaluate(reasonForToken, 16_000), "UNAUTHENTICATED");
  await broadcast([page], "proxied");
  await page.context().close();
});

it("runs a PUT once although nginx repeats it after a lost response", async () => {
  let attempts = 0;
  const { port } = await listen((request, response) => {
    const { method, url, headers } = request;
    const forwarded = http.request(`http://${nodes[0].public}${url}`, { method, headers }, (answer) => {
      if (++attempts === 1) return request.socket.destroy();
      answer.pipe(response.writeHead(answer.statusCode, answer.headers));
    });
    request.pipe(forwarded);
  });
  const origin = await startNginx((text) =>
    text.replace(/server [\d.:]+;/g, `server 127.0.0.1:${port};`).replace(" ssl http2", ""),
  );

  const body = JSON.stringify({ text: "put once" });
  const response = await fetch(`${origin.replace("https", "http")}/api/notes`, { method: "PUT", body });
  assert.deepEqual([response.status, attempts], [200, 2]);
  const calls = await (await fetch(`http://${nodes[0].public}/v1/machines/desk/calls`)).json();
  assert.equal(calls.filter((call) => call.includes("put once")).length, 1);
});

it(`keeps ${TABS} tabs live behind nginx, through a deployment and the loss of a node`, async () => {
  // With HTTP/1.1 a browser has six connections, so this fails unless the WebSockets get through.
  const tabs = await duplicate(
    await visit(await startNginx((text) => text.replace("ssl http2", "ssl"))),
    TABS,
  );
  await broadcast(tabs, "before");
  await deploy(2);
  await tabs[0].reload();
  assert.deepEqual(await Promise.all(tabs.slice(0, 2).map((tab) => tab.evaluate("version()"))), [2, 1]);
  nodes[0].kill();
  await broadcast(tabs, "after");
});
