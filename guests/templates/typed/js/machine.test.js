import assert from "node:assert/strict";
import { test } from "node:test";

import * as bank from "#project/machine.js";
import { TestHost } from "#project/statehouse/testing.js";

test("a transfer moves money and tells watchers", () => {
  const host = new TestHost(bank);
  host.call(bank.deposit, { account: "ann", amount: 100n });
  assert.equal(host.call(bank.transfer, { source: "ann", target: "bob", amount: 30n }), 70n);
  assert.equal(host.call(bank.balance, { account: "bob" }), 30n);
  assert.deepEqual(host.events.at(-1)?.event, { tag: "changed", value: { account: "bob", balance: 30n } });
});

test("an account cannot be overdrawn", () => {
  const host = new TestHost(bank);
  host.call(bank.deposit, { account: "ann", amount: 10n });
  const overdraw = () => host.call(bank.transfer, { source: "ann", target: "bob", amount: 30n });
  assert.throws(overdraw, { data: { tag: "tooLittle", value: 10n } });
});

test("a refusal undoes the changes before it", () => {
  const host = new TestHost(bank);
  host.call(bank.deposit, { account: "ann", amount: 10n });
  host.call(bank.deposit, { account: "bob", amount: 2n ** 63n - 1n });
  const overflow = () => host.call(bank.transfer, { source: "ann", target: "bob", amount: 1n });
  assert.throws(overflow, { data: { tag: "badAmount", value: 1n } });
  assert.equal(host.call(bank.balance, { account: "ann" }), 10n);
});
