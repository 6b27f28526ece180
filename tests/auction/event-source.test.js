// A browser's own EventSource, which ends for good at any status but 200.

import assert from "node:assert/strict";
import { after, it } from "node:test";

import { cli, killAll, leaderFirst, serve } from "../typed/typescript/nodes.js";
import { browser, listen, visit } from "./browser.js";

const VISITORS = `${import.meta.dirname}/../../guests/visitors/visitors.component.wasm`;
/** Large enough for a compressed stream. */
const FILLER = "é".repeat(5000);

after(() => browser.close().finally(killAll));

it("a plain EventSource outlives the time in which its node has no majority", async () => {
  const { url } = await listen((_, response) => response.end("a page"));
  const [own, ...others] = [await serve("a", "--http-origins", url), await serve("b"), await serve("c")];
  await cli("machine", "create", "m", "--module", VISITORS);
  await leaderFirst("m", [own, ...others]);
  await cli("call", "m", "note", `before ${FILLER}`);
  const page = await visit(url);
  await page.evaluate(
    (address) => {
      Object.assign(window, { source: new EventSource(address), note: "", problems: 0 });
      source.onmessage = ({ data }) => (window.note = JSON.parse(data));
      source.addEventListener("problem", () => window.problems++);
    },
    `http://${own.http.replace("http://", "")}/v1/machines/m/my-note`,
  );
  const shows = (text) => page.waitForFunction((text) => window.note === text, text, { polling: 100 });
  await shows(`before ${FILLER}`);

  for (const node of others) node.kill("SIGSTOP");
  // The first problem ends the stream, and the second refuses a reconnection.
  await page.waitForFunction(() => problems >= 2 || source.readyState === source.CLOSED, null, {
    polling: 100,
  });
  assert.ok(await page.evaluate(() => source.readyState !== source.CLOSED), "the EventSource has given up");
  for (const node of others) node.kill("SIGCONT");
  for (const text of [`after ${FILLER}`, "small"]) {
    await cli("call", "m", "note", text);
    await shows(text);
  }
});
