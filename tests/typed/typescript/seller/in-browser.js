// Runs the seller in headless Chromium, on a page of http://127.0.0.1:$PAGE_PORT. Nothing is bundled.

import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { chromium } from "playwright-core";

import { print, readLine } from "./io.js";

const { CHROMIUM, PAGE_PORT } = process.env;
if (!CHROMIUM || !PAGE_PORT) throw new Error("set CHROMIUM and PAGE_PORT");

const server = createServer(async ({ url = "" }, response) => {
  if (url === "/") return response.writeHead(200, { "Content-Type": "text/html" }).end("<!doctype html>");
  const isModule = /^(\/[\w-]+)+\.m?js$/.test(url);
  const text = isModule && (await readFile(new URL(`.${url}`, import.meta.url)).catch(() => undefined));
  return response.writeHead(text ? 200 : 404, { "Content-Type": "text/javascript" }).end(text || "");
});
await once(server.listen(Number(PAGE_PORT), "127.0.0.1"), "listening");

const args = ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost", "--disable-gpu"];
const browser = await chromium.launch({ executablePath: CHROMIUM, args });
try {
  const page = await browser.newPage();
  await page.exposeFunction("printLine", print);
  await page.exposeFunction("readLine", readLine);
  await page.goto(`http://127.0.0.1:${PAGE_PORT}/`);
  const sellerArgs = JSON.stringify(process.argv.slice(2));
  await page.evaluate(
    `import("/sell.js").then(({ sell }) => sell(${sellerArgs}, { print: printLine, readLine }))`,
  );
} finally {
  await browser.close();
  server.close().closeAllConnections();
}
