// Ordinary code gives the right result, or fails by name: rows changed in place, inner calls and globals.

import assert from "node:assert/strict";
import { test } from "node:test";

import { command, connect, copy, events, onLeaseEnded, query, t, table, task } from "../guest.js";
import { TestHost } from "../testing.js";

const Account = t.record("account", {
  balance: t.s64,
  tags: t.list(t.string),
  limits: t.map(t.string, t.bytes),
  note: t.option(t.string),
});
const accounts = table("accounts", t.string, Account);
const archive = table("archive", t.string, Account);
const numbers = table("numbers", t.u32, t.u32);
const emit = events({ noted: t.string });
const ended = onLeaseEnded(({ keys }) => emit("noted", `ended ${keys}`));
const ping = task({}, () => {});
const inner = command({}, (body) => body());
const fresh = () => ({ balance: 100n, tags: ["new"], limits: new Map([["day", Uint8Array.of(1)]]) });

let body;
const write = command({ throws: t.none }, (_, context) => void body(context));
const read = query({ returns: t.string }, (_, context) => String(body(context)));
const module = { write, read, inner, ping, emit, ended };

/** Runs a function as a call of a new machine with the account `ann`. */
function play(next, exported = write, options = {}) {
  const host = new TestHost(module, options);
  body = () => accounts.set("ann", fresh());
  host.call(write);
  body = next;
  return { host, answer: host.call(exported) };
}

function refuse() {
  throw t.none.refusal();
}

/** Runs a function as an inner command that then refuses, and catches that. */
const refused = (step) => assert.throws(() => inner.run(() => refuse(step())), { name: "Refusal" });
const ann = () => accounts.get("ann");
const spend = (account) => Object.assign(account, { balance: account.balance - 30n });
const store = (key, account) => accounts.set(key, account) ?? account;
const readMuch = () => {
  store("large", { ...fresh(), note: "x".repeat(300_000) });
  for (let count = 0; count < 20; count++) accounts.get("large");
};

