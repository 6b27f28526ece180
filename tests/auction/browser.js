// Chromium, the servers of its pages, and the steps of a visitor of the auction.

import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { extname } from "node:path";

const { CHROMIUM, PACKAGES } = process.env;
const TYPES = { ".css": "text/css", ".html": "text/html" };

export const require = createRequire(`${PACKAGES}/`);
/** The uncaught errors of all pages, and React's warnings. */
export const faults = [];
export const browser = await require("playwright-core").chromium.launch({
  executablePath: CHROMIUM,
  args: ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost", "--disable-gpu"],
});

/** Opens a browser profile of its own, and returns its first tab. */
export async function visit(url) {
  const context = await browser.newContext({
    ignoreHTTPSErrors: true,
    viewport: { width: 1120, height: 660 },
  });
  context.setDefaultTimeout(120_000);
  context.on("weberror", (error) => faults.push(error.error().stack));
  // The browser's own reports of failed requests have no arguments.
  context.on(
    "console",
    (line) => line.type() === "error" && line.args().length > 0 && faults.push(line.text()),
  );
  const page = await context.newPage();
  await page.goto(url);
  return page;
}

/** Returns a tab and its copies, which inherit its login. */
export async function duplicate(page, count) {
  const tabs = [page];
  while (tabs.length < count) {
    const [tab] = await Promise.all([
      page.waitForEvent("popup"),
      page.evaluate(() => void open(location.href)),
    ]);
    await tab.waitForLoadState();
    tabs.push(tab);
  }
  return tabs;
}

export async function listen(handler) {
  const server = createServer(handler).listen(0, "127.0.0.1").unref();
  await once(server, "listening");
  const { port } = server.address();
  return { server, port, url: `http://127.0.0.1:${port}` };
}

/** Serves a folder, and returns its origin. */
export async function host(folder, edit = (text) => text) {
  const { url } = await listen(async (request, response) => {
    const path = new URL(request.url, url).pathname.replace(/\/$/, "/index.html");
    const text = await readFile(folder + path, "utf8").catch(() => "");
    response
      .writeHead(text ? 200 : 404, { "Content-Type": TYPES[extname(path)] ?? "text/javascript" })
      .end(edit(text));
  });
  return url;
}

export const see = (within, text) => within.getByText(text).first().waitFor();
export const click = (within, name) => within.getByRole("button", { name, exact: true }).click();
export const part = (page, name) => page.getByLabel(name, { exact: true });

export async function signIn(page, name) {
  await click(page, "Sign in");
  await page.fill("input[name=name]", name);
  await page.click("button[type=submit]");
  await see(page.locator("header"), name);
  return page;
}

export function tokenOf(page) {
  return page.evaluate(() => {
    const [, user] = Object.entries(sessionStorage).find(([key]) => key.startsWith("oidc.user:"));
    return JSON.parse(user).id_token;
  });
}

export async function offer(page, title, price, minutes = 60) {
  for (const [name, value] of Object.entries({ title, price, minutes }))
    await page.fill(`[name=${name}]`, `${value}`);
  await click(page, "Offer");
  await part(page, title).waitFor();
}

export async function bid(page, title, maximum) {
  await part(page, title).getByLabel("Maximum").fill(`${maximum}`);
  await click(part(page, title), "Bid");
}

/** Calls the auction from a page, with its user's token. */
export async function call(page, node, name, args = {}) {
  const request = {
    method: "POST",
    headers: { Authorization: `Bearer ${await tokenOf(page)}` },
    body: JSON.stringify(args),
  };
  const send = async (values) => (await fetch(...values)).json();
  return await page.evaluate(send, [`${node}/v1/machines/auction/${name}`, request]);
}

/** Offers a lot for a few seconds, and for longer until the bid arrives in time. Returns its id. */
export async function sellQuickly(node, seller, buyer, title, price) {
  for (let seconds = 3; ; seconds *= 2) {
    const id = await call(seller, node, "offer", { title, price, seconds });
    const problem = await call(buyer, node, "bid", { id, maximum: price + 20 });
    if (!problem?.reason) return id;
    if (problem.error !== "closed") throw new Error(JSON.stringify([id, problem]));
  }
}
