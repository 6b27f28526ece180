// Concurrent calls against a mock node that answers each call with its body.

import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import { Client } from "../client.js";

const REFUSED = Buffer.from('{"reason":"REFUSED","detail":"mock","applied":"no"}');
const DENIED = Buffer.from('{"reason":"PERMISSION_DENIED","detail":"mock","applied":"no"}');
const answerTo = (body) =>
  body.includes("deny") ? [403, DENIED] : body.includes("refuse") ? [422, REFUSED] : [200, body];
const bodies = (count) => Array.from({ length: count }, (_, at) => Buffer.from(`${at}\n\xff`, "latin1"));

/** `faults` are for the first batches: a status, or "cut" or "slow" for the first call. */
async function connect(context, ...faults) {
  const batches = [];
  const server = http.createServer(async (request, response) => {
    let rest = await buffer(request);
    if (!request.url.endsWith("/batch")) {
      const [status, body] = answerTo(rest);
      return response.writeHead(status, { "Statehouse-Index": "1" }).end(body);
    }
    const calls = [];
    while (rest.length > 0) {
      const start = rest.indexOf("\n") + 1;
      const line = JSON.parse(rest.subarray(0, start));
      calls.push({ ...line, body: rest.subarray(start, start + line.length) });
      rest = rest.subarray(start + line.length);
    }
    const fault = faults[batches.push(calls) - 1];
    if (typeof fault === "number") return response.writeHead(fault).end("<html>\n");
    for (const [call, sent] of [...calls.entries()].slice(fault ? 1 : 0).reverse()) {
      const [status, body] = answerTo(sent.body);
      const line = JSON.stringify({ call, status, length: body.length, "Statehouse-Index": "9" });
      for (const piece of [line.slice(0, 9), `${line.slice(9)}\n`, body, "\n"]) {
        response.write(piece);
        await nextTurn();
      }
    }
    if (fault !== "slow") response.end();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const client = new Client({
    addresses: `127.0.0.1:${server.address().port}`,
    machine: "m",
    timeoutMs: 120_000,
    attemptTimeoutMs: 60_000,
  });
  context.after(() => client.close().then(() => server.close().closeAllConnections()));
  const apply = (body, options) =>
    client.applyBytes(body, { idempotencyKey: "k", ...options }).then(Buffer.from);
  return { client, batches, apply };
}

test("each call gets its own answer or error, and a lone one is sent alone", async (context) => {
  const { client, batches, apply } = await connect(context);
  const sent = [...bodies(300), Buffer.alloc(5000)];
  const answers = Promise.all(sent.map((body) => apply(body)));
  await assert.rejects(client.queryBytes(Buffer.from("refuse"), { consistency: "lease" }), {
    reason: "REFUSED",
  });
  assert.deepEqual(await answers, sent);
  assert.deepEqual(batches.map((batch) => batch.length).sort(), [256, 41]);
  const lines = new Set(batches.flat().map((call) => `${call.path} ${call["Idempotency-Key"]}`));
  assert.deepEqual(lines, new Set(["-/apply k", "-/query?_consistency=lease undefined"]));
  assert.equal(client.lastIndex, 9n);
  for (const body of bodies(3)) assert.deepEqual(await apply(body), body);
  assert.equal(batches.length, 2);
});

for (const fault of [404, 502, 200, "cut"]) {
  test(`calls without an answer are sent again: ${fault}`, async (context) => {
    const { batches, apply } = await connect(context, fault);
    assert.deepEqual(await Promise.all(bodies(10).map((body) => apply(body))), bodies(10));
    assert.equal(batches[0].length, 6);
  });
}

test("a slow call holds back no other, and ends in doubt", async (context) => {
  const { apply } = await connect(context, "slow");
  const cancel = new AbortController();
  const calls = bodies(10).map((body) => apply(body, { signal: cancel.signal }));
  const [slow] = calls.splice(4, 1);
  await Promise.all(calls);
  cancel.abort();
  await assert.rejects(slow, { reason: "CANCELLED", applied: "unknown" });
});

test("a proxy's answer to a batch leaves its commands in doubt", async (context) => {
  const { apply } = await connect(context, 405);
  const errors = await Promise.all(bodies(6).map(() => apply(Buffer.from("deny")).catch((error) => error)));
  assert.deepEqual(
    errors.map(({ applied }) => applied),
    ["no", "no", "no", "no", "unknown", "unknown"],
  );
});