test("a change that is not stored fails with the table, the key and the remedy", () => {
  for (const mistake of [
    () => spend(ann()),
    () => ann().tags.push("old"),
    () => ann().limits.clear(),
    () => ann().limits.get("day").fill(2),
    () => Object.assign(ann(), { note: "late" }),
    () => Object.assign(ann(), { tags: null }),
    () => [...accounts.values()].map(spend),
    () => spend(accounts.page(undefined, 1)[0][1]),
    () => spend(store("ann", fresh())),
    () => archive.set("ann", spend(ann())),
    () => store("bob", spend(ann())),
    () => [accounts.clear(), spend(store("ann", fresh()))],
    () => [spend(ann()), accounts.clear({ start: "b" })],
    () => [spend(ann()), readMuch()],
    () => inner.run(() => spend(ann())),
    () => [spend(ann()), store("ann", ann())],
    () => [ann().tags.pop(), store("ann", { ...ann(), balance: ann().balance + 1n })],
    () => Object.assign(ann().limits, { pen: 2 }),
    () => [spend(ann()), refused(() => [accounts.delete("ann"), accounts.clear()])],
  ]) {
    assert.throws(
      () => play(mistake),
      /row ann of the table accounts was changed in place .*`set/,
      `${mistake}`,
    );
  }
});

test("a change that is stored, deleted, taken back or made to a copy passes", () => {
  const row = fresh();
  for (const [change, balances] of [
    [() => store("ann", spend(store("ann", spend(ann())))), [40n]],
    [() => store("ann", { ...spend(ann()) }), [70n]],
    [() => [ann(), store("ann", spend(ann())), store("ann", spend(ann()))], [40n]],
    [() => store("ann", [ann(), store("ann", spend(ann()))][0]), [100n]],
    [() => [store("bob", spend(ann())), accounts.delete("ann")], [70n]],
    [() => [spend(ann()), accounts.clear()], []],
    [() => spend(copy(ann())).limits.get("day").fill(2), [100n]],
    [() => Object.assign(ann(), { balance: 100, tags: ["new"] }), [100n]],
    [() => [1n, 2n].map((balance) => store(`${balance}`, Object.assign(row, { balance }))), [1n, 2n, 100n]],
    [() => store("ann", [spend(ann()), readMuch()][0]), [70n, 100n]],
    [() => refused(() => spend(ann())), [100n]],
    [() => store("ann", [spend(ann()), refused(() => store("ann", spend(ann())))][0]), [70n]],
    [() => store("ann", { ...spend(ann()), tags: ann().tags }), [70n]],
    [() => [spend(ann())].map(({ balance }) => store("ann", { ...ann(), balance })), [70n]],
    [() => [spend(ann()), ann(), store("ann", fresh())], [100n]],
    [() => store("ann", spend([ann(), refused(() => store("ann", spend(ann())))][0])), [70n]],
  ]) {
    assert.deepEqual(
      play(change).host.read(() => Array.from(accounts.values(), ({ balance }) => balance)),
      balances,
      `${change}`,
    );
  }
  assert.equal(play(() => spend(ann()).balance, read).answer, "70");
  assert.throws(() => play(() => refuse(spend(ann()))), { reason: "REFUSED" });
});

test("a change is found in every kind of type", () => {
  const Texts = t.list(t.string);
  const State = t.variant("state", { open: Texts, closed: t.none });
  const Odd = t.record("odd", { constructor: t.option(Texts), "a-1": t.f64 });
  for (const [type, json, change] of [
    [State, '{"open":[]}', (row) => row.value.push("a")],
    [State, '"closed"', (row) => Object.assign(row, { tag: "open", value: [] })],
    [t.result(t.none, Texts), '{"err":["a"]}', (row) => row.value.pop()],
    [t.list(t.option(Texts)), '[null,["b","a"]]', (row) => row[1].sort()],
    [t.tuple(t.u8, t.flags("rights", ["read"])), "[1,[]]", (row) => row[1].add("read")],
    [Odd, '{"a-1":"NaN"}', (row) => Object.assign(row, { constructor: [] })],
  ]) {
    const run = (step) =>
      play(() => {
        const rows = table("rows", t.u8, type);
        rows.set(0, type.decode(json));
        step(rows.get(0));
      });
    run((row) => change(copy(row)));
    assert.throws(() => run(change), /row 0 of the table rows was changed in place/, json);
  }
});

test("changes to two values of one row do not overwrite each other", () => {
  const expected = /row ann of the table accounts was read twice/;
  assert.throws(() => play(() => [spend(ann()), inner.run(() => store("ann", spend(ann())))]), expected);
  assert.throws(() => play(() => [ann(), ann()].map(spend).map((each) => store("ann", each))), expected);
  assert.throws(() => play(() => [ann(), ann()].map((each) => store("ann", spend(each)))), expected);
});

test("a caught refusal undoes the rows, events, timers and leases of the inner call", () => {
  const { host } = play(({ leases, after }) => {
    const lease = leases.grant(10);
    for (let key = 0; key < 1500; key++) numbers.set(key, 1);
    inner.run(() => {
      leases.attach(lease, "kept");
      emit("noted", "before");
      refused(() => {
        inner.run(() => [numbers.set(0, 2), numbers.set(2000, 2), numbers.delete(1), emit("noted", "lost")]);
        numbers.clear();
        after(1000, ping.with());
        leases.attach(leases.grant(5), "kept");
        leases.detach("kept");
        assert.deepEqual([leases.revoke(lease), leases.revoke(lease)], [true, false]);
      });
      assert.equal(leases.remaining(lease), 10);
    });
    emit("noted", "after");
  });
  host.advance(10);
  assert.deepEqual(
    host.events.map(({ event }) => event.value),
    ["before", "after", "ended kept"],
  );
  assert.deepEqual([host.read(() => [...numbers.values()]), host.outbox], [Array(1500).fill(1), []]);
});

test("a change that cannot be undone is a crash, unless the whole input is refused", () => {
  const large = { ...fresh(), note: "x".repeat(3 << 20) };
  for (const [change, expected] of [
    [({ send }) => send("stock", write.with()), /inner sent a message to stock and then failed/],
    [({ post }) => post("mail", {}), /inner posted a webhook to mail/],
    [({ after, cancel }) => cancel(after(1, ping.with())), /inner cancelled the timer 1/],
    [() => [..."aaaa"].map((key) => store(key, large)), /more than 8388608 bytes/],
  ]) {
    const once = (next) => () => play(next, write, { checkGlobals: false });
    assert.throws(
      once((context) => refused(() => change(context))),
      expected,
    );
    assert.throws(
      once((context) => inner.run(() => refuse(change(context)))),
      { reason: "REFUSED" },
    );
  }
  assert.equal(play(({ post }) => inner.run(() => post("mail", {}))).host.outbox.length, 1);
});

test("a loop sees undone writes, and those through another declaration", () => {
  play(() => {
    for (const key of [0, 1, 2, 3]) numbers.set(key, 1);
    const values = numbers.values();
    refused(() => [numbers.set(1, 5), values.next()]);
    assert.equal(values.next().value, 1);
    values.next();
    table("numbers", t.u32, t.u32).set(3, 7);
    assert.deepEqual([...values], [7]);
  });
});

test("a Map in a row keeps its order, and is sorted elsewhere", () => {
  for (const [type, keys] of [
    [t.string, ["zoe", "ann", "__proto__"]],
    [t.string, ["zoe", "7"]],
    [t.u32, [9, 10, 100]],
    [t.s64, [10n, 100n, 9n, -1n]],
  ]) {
    const [Queue, queue] = [t.map(type, t.bool), new Map(keys.map((key) => [key, true]))];
    play(() => {
      const queues = table("queues", t.u8, Queue);
      queues.set(0, queue);
      assert.deepEqual([...queues.get(0).keys()], keys);
      assert.deepEqual(
        [
          ...queues
            .withVersion(2, t.list(Queue), (former) => [former])
            .get(0)[0]
            .keys(),
        ],
        keys,
      );
    });
    assert.equal(Queue.encode(queue), Queue.encode(new Map([...queue].reverse())));
  }
  assert.deepEqual([...t.map(t.u8, t.u8).decode('{"10":0,"9":0}', "row").keys()], [9, 10]);
});

test("the test host finds counters and caches in globals", () => {
  let [count, cached, secret] = [0];
  const expected = { name: "GlobalStateError", message: /in a global.*checkGlobals/ };
  assert.throws(() => play(() => numbers.set(++count, 0)), expected);
  const remembering = [
    () => {
      cached ??= ann();
      return cached.balance;
    },
    () => {
      secret ??= crypto.randomUUID();
      return secret;
    },
  ];
  for (const remember of remembering) assert.throws(() => play(remember, read), expected);
  assert.equal(play(() => ++count, read, { checkGlobals: false }).answer, "3");
});

test("the test host finds a cached row that a refusal has changed", () => {
  for (const fail of [(step) => refuse(step()), refused]) {
    let cached;
    const overdraw = () => {
      cached ??= ann();
      spend(cached);
    };
    assert.throws(() => play(() => fail(overdraw)), { name: "GlobalStateError" });
  }
});

test("clocks, random numbers and pure memoization are no state, and a line is printed once", (context) => {
  const log = context.mock.method(console, "log", () => {});
  const squares = new Map();
  const { host } = play(() => {
    if (!squares.has(3)) squares.set(3, 9);
    console.log("once");
    emit("noted", `${[squares.get(3), Math.random(), crypto.randomUUID(), Date.now(), performance.now()]}`);
  });
  assert.deepEqual([host.events.length, log.mock.callCount()], [1, 1]);
  let sequence = 0;
  assert.match(play(() => [crypto.getRandomValues(new Uint8Array(1)), ++sequence], read).answer, /^\d+,2$/);
});

test("calls have the time zone of a node", () => {
  process.env.TZ = "Asia/Tokyo";
  assert.deepEqual([play(() => new Date(0).getHours(), read).answer, new Date(0).getHours()], ["0", 9]);
});

test("no argument is ignored, and no value is dropped", () => {
  const Optional = t.record("optional", { note: t.option(t.string) });
  for (const key of [1, 1n, "", true, [], null])
    assert.throws(() => play(() => numbers.clear(key)), /expected a range/);
  for (const [mistake, expected] of [
    [() => [...numbers.keys(1)], /expected a range/],
    [() => numbers.page(undefined, 1, true), /expected a range/],
    [() => numbers.page(undefined, 1, { after: 1 }), /first argument/],
    [() => numbers.get(1, 10), /get\(key\) \?\? value/],
    [() => numbers.set(1, 1, { ttl: 5 }), /no further argument/],
    [() => numbers.delete(1, 2), /no further argument/],
    [() => numbers.size, /table numbers has no `size`/],
    [() => Object.assign(numbers, { 1: 1 }), /not extensible/],
    [() => t.option(t.u32, 5), /give a default/],
    [() => Optional.encode(new Map([["note", "a"]])), /plain object/],
    [() => t.variant("v", { a: t.option(t.u8) }).encode({ tag: "a", val: 1 }), /unknown property "val"/],
  ]) {
    assert.throws(() => play(mistake), expected);
  }
  assert.throws(() => new TestHost(module, { users: "ann" }), /`users` is unknown/);
  assert.throws(() => new TestHost(module).call(read, {}, { user: "ann" }), /set `host.user`/);
});

test("two tables with one name are refused, unless they belong to two modules", () => {
  const twin = table("accounts", t.string, Account);
  const expected = /two tables are named accounts/;
  assert.throws(() => connect(module, {}), expected);
  assert.throws(() => new TestHost({ ...module, accounts, twin }), expected);
  assert.throws(() => play(() => twin.get("ann")), expected);
  const has = query({ returns: t.bool }, () => twin.has("ann"));
  assert.equal(play(ann).host.upgrade({ has }).call(has), true);
});

test("a property on a container is refused", () => {
  const put = (type, value) => play(() => table("rows", t.u8, type).set(0, value));
  for (const [type, value] of [
    [t.map(t.string, t.u8), new Map()],
    [t.flags("goods", ["pen"]), new Set()],
    [t.list(t.u32), [1]],
    [t.tuple(t.u32), [1]],
    [t.result(t.u32, t.none), { tag: "ok", value: 1 }],
  ]) {
    assert.throws(() => put(type, Object.assign(value, { pen: 2 })), /property "pen"/);
  }
  put(t.list(t.string), "ab".match(/(a)b/));
  put(
    t.map(t.u8, t.u8),
    new (class extends Map {
      fallback = 0;
    })(),
  );
});

test("delete returns whether the row existed, which need not be an answer", () => {
  play(() => assert.deepEqual([accounts.delete("ann"), accounts.delete("ann")], [true, false]));
  const [drop, wrong] = [command({}, () => accounts.delete("ann")), command({}, () => true)];
  const host = play(ann).host.upgrade({ drop, wrong });
  assert.deepEqual([host.call(drop), host.call(drop), host.read(ann)], [undefined, undefined, undefined]);
  assert.throws(() => host.call(wrong), /none is declared/);
});

test("a refused inner call restores its arguments, but not its refusal", () => {
  const change = command({}, ({ account }) => {
    account.note = account.tags.pop();
    account.limits.set("week", account.limits.get("day").fill(2));
    throw Account.refusal(store("ann", spend(account)));
  });
  for (const stores of [true, false]) {
    const { host } = play(() => {
      const account = ann();
      let steps = 0;
      for (const _ of account.limits) {
        assert.equal(++steps, 1);
        assert.throws(
          () => change.run(Object.freeze({ account })),
          ({ data }) => data.balance === 70n,
        );
      }
      if (stores) store("ann", account);
    });
    assert.deepEqual(host.read(ann), fresh());
  }
});

test("a spread into an answer or an event works whether or not an optional field has a value", () => {
  const Org = t.record("org", { name: t.string, subscription: t.option(t.string) });
  const Entry = t.record("entry", { id: t.u32, name: t.string });
  const emit = events({ listed: Entry });
  const list = command({ args: { org: Org }, returns: t.list(Entry) }, ({ org }) => {
    emit("listed", { id: 1, ...org });
    return [{ id: 1, ...org }];
  });
  const misspelt = command({ returns: Org }, () => ({ name: "a", subscripton: "b" }));
  const host = new TestHost({ emit, list, misspelt });
  for (const org of [{ name: "a" }, { name: "a", subscription: "secret" }]) {
    assert.deepEqual(host.call(list, { org }), [{ id: 1, name: "a" }]);
    assert.deepEqual(host.events.at(-1).event.value, { id: 1, name: "a" });
  }
  assert.throws(() => host.call(misspelt), /unknown field "subscripton"/);
});

test("a spread into a row never loses a value, and its failure names the cause", () => {
  const users = table("users", t.u32, t.record("user", { name: t.string }));
  const args = { name: t.string, phone: t.option(t.string) };
  const join = command({ args }, (user) => users.set(1, { ...user }));
  const call = () => new TestHost({ users, join }).call(join, { name: "a", phone: "1" });
  assert.throws(call, /unknown field "phone".*A spread brings this optional field/);
});
