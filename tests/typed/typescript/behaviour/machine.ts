// The machine of tests/typed/behaviour, written as a hurried user would.

import { command, events, metadata, onLeaseEnded, query, t, table, task } from "./statehouse/guest.js";

export const about = metadata({ package: "tests:behaviour" });

const Account = t.record("account", { balance: t.s64, tags: t.list(t.string) });
const Failure = t.variant("failure", { tooFew: t.s64 });
const numbers = table("numbers", t.u32, t.s64);
const accounts = table("accounts", t.string, Account);
const stock = table("stock", t.string, t.s64);
const notes = table("notes", t.u32, t.string);
const blobs = table("blobs", t.string, t.string);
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

export const ended = onLeaseEnded(({ keys }) => {
  notes.insert(`ended:${keys}`);
});

export const ring = task({ args: { text: t.string }, throws: Failure }, ({ text }, context) => {
  const { timer, cancel } = context;
  notes.insert(text);
  if (text === "whoami") notes.insert(whoami.run({}, context));
  if (text === "refuse") throw Failure.refusal("tooFew", 0n);
  if (text === "crash") throw new Error(text);
  if (text === "once" && timer) cancel(timer);
});

export const grant = command({ args: { ms: t.u64 }, returns: t.u64 }, ({ ms }, { leases }) =>
  leases.grant(ms),
);

export const attach = command({ args: { lease: t.u64, key: t.string } }, ({ lease, key }, { leases }) =>
  leases.attach(lease, key),
);

export const revoke = command({ args: { lease: t.u64 } }, ({ lease }, { leases }) => {
  if (!leases.revoke(lease)) throw new Error("the lease has ended");
});

export const schedule = command(
  { args: { ms: t.u64, repeats: t.bool, text: t.string }, returns: t.u64 },
  ({ ms, repeats, text }, { after, every }) => (repeats ? every : after)(ms, ring.with({ text })),
);

export const cancel = command({ args: { timer: t.u64 }, returns: t.bool }, ({ timer }, context) =>
  context.cancel(timer),
);

export const spend = command(
  { args: { what: t.string, count: t.u32, size: t.u32 } },
  ({ what, count, size }, context) => {
    const text = "x".repeat(size);
    for (let done = 0; done < count; done++) {
      if (what === "keys") blobs.set(text, "");
      if (what === "values") blobs.set("", text);
      if (what === "events") emit("taken", 0n);
      if (what === "leases") context.leases.grant(1000);
      if (what === "timers") context.after(1000, ring.with({ text }));
    }
  },
);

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

export const noted = query({ returns: t.list(t.string) }, () => [...notes.values()]);

export const remaining = query(
  { args: { lease: t.u64 }, returns: t.option(t.u64) },
  ({ lease }, { leases }) => {
    const ms = leases.remaining(lease);
    return ms === undefined ? undefined : BigInt(ms);
  },
);

export const whoami = query({ returns: t.string }, (_, { user, roles, claims }) =>
  [user, roles.join(), claims["name"]].join("|"),
);

export const signIn = command({ returns: t.string }, (_, context) => whoami.run({}, context));

export const tickets = table("tickets", t.u32, t.record("ticket", { rank: t.u32 })).index("rank");
const IdPage = t.record("id-page", { rows: t.list(t.u32), next: t.option(t.string) });
const paged = { args: { cursor: t.string, reverse: t.bool }, returns: IdPage };

export const toggle = command({ args: { ids: t.list(t.u32) } }, ({ ids }) => {
  for (const id of ids) if (!tickets.delete(id)) tickets.set(id, { rank: id });
});

export const byKey = query(paged, ({ cursor, reverse }) => {
  const { rows, next } = tickets.paginate(cursor, 2, { end: 100, reverse });
  return { rows: rows.map(([id]) => id), next };
});

export const byRank = query(paged, ({ cursor, reverse }) => {
  const { rows, next } = tickets.by("rank").page(cursor, 2, { end: 100, reverse });
  return { rows: rows.map(([id]) => id), next };
});

export const charged = task({}, (_, { outcome, response }) => {
  const [etag, cut] = [response?.headers.get("etag"), response?.isCut ? "cut" : ""];
  notes.insert([outcome?.status, outcome?.code, etag, cut, outcome?.text].join("|"));
});

export const charge = command({ args: { id: t.string, ms: t.u64 }, returns: t.u64 }, ({ id, ms }, context) =>
  context.request(
    "billing",
    {
      method: "POST",
      path: ["charges", id],
      query: { for: id, absent: undefined },
      headers: [["idempotency-key", "k"]],
      form: { note: id, cents: 5 },
      deadlineMs: ms,
    },
    charged.with(),
  ),
);
