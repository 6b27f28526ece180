// Checked by tsc and never run: types are inferred exactly, and mistakes do not compile.

import { Client, t as open, Signature } from "../client.js";
import { command, Decimal, events, type Infer, onInit, query, remote, t, table, task } from "../guest.js";
import type { Table } from "../table.js";
import { TestHost } from "../testing.js";

type Equal<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;
declare function same<A, B>(proof: Equal<A, B>): void;

const Colour = t.enum("colour", ["red", "darkGreen"]);
const Rights = t.flags("rights", { read: "Allows queries." });
const Account = t.record("account", { balance: t.u64.describe("Cents."), colour: t.option(Colour) });
const Failure = t.variant("failure", { closed: t.none, tooLittle: t.u64 });
const Pairs = t.map(t.u8, t.tuple(t.bytes, t.result(t.none, t.string)));

same<Infer<typeof Account>, { balance: bigint; colour?: "red" | "darkGreen" | undefined }>(true);
same<Infer<typeof Rights>, Set<"read">>(true);
same<Infer<typeof Failure>, { tag: "closed" } | { tag: "tooLittle"; value: bigint }>(true);
same<Infer<typeof Pairs>, Map<number, [Uint8Array, { tag: "ok" } | { tag: "err"; value: string }]>>(true);

const accounts = table("accounts", t.tuple(t.string, t.u32), Account);
const emit = events({ opened: Account, closed: t.none });
const init = onInit({ args: { size: t.u8 } }, () => {});
const colour = query({ returns: Colour }, () => "red");
query({ returns: Failure }, () => ({ tag: "closed" }));
const pay = command({ args: { amount: t.u64 }, returns: t.u64, throws: Failure }, ({ amount }, context) => {
  same<typeof amount, bigint>(true);
  emit("closed");
  accounts.page(undefined, 1, { prefix: ["a"] });
  // @ts-expect-error
  accounts.keys({ prefix: [1] });
  // @ts-expect-error
  emit("opened", { balance: 1 });
  // @ts-expect-error
  if (colour.run({}, context) === "red") throw Failure.refusal("tooLittle");
  return context.leases.grant(1);
});
// @ts-expect-error
command({ returns: t.u64 }, () => 1);
// @ts-expect-error
query({}, (_, context) => void context.leases.grant(1));

const colours = table("colours", t.u8, t.u32)
  .withVersion(2, t.string, (former) => former.toFixed())
  .withVersion(3, Colour, (former) => (former.startsWith("0") ? "red" : "darkGreen"));
same<ReturnType<typeof colours.get>, Infer<typeof Colour> | undefined>(true);
// @ts-expect-error
colours.withVersion(4, Account, (colour) => ({ colour }));
// @ts-expect-error
colours.withVersion(4, t.u32, (former: number) => former);
TestHost.replay({ pay, colours }, new Uint8Array()).migrate()[0]?.failures[0]?.key satisfies
  | string
  | undefined;

const take = remote("take", { args: { count: t.u32 }, returns: t.u64 });
const tick = task({ args: { round: t.u8 } }, ({ round }, { after, send, outcome }) => {
  after(1, tick.with({ round })) satisfies bigint;
  send("stock", take.with({ count: 1 }), pay.with({ amount: 1n }));
  send("twin", pay.with({ amount: 1n }));
  const [taken, paid, error] = [outcome?.answer(take), outcome?.answer(pay), outcome?.error(Failure)];
  same<typeof taken | typeof paid, bigint | undefined>(true);
  same<typeof error, Infer<typeof Failure> | undefined>(true);
  // @ts-expect-error
  tick.with({ round: "1" });
  // @ts-expect-error
  take.with();
  // @ts-expect-error
  after(1, take.with({ count: 1 }));
  // @ts-expect-error
  send("stock", tick.with({ round }));
});
const again = task({}, (_, { after }) => after(1, again.with()));
// @ts-expect-error
query({}, (_, context) => void context.after(1, tick.with({ round: 1 })));

