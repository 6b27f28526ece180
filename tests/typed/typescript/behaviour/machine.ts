// The machine of tests/typed/behaviour, written as a hurried user would.

import { command, events, metadata, query, t, table } from "./statehouse/guest.js";

export const about = metadata({ package: "tests:behaviour" });

const Account = t.record("account", { balance: t.s64, tags: t.list(t.string) });
const Failure = t.variant("failure", { tooFew: t.s64 });
const numbers = table("numbers", t.u32, t.s64);
const accounts = table("accounts", t.string, Account);
const stock = table("stock", t.string, t.s64);
const cache = new Map<string, bigint>();

export const emit = events({ taken: t.s64 });

export const fill = command({ args: { count: t.u32 } }, ({ count }) => {
  for (let key = 0; key < count; key++) numbers.set(key, 1n);
});

export const carry = command({ args: { reverse: t.bool } }, ({ reverse }) => {
  for (const [key, value] of numbers.entries({ reverse })) {
    const next = reverse ? key - 1 : key + 1;
    const former = next < 0 ? undefined : numbers.get(next);
    if (former === undefined) continue;
    numbers.set(next, former + value);
    numbers.set(key, 0n);
  }
});

export const thin = command({ returns: t.u32 }, () => {
  let visited = 0;
  for (const [key] of numbers) {
    numbers.delete(key + 1);
    visited++;
  }
  return visited;
});

export const extend = command({ args: { end: t.u32 }, returns: t.u32 }, ({ end }) => {
  let visited = 0;
  for (const [key] of numbers) {
    if (key + 1 < end) numbers.set(key + 1, 1n);
    visited++;
  }
  return visited;
});

export const open = command({ args: { name: t.string } }, ({ name }) => {
  accounts.set(name, { balance: 100n, tags: ["new"] });
});

export const withdraw = command({ args: { name: t.string, amount: t.s64 } }, ({ name, amount }) => {
  const account = accounts.get(name);
  if (!account) return;
  account.balance -= amount;
  accounts.set(name, account);
});

export const transfer = command(
  { args: { payer: t.string, payee: t.string, amount: t.s64 } },
  ({ payer, payee, amount }) => {
    const source = accounts.get(payer);
    const target = accounts.get(payee);
    if (!source || !target) return;
    source.balance -= amount;
    target.balance += amount;
    accounts.set(payer, source);
    accounts.set(payee, target);
  },
);

export const retagInPlace = command({ args: { name: t.string, tag: t.string } }, ({ name, tag }) => {
  const account = accounts.get(name);
  if (account) account.tags[0] = tag;
});

const taking = { args: { item: t.string, count: t.s64 }, returns: t.s64, throws: Failure };

export const take = command(taking, ({ item, count }) => {
  const former = stock.get(item) ?? 10n;
  stock.set(item, former - count);
  emit("taken", count);
  if (former < count) throw Failure.refusal("tooFew", former);
  return former - count;
});

export const takeEach = command(
  { args: { item: t.string, counts: t.list(t.s64) }, returns: t.u32 },
  ({ item, counts }, context) => {
    let succeeded = 0;
    for (const count of counts) {
      try {
        take.run({ item, count }, context);
        succeeded++;
      } catch (error) {
        if (!Failure.isRefusal(error)) throw error;
      }
    }
    return succeeded;
  },
);

export const takeTwice = command(taking, ({ item, count }, context) => {
  take.run({ item, count: 1n }, context);
  return take.run({ item, count }, context);
});

export const sum = query({ returns: t.s64 }, () => [...numbers.values()].reduce((a, b) => a + b, 0n));

export const show = query({ args: { name: t.string }, returns: t.option(Account) }, ({ name }) =>
  accounts.get(name),
);

export const left = query({ args: { item: t.string }, returns: t.s64 }, ({ item }) => stock.get(item) ?? 10n);

export const cachedLeft = query({ args: { item: t.string }, returns: t.s64 }, ({ item }, context) => {
  const count = cache.get(item) ?? left.run({ item }, context);
  cache.set(item, count);
  return count;
});

export const subtract = query({ args: { a: t.u64, b: t.u64 }, returns: t.u64 }, ({ a, b }) => a - b);
