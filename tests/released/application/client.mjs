// `client.mjs HTTP_URL ROUND PUBLIC_URL` offers two lots, and follows them with live queries. Then it tries the access
// check, the access function, the route, the site, the hooks of both environments, the schedule and a request.
// Rounds count from 0.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { readFileSync } from "node:fs";

import { ShopClient } from "./client/shop.mjs";

const addresses = process.argv[2];
const round = Number(process.argv[3]);
const publicUrl = process.argv[4];
const ann = new ShopClient({ addresses, token: readFileSync("ann.jwt", "utf8") });
const bob = new ShopClient({ addresses, token: readFileSync("bob.jwt", "utf8") });
const visitor = new ShopClient({ addresses });
const tester = new ShopClient({ addresses, machine: "shop@staging" });

const signal = AbortSignal.timeout(120_000);
const lots = ann.live.myLots({}, { signal })[Symbol.asyncIterator]();
const counts = visitor.live.count({}, { signal })[Symbol.asyncIterator]();

// Each lot is cheaper than the lot before it, so the index reverses their order.
async function expectLots(length) {
  const codes = Array.from({ length }, (_, position) => `c${length - position}`);
  assert.deepEqual((await lots.next()).value.value, codes);
  assert.equal((await counts.next()).value.value, length);
}

await expectLots(2 * round);
for (const id of [2 * round + 1, 2 * round + 2]) {
  assert.equal(await ann.offer({ code: `c${id}`, price: 100 - id }), id);
  await expectLots(id);
}
await assert.rejects(ann.offer({ code: "c1", price: 1 }), { reason: "DUPLICATE" });
await assert.rejects(bob.offer({ code: "new", price: 1 }), {
  data: { tag: "unverified", value: "bob@example.com" },
});
assert.deepEqual(await bob.myLots(), []);
await assert.rejects(visitor.myLots(), { reason: "UNAUTHENTICATED" });

assert.equal(await ann.price({ code: "c1" }), 99);
await assert.rejects(bob.price({ code: "c1" }), { data: { tag: "foreign", value: "c1" } });

assert.equal((await ann.codes())[0], "c1 for a seller");
await assert.rejects(bob.codes(), /access denied/);

function getPrice(user) {
  const headers = { authorization: `Bearer ${readFileSync(`${user}.jwt`, "utf8")}` };
  return fetch(`${publicUrl}/api/lots/c1/price`, { headers, signal });
}

assert.equal(await (await getPrice("ann")).json(), 99);
assert.equal((await getPrice("bob")).status, 403);

assert.equal(await (await fetch(publicUrl, { signal })).text(), readFileSync("web/index.html", "utf8"));

async function expectNote(client, name, expected) {
  for await (const { value } of client.live.note({ name }, { signal })) {
    if (value === expected) return;
  }
  assert.fail(`the note ${name} is not ${expected}`);
}

async function sendEvent(hook, secretFile, body) {
  const signature = createHmac("sha256", readFileSync(secretFile, "utf8").trim()).update(body).digest("hex");
  const headers = { "x-hub-signature-256": `sha256=${signature}` };
  return (await fetch(`${publicUrl}/v1/hooks/${hook}`, { method: "POST", headers, body, signal })).status;
}

assert.equal(await sendEvent("pay", "hook.secret", `round ${round}`), 200);
// A repetition has no effect.
assert.equal(await sendEvent("pay", "hook.secret", "round 0"), 200);
assert.equal(await sendEvent("pay", "staging.secret", "forged"), 401);
assert.equal(await sendEvent("pay@staging", "staging.secret", `test ${round}`), 200);
assert.equal(await visitor.note({ name: "hook" }), `hook:pay round ${round}`);
assert.match(await tester.note({ name: "hook" }), new RegExp(`^hook:pay.* test ${round}$`));
assert.equal(await tester.count(), 0);

await expectNote(visitor, "schedule", `schedule:tick with ${2 * round + 2} lots`);

// The destination responds only between the rounds.
if (round === 0) {
  await ann.charge({ code: "c1" });
  assert.equal(await visitor.note({ name: "request" }), "");
} else {
  await expectNote(visitor, "request", "c1 answered /charges/c1");
}
await Promise.all([ann, bob, visitor, tester].map((client) => client.close()));