const host = new TestHost({ pay, colour, emit, init }, { init: { size: 1 } });
same<(typeof host.events)[0]["event"], { tag: "opened"; value: Infer<typeof Account> } | { tag: "closed" }>(
  true,
);
host.call(colour) satisfies "red" | "darkGreen";
// @ts-expect-error
host.call(pay);
// @ts-expect-error
new TestHost({ pay, init }, { init: { size: "1" } });

const client = new Client({ addresses: [], machine: "m" }, open.enum("event", ["a"]));
for await (const { event } of await client.watch()) same<typeof event, "a" | "$unknown">(true);
try {
  const answer = await client.sendCommand(new Signature("a", { args: { a: t.u8 }, returns: t.s64 }), {
    a: 1,
  });
  same<typeof answer, bigint>(true);
} catch (error) {
  if (Failure.isRefusal(error) && error.data.tag === "tooLittle") same<typeof error.data.value, bigint>(true);
}

const Lot = t.record("lot", {
  seller: t.string,
  ends: t.timestamp,
  price: t.decimal,
  tags: t.list(t.string),
});
const lots = table("lots", t.u32, Lot).index("seller", "ends").unique("price").counted();
lots.by("seller", "ends").values({ prefix: ["ann"], end: new Date(), reverse: true, limit: 3 });
lots.by("seller", "ends").page(undefined, 3, { start: "a" }).rows satisfies [number, Infer<typeof Lot>][];
lots.by("price").get(new Decimal("1.50"))?.[1].ends satisfies Date | undefined;
// @ts-expect-error
lots.index("seler");
// @ts-expect-error
lots.index("tags");
// @ts-expect-error
lots.by("ends");
// @ts-expect-error
lots.by("price").get(1.5);
// @ts-expect-error
lots.by("seller", "ends").values({ end: new Date() });
// @ts-expect-error
lots.by("seller", "ends").values({ prefix: ["ann"], end: "b" });
// @ts-expect-error
table("names", t.string, t.u8).insert(1);
// @ts-expect-error
t.u8.default("1");

declare const account: Infer<typeof Account>;
const balances = table("balances", t.u32, t.record("balance", { balance: t.u64 }));
// @ts-expect-error: this would crash once the account has a colour.
balances.set(1, { ...account });
// @ts-expect-error
balances.insert({ ...account });
accounts.set(["a", 1], { ...account, colour: "red" });
accounts.set(["a", 1], { balance: 1n });
accounts.set(["a", 1], JSON.parse("{}"));
declare const failure: Infer<typeof Failure>;
table("failures", t.u8, Failure).set(1, failure);
table("failures", t.u8, t.list(Failure)).insert([{ tag: "tooLittle", value: 1n }]);
table("pairs", t.u8, Pairs).set(1, new Map());
table("pairs", t.u8, t.tuple(t.bool, Colour)).set(1, [true, "red"]);
table("maybe", t.u8, t.option(Account)).set(1, account);
table("maybe", t.u8, t.option(t.timestamp)).set(1, new Date());
table("prices", t.u8, t.decimal).set(1, new Decimal("1"));
export function put<K, V>(rows: Table<K, V>, key: K, value: V, change: Partial<V>) {
  rows.set(key, value);
  rows.set(key, { ...value, ...change });
}

const roles = table("roles", t.tuple(t.u32, t.string), t.enum("role", ["staff", "guest"]));
const board = query(
  {
    args: { room: t.u32 },
    returns: t.string,
    access: ({ room }, { user, isBefore }) => isBefore(new Date()) && roles.get([room, user ?? ""]),
  },
  ({ room }, context) => {
    same<typeof room, number>(true);
    same<typeof context.access, "staff" | "guest">(true);
    // @ts-expect-error: the rest has no caller.
    context.user;
    return context.access;
  },
);
query({ returns: t.string }, (_, context) => {
  // @ts-expect-error: only a query with an access function has a verdict.
  context.access;
  // @ts-expect-error: the verdict is missing.
  board.run({ room: 1 }, context);
  // @ts-expect-error
  board.run({ room: 1 }, context, "owner");
  return board.run({ room: 1 }, context, roles.get([1, context.user ?? ""]));
});
new TestHost({ board }).call(board, { room: 1 }).toUpperCase();
// @ts-expect-error: only queries have access functions.
command({ access: () => true }, () => {});
