// The parts of indexes and renames that only this library has. tests/typed/market_cases.py checks the shared ones.

import assert from "node:assert/strict";
import { test } from "node:test";

import {
  DuplicateError,
  IndexNotReadyError,
  command,
  connect,
  onLeaseEnded,
  t,
  table,
  task,
} from "../guest.js";
import { TestHost } from "../testing.js";

const User = t.record("user", { nickName: t.option(t.string), score: t.f32 });
const plain = table("users", t.u8, User);
const users = plain.unique("nickName").index("score").counted();

let body;
const perform = command({}, (_, context) => void body(context));

function play(host, next) {
  body = next;
  host.call(perform);
}

function filled(count, rows = users, more = {}) {
  const host = new TestHost({ perform, rows, ...more });
  play(host, () =>
    Array.from({ length: count }, (_, at) => rows.insert({ nickName: `n${at + 1}`, score: at / 10 })),
  );
  return host;
}

// This test comes first, because the build sees all declarations of the process.
test("the build describes tables that are not exported, unless they have an index", () => {
  table("logs", t.u8, t.date).formerly("log");
  const { tables } = JSON.parse(connect({ perform, users }, {}).query({}, Buffer.from('{"$tables":{}}')));
  assert.deepEqual(tables[0], {
    name: "logs",
    formerly: "log",
    key: "u8",
    versions: [{ version: 1, type: "date" }],
  });
  assert.throws(
    () => connect({ perform, plain }, {}),
    /users has an index or a count, so the machine must export/,
  );
});

test("in an engine without the codec, the library passes arrays to the imports", () => {
  const rows = new Map();
  const hex = (bytes) => Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString("hex");
  const span = (start, end) => [...rows.keys()].filter((key) => hex(start) <= key && key < hex(end)).sort();
  const store = {
    get: (key) => rows.get(hex(key))?.value,
    set: (key, value) => rows.set(hex(key), { key, value }),
    delete: (key) => rows.delete(hex(key)),
    deleteSpan: (start, end) => span(start, end).map((key) => rows.delete(key)),
    scan: (start, end, limit) =>
      span(start, end)
        .slice(0, limit)
        .map((key) => rows.get(key)),
  };
  const host = filled(0);
  play(host, () => [
    users.set(200, { nickName: "é", score: 1 }),
    users.insert({ score: 2 }),
    users.clear({ start: 201 }),
  ]);
  const { apply } = connect({ perform, users }, { store });
  apply({ time: 0n }, { tag: "created", val: new Uint8Array() });
  apply({ time: 0n }, { tag: "command", val: Buffer.from('{"perform":{}}') });
  assert.deepEqual(store.scan(Uint8Array.of(0), Uint8Array.of(255)), host.rows());
});

test("mistakes in declarations and look-ups fail by name", () => {
  const host = filled(1);
  for (const [mistake, expected] of [
    [() => plain.index("nick"), /cannot index "nick": expected one of nickName, score/],
    [() => users.unique("score"), /two indexes by score/],
    [() => users.withVersion(2, User, (user) => user), /move them after/],
    [() => plain.set(1, { score: 1 }), /declared in two ways/],
    [() => table("users", t.u8, User).delete(1), /declared in two ways/],
    [() => table("late", t.u8, User).counted().count(), /top level/],
    [() => table("late", t.u8, User).count(), /add `.counted/],
    [() => table("late", t.string, t.u8).insert(1), /only integers/],
    [() => [users.set(255, { score: 0 }), users.nextId()], /256, is no u8/],
    [() => users.by("nick"), /its indexes: \(nickName\), \(score\)/],
    [() => users.by("score").get(0), /all fields of a unique index/],
    [() => users.by("score").values(0), /expected a range/],
    [() => users.by("score").values({ score: 0 }), /not score/],
    [() => users.by("score").values({ prefix: [0], end: 1 }), /no field for/],
    [() => users.by("score").values({ prefix: ["0"] }), /score: expected f32/],
    [() => t.option(t.u8.formerly("a")), /no effect here/],
    [() => t.option(t.u8).default(1), /has no default/],
    [() => t.record("r", { a: t.u8, b: t.u8.formerly("a") }), /duplicate name a/],
    [() => new TestHost({ f: command({ args: { a: t.u8.default(1) } }, () => {}) }), /no effect here/],
    [() => users.by("nickName").get("n1")[1].score++, /changed in place/],
  ])
    assert.throws(() => play(host, mistake), expected);
  assert.throws(
    () => new TestHost({ perform, users, people: table("people", t.u8, User).formerly("users") }),
    /two tables are named users/,
  );
});

test("a duplicate can be caught, also after a change in place", () => {
  const host = filled(2);
  const rename = () => {
    const user = Object.assign(users.get(2), { nickName: "n1" });
    assert.throws(() => users.set(2, user), { table: "users", fields: ["nick-name"], key: 1 });
    return user;
  };
  play(host, rename);
  assert.throws(() => play(host, () => rename().score++), /changed in place/);
  assert.throws(() => play(host, () => users.insert(users.get(1))), DuplicateError);
});

test("clearing a range keeps indexes and counts, also during a pass", () => {
  const host = filled(250, plain).upgrade({ perform, users });
  play(host, () => users.clear({ start: 3, end: 250 }));
  assert.throws(() => host.read(() => users.count()), IndexNotReadyError);
  host.migrate();
  assert.deepEqual(
    host.read(() => [users.count(), [...users.by("score").keys({ start: 0.1 })]]),
    [3, [2, 250]],
  );
  assert.equal(host.rows().filter(({ value }) => value.length === 0).length, 6);
  assert.equal(host.indexes[0].done, true);
});

test("renamed timers and the ends of leases wait for an index", () => {
  const notes = table("notes", t.u8, t.string);
  const old = task({ args: { a: t.string } }, () => {});
  const host = filled(250, plain, { old });
  const lease = host.grantLease(5000);
  play(host, ({ after, leases }) => [after(0, old.with({ a: "timer" })), leases.attach(lease, "key")]);
  const note = task(
    { formerly: "old", args: { b: t.string.formerly("a"), c: t.u8.default(7) } },
    ({ b, c }) => notes.insert(`${b} ${c} ${users.count()}`),
  );
  const ended = onLeaseEnded(({ keys }) => void notes.insert(`${keys} ${users.count()}`));
  host.upgrade({ perform, users, note, ended }).revokeLease(lease);
  host.advance(999);
  assert.match(host.outbox[0].reason, /code 4/);
  host.advance(1);
  assert.deepEqual(
    host.read(() => [...notes.values()]),
    ["key 250", "timer 7 250"],
  );
});

test("the operator's rows keep the order of their maps, and arguments take no defaults", () => {
  const Row = t.record("row", { map: t.map(t.u8, t.u8), more: t.list(t.bool).default([]) });
  const rows = table("rows", t.u8, Row);
  const host = new TestHost(
    { rows, take: command({ args: { row: Row } }, () => {}) },
    { user: "\x01tables" },
  );
  host.applyJson('{"$put":{"table":"rows","rows":[[1,{"map":{"5":0,"3":0}}]]}}');
  assert.equal(
    host.queryJson('{"$get":{"table":"rows","keys":[1]}}'),
    '[{"ok":{"map":{ "5":0,"3":0},"more":[]}}]',
  );
  assert.throws(() => host.applyJson('{"take":{"row":{"map":{}}}}'), /more: missing field/);
});
