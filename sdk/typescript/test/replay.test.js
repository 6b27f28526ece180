import assert from "node:assert/strict";
import { test } from "node:test";

import { command, onLeaseEnded, onUpgrade, query, t, table, task } from "../guest.js";
import { ReplayError, TestHost } from "../testing.js";

const Failure = t.variant("failure", { unknown: t.none });
const shares = table("shares", t.string, t.u32);
const seen = [];

const machine = {
  split: command(
    { args: { name: t.string, parts: t.u32 }, returns: t.map(t.string, t.u32), throws: Failure },
    ({ name, parts }) => {
      if (!shares.has(name)) throw Failure.refusal("unknown");
      shares.set(name, Number(BigInt(shares.get(name)) / BigInt(parts)));
      return new Map(Object.entries({ left: shares.get(name), parts }));
    },
  ),
  first: command(
    { args: { reverse: t.bool, count: t.u32 }, returns: t.list(t.string) },
    ({ reverse, count }) => shares.page(undefined, count, { reverse }).map(([name]) => name),
  ),
  clear: command({ args: { refuse: t.bool }, throws: Failure }, ({ refuse }) => {
    shares.clear();
    if (refuse) throw Failure.refusal("unknown");
  }),
  plan: command({ returns: t.list(t.u64) }, (_, { after, leases }) => [
    after(1000, machine.observe.with()),
    leases.grant(60_000),
  ]),
  observe: task({}, (_, { index, time, revision, timer, outcome }) =>
    seen.push([index, time, revision, timer, outcome?.status]),
  ),
  greet: command(
    { returns: t.string },
    (_, { user, sender, leases, roles, claims }) =>
      `${user} ${sender} ${leases.remaining(7n)} ${roles} ${claims.age}`,
  ),
  left: query({ args: { name: t.string }, returns: t.option(t.u32) }, ({ name }) => shares.get(name)),
  ended: onLeaseEnded(({ lease, keys }) => void seen.push([lease, keys])),
  upgraded: onUpgrade({}, (_, { previous }) => void seen.push(previous)),
};

const HEADER = { format: 1, world: "stored", time: "1000", revision: "5", last_lease: "7", last_entry: "9" };
const POSITION = { index: "41", offset: 0, time: "2000", revision: "6", user: null };
const key = (name) => `shares\0${name}\0\x01`;
const row = (name, value) => ({ row: { key: key(name), value } });
const given = (outcome, fields) => ({ input: { ...POSITION, outcome, ...fields } });
const sent = (call, outcome, fields) => given(outcome, { command: JSON.stringify(call), ...fields });

function textOf(...lines) {
  const end = { inputs: lines.filter((line) => line.input).length };
  return [{ replay: HEADER }, ...lines, { end }].map((line) => `${JSON.stringify(line)}\n`).join("");
}

const NAME = "zoë\u2028";
const HALVED = sent({ split: { name: NAME, parts: 2 } }, { ok: '{ "parts": 2.0, "left": 4 }' });
const GOOD = textOf(
  { row: { key: { base64: Buffer.from(key(NAME)).toString("base64") }, value: "8", new: 1 } },
  row("bob", null),
  { host: { applied: "" } },
  { new: [] },
  HALVED,
  sent({ split: { name: "bob", parts: 2 } }, { refused: { code: 1, message: '"unknown"' } }),
  sent({ split: { name: NAME, parts: 0 } }, { host: "unknown-session" }),
  sent({ split: { name: NAME, parts: 4 } }, { host: "trapped" }),
);

test("a file is played as editors and shells save it, and the test goes on", () => {
  const notepad = `\ufeff${GOOD.replaceAll("\n", "\r\n \r\n")}`;
  for (const content of [GOOD, GOOD.trim(), notepad, Buffer.from(notepad), Buffer.from(notepad, "utf16le")]) {
    const host = TestHost.replay(machine, content);
    const left = (name) => host.call(machine.left, { name });
    assert.deepEqual([left(NAME), left("bob"), host.time], [1, undefined, 2000]);
    assert.throws(() => left("eve"), /lacks the key .*eve.*--all-rows/);
  }
});

