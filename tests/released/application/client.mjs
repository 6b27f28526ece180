// `client.mjs HTTP_URL ROUND` offers two lots, and follows them with live queries. Rounds count from 0.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

import { ShopClient } from "./client/shop.mjs";

const addresses = process.argv[2];
const round = Number(process.argv[3]);
const ann = new ShopClient({ addresses, token: readFileSync("ann.jwt", "utf8") });
const bob = new ShopClient({ addresses, token: readFileSync("bob.jwt", "utf8") });
const visitor = new ShopClient({ addresses });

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
await Promise.all([ann, bob, visitor].map((client) => client.close()));
