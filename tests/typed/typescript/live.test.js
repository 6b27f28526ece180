// Live queries of the generated client on three nodes, whose leader is killed. The argument is the bank's component.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { BankClient } from "./client/bank.mjs";
import { TIMEOUT_MS, cli, killAll, leaderFirst, serve } from "./nodes.js";

after(killAll);

test("live answers belong together, never go back, and show the client's commands through a failover", async (context) => {
  const started = [await serve("a"), await serve("b"), await serve("c")];
  await cli("machine", "create", "bank", "--module", String(process.argv[2]));
  const nodes = await leaderFirst("bank", started);
  const options = { addresses: nodes.map(({ http }) => http), timeoutMs: TIMEOUT_MS };
  const [writer, viewer] = [new BankClient(options), new BankClient(options)];
  context.after(() => Promise.all([writer.close(), viewer.close()]));
  await writer.deposit({ account: "A", amount: 60n });
  const own = writer.live.balance({ account: "B" });
  const source = viewer.live.balance({ account: "A" });
  for (const query of [own, source]) query.subscribe(() => {});

  const view = async () => {
    let last = -1n;
    for await (const { value = 0n, error } of viewer.live.balance({ account: "B" })) {
      if (error) throw error;
      assert.ok(value > last, `${value} follows ${last}`);
      last = value;
      if (value === 60n) break;
    }
    return last;
  };
  const sums = new Set();
  viewer.live
    .balance({ account: "B" })
    .subscribe(
      ({ value = 0n, isLoading }) => isLoading || sums.add(Number(value) + Number(source.state.value)),
    );
  const write = async () => {
    for (let count = 1n; count <= 60n; count++) {
      const transfer = writer.transfer({ source: "A", target: "B", amount: 1n });
      if (count === 30n) nodes[0]?.kill();
      await transfer;
      await writer.caughtUp();
      assert.equal(own.state.value, count);
    }
  };
  const [last] = await Promise.all([view(), write()]);
  assert.deepEqual([last, [...sums]], [60n, [60]]);
});