test("a damaged file is refused", () => {
  for (const [content, message] of [
    ["", /is cut off/],
    ["crash.jsonl", /use readFileSync/],
    [GOOD.slice(0, GOOD.indexOf('{"end"')), /lacks the line `end`/],
    [GOOD.slice(0, -5), /line 10 .* is cut off or not JSON/],
    [GOOD + GOOD, /line 11 .* follows the line `end`/],
    [GOOD.replace('"inputs":4', '"inputs":5'), /counts 5 inputs, but the file has 4/],
    [GOOD.replace('"format":1', '"format":2'), /the format is 2/],
    [GOOD.replace("stored", "resident"), /module run/],
    [GOOD.replace('"outcome"', '"other"'), /line 6 /],
    ['{"a":1}', /begins with/],
    [new Uint8Array([0, 0x80]), /is not text/],
  ]) {
    assert.throws(() => TestHost.replay(machine, content), { name: "ReplayError", message });
  }
});

test("a crash fails with its cause", () => {
  const content = textOf(row("ann", "8"), sent({ split: { name: "ann", parts: 0 } }, { host: "trapped" }));
  assert.throws(
    () => TestHost.replay(machine, content, { compare: false }),
    (error) =>
      error instanceof ReplayError &&
      /the input 41\.0 .*split.* crashed/.test(error.message) &&
      /random numbers.*statehouse module run/.test(error.message) &&
      error.cause instanceof RangeError,
  );
});

test("another outcome fails unless the comparison is off", () => {
  for (const [value, expected] of [
    ["6", /in production, and now has the answer {"left":3.*random numbers.*statehouse module run/],
    [null, /in production, and now has the refusal "unknown"/],
  ]) {
    const content = textOf(row(NAME, value), HALVED);
    assert.throws(() => TestHost.replay(machine, content), expected);
    TestHost.replay(machine, content, { compare: false });
  }
});

test("scans end where the file ends", () => {
  const spans = [{ span: { start: "shares\0", end: key("b") } }, { span: { start: key("y"), end: null } }];
  const host = TestHost.replay(machine, textOf(...Array.from("abmyz", (name) => row(name, "1")), ...spans));
  const first = (reverse, count) => host.call(machine.first, { reverse, count }).join("");
  assert.deepEqual([first(false, 2), first(true, 2)], ["ab", "zy"]);
  assert.equal(host.call(machine.left, { name: "aa" }), undefined);
  assert.throws(() => host.call(machine.clear, { refuse: true }), { reason: "REFUSED" });
  for (const reverse of [false, true]) assert.throws(() => first(reverse, 3), /--all-rows/);
  host.call(machine.clear, { refuse: false });
  assert.equal(first(false, 3), "");
});

test("inputs have their context and origin", () => {
  const reply = { id: "3", status: "unknown-receiver", code: 0, body: "" };
  const content = textOf(
    { lease: { id: "7", end: "5000", keys: ["k"] } },
    sent(
      { greet: {} },
      { ok: '"machine:shop shop 3000 ops 7"' },
      { user: "machine:shop", roles: ["ops"], claims: '{"age":7}', origin: { machine: "shop" } },
    ),
    sent({ plan: {} }, { ok: '["10","8"]' }),
    sent({ observe: {} }, { ok: "null" }, { origin: { timer: "10" }, time: "3000" }),
    sent({ observe: {} }, { ok: "null" }, { origin: { reply }, time: "3000", index: "42" }),
    given({ ok: "" }, { lease_ended: { lease: "7", keys: ["k"] }, time: "5000" }),
    given({ ok: "null" }, { upgraded: { previous: "ab", argument: "" }, time: "5000" }),
  );
  TestHost.replay(machine, content, { checkGlobals: false }).advance(10_000);
  assert.deepEqual(seen, [
    [41n, 3000, 6n, 10n, undefined],
    [42n, 3000, 6n, undefined, "unknown-receiver"],
    [7n, ["k"]],
    "ab",
  ]);
});
