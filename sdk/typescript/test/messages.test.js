import assert from "node:assert/strict";
import { test } from "node:test";

import { OutboxError, command, connect, onLeaseEnded, query, remote, t, table, task } from "../guest.js";
import { TestHost } from "../testing.js";

const DAY_MS = 86_400_000;
const Failure = t.variant("failure", { onlyLeft: t.u32 });
const rows = table("rows", t.string, t.string);
const takeStock = remote("takeStock", { args: { itemCount: t.u64 }, returns: t.u64, throws: Failure });

/** A machine whose command runs a test's function, and whose task records its calls and then runs `onNote`. */
function machine(options = {}, more = {}) {
  let body;
  let result;
  const run = (_, context) => {
    result = body(context);
  };
  const own = { calls: [], onNote: () => {} };
  const note = task({ args: { text: t.option(t.string) }, throws: Failure }, ({ text }, context) => {
    const { time, timer, sender, outcome, user } = context;
    own.calls.push({ text, time, timer, sender, outcome, user });
    return own.onNote(context);
  });
  const module = { write: command({ throws: Failure }, run), read: query({}, run), note, ...more };
  // The tests watch the calls through globals.
  const host = new TestHost(module, { time: 1000, checkGlobals: false, ...options });
  const runner = (exported) => (next) => {
    body = next;
    host.call(exported);
    return result;
  };
  const times = () => own.calls.map(({ time }) => time);
  return Object.assign(own, {
    host,
    module,
    note,
    times,
    write: runner(module.write),
    read: runner(module.read),
  });
}

function raise(error) {
  throw error;
}

test("timers fire at their times, in the order of times and then of ids, without a user", () => {
  const { host, write, note, calls } = machine({ user: "ann" });
  const ids = write(({ after, at }) => [
    after(20, note.with({ text: "late" })),
    at(new Date(1010), note.with({ text: "first" })),
    after(10n, note.with({ text: "second" })),
    at(5, note.with({ text: "past" })),
  ]);
  assert.deepEqual(ids, [1n, 2n, 3n, 4n]);
  host.advance(9);
  assert.equal(calls.length, 1);
  host.advance(100);
  assert.deepEqual(
    calls.map(({ text, time, timer, user }) => [text, time, timer, user]),
    [
      ["past", 1000, 4n, undefined],
      ["first", 1010, 2n, undefined],
      ["second", 1010, 3n, undefined],
      ["late", 1020, 1n, undefined],
    ],
  );
  assert.deepEqual([host.outbox, host.time], [[], 1109]);
});

test("timers and leases end in one order", () => {
  const ended = onLeaseEnded((_, { time }) => void calls.push({ time }));
  const { host, write, note, calls, times } = machine({}, { ended });
  write(({ after, leases }) => [after(30, note.with()), leases.grant(20), after(10, note.with())]);
  host.advance(30);
  assert.deepEqual(times(), [1010, 1020, 1030]);
});

test("only a waiting or failed timer can be cancelled", () => {
  const { host, write, note, calls } = machine();
  const [timer, message] = write((c) => [
    c.after(5, note.with()),
    c.send("a", takeStock.with({ itemCount: 1n })),
  ]);
  assert.deepEqual(
    write(({ cancel }) => [cancel(timer), cancel(timer), cancel(message)]),
    [true, false, false],
  );
  host.advance(10);
  assert.deepEqual(calls, []);
});

test("a refusal undoes entries, their ids and cancellations", () => {
  const { host, write, note } = machine();
  const timer = write(({ after }) => after(5, note.with()));
  const before = host.outbox;
  const change = ({ cancel, after, post }) => {
    cancel(timer);
    cancel(after(1, note.with()));
    post("payments", {});
    raise(Failure.refusal("onlyLeft", 0));
  };
  assert.throws(() => write(change), { reason: "REFUSED" });
  assert.deepEqual(host.outbox, before);
  assert.equal(
    write(({ post }) => post("payments", {})),
    2n,
  );
});

test("a timer that crashes is retried with growing pauses, and then kept as failed", () => {
  const own = machine({ deliveryAttempts: 15 });
  own.onNote = () => {
    rows.set("key", "lost");
    raise(new Error("boom"));
  };
  own.write(({ after }) => after(0, own.note.with()));
  own.host.advance(DAY_MS);
  const pauses = own.times().flatMap((time, at, all) => (at > 0 ? [(time - all[at - 1]) / 1000] : []));
  assert.deepEqual(pauses, [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 3600, 3600]);
  const [{ isFailed, attempts, reason }] = own.host.outbox;
  assert.deepEqual(
    [isFailed, attempts, reason, own.host.rows()],
    [true, 15, "the machine crashed: boom", []],
  );
});

test("a refused timer is kept as failed at once", () => {
  const own = machine();
  own.onNote = () => raise(Failure.refusal("onlyLeft", 2));
  const timer = own.write(({ after }) => after(1, own.note.with()));
  own.host.advance(DAY_MS);
  const [{ isFailed, reason }] = own.host.outbox;
  assert.deepEqual([own.times(), isFailed, reason], [[1001], true, 'refused with code 1: {"only-left":2}']);
  assert.ok(own.write(({ cancel }) => cancel(timer)));
});

test("a repeating timer outlasts refusals and crashes without drift, and can cancel itself", () => {
  const own = machine();
  const ticks = [
    () => raise(Failure.refusal("onlyLeft", 0)),
    () => raise(new Error("boom")),
    () => "discarded",
    ({ cancel, timer }) => cancel(timer),
  ];
  own.onNote = (context) => ticks.shift()(context);
  own.write(({ every }) => every(300, own.note.with()));
  own.host.advance(DAY_MS);
  assert.deepEqual([own.times(), own.host.outbox], [[1300, 1600, 2600, 2800], []]);
});

test("timers that follow each other without a delay end the test instead of hanging it", () => {
  const own = machine();
  own.onNote = ({ after }) => after(0, own.note.with());
  own.write(own.onNote);
  assert.throws(() => own.host.advance(1), /over 100000 timers fired at one time/);
});

test("a task is not in the interface, and is unknown to clients and other machines", () => {
  const { host, note, calls } = machine();
  const unknown = { reason: "INVALID", message: 'unknown command "note"; commands: write; queries: read' };
  assert.throws(() => host.call(note), unknown);
  assert.throws(() => host.callFrom("other", note), unknown);
  assert.throws(() => host.queryJson('{"note":{}}'), /unknown query "note"/);
  assert.doesNotMatch(host.wit, /note/);
  assert.deepEqual(calls, []);
});

test("a message reaches another host, and the reply decodes its answer or its error", () => {
  const senders = [];
  const options = { args: { itemCount: t.u64 }, returns: t.u64, throws: Failure };
  const take = command(options, ({ itemCount }, { sender, user }) => {
    senders.push([sender, user]);
    if (itemCount === 0n) raise(new Error("boom"));
    return itemCount > 3n ? raise(Failure.refusal("onlyLeft", 3)) : 3n - itemCount;
  });
  const stock = new TestHost({ takeStock: take }, { user: "ann", checkGlobals: false });
  const { host, write, note, calls } = machine({ name: "orders" });
  for (const itemCount of [1n, 4n, 0n])
    write(({ send }) => send("stock", takeStock.with({ itemCount }), note.with()));
  const [{ kind, target, text, reply }] = host.outbox;
  assert.deepEqual(
    [kind, target, text, reply],
    ["message", "stock", '{"take-stock":{"item-count":"1"}}', '{"note":{}}'],
  );
  for (const { id } of host.outbox) host.deliver(id, stock);
  const [answered, refused, failed] = calls.map(({ outcome }) => outcome);
  assert.deepEqual([answered.id, answered.answer(takeStock), answered.error(Failure)], [1n, 2n, undefined]);
  assert.deepEqual([refused.status, refused.error(Failure)], ["refused", { tag: "onlyLeft", value: 3 }]);
  assert.deepEqual([failed.status, failed.code], ["failed", 0]);
  assert.throws(() => refused.answer(takeStock), /outcome 2 has no answer, because its status is refused/);
  assert.deepEqual(host.outbox, []);

  stock.call(take, { itemCount: 1n });
  stock.user = undefined;
  assert.equal(stock.callFrom("shop", take, { itemCount: 3n }), 0n);
  assert.deepEqual(senders.slice(2), [
    ["orders", "machine:orders"],
    [undefined, "ann"],
    ["shop", undefined],
  ]);
});

test("a command can be a timer, a reply, and a message to a machine of the same module", () => {
  const seen = [];
  const count = command({ returns: t.u8 }, (_, { timer, outcome }) =>
    seen.push(timer ?? outcome?.answer(count)),
  );
  const { host, write } = machine({}, { count });
  write(({ after, send }) => [after(1, count.with()), send("twin", count.with(), count.with())]);
  host.advance(1);
  host.settle(2n, { body: "7" });
  assert.deepEqual(seen, [1n, 7]);
});

test("a webhook has plain JSON or raw bytes, and its reply has the start of the response", () => {
  const { host, write, note, calls } = machine();
  write(({ post, postRaw }) => {
    post("payments", { orderId: 2n ** 63n, cents: 5 }, note.with());
    postRaw("payments", "a=é", note.with());
    postRaw("payments", Uint8Array.of(255), note.with());
  });
  assert.deepEqual(
    host.outbox.slice(0, 2).map(({ text }) => text),
    ['{"orderId":"9223372036854775808","cents":5}', "a=é"],
  );
  assert.deepEqual(host.outbox[2].payload, Uint8Array.of(255));
  host.settle(1n, { body: '{"paid":true,"more":1}' });
  host.settle(2n, { status: "refused", code: 402, body: "€".repeat(30_000) });
  host.settle(3n, { status: "denied" });
  const [paid, declined, denied] = calls.map(({ outcome }) => outcome);
  assert.deepEqual([paid.code, paid.answer(t.record("receipt", { paid: t.bool }))], [200, { paid: true }]);
  assert.deepEqual([declined.code, declined.body.length, declined.text.at(-1)], [402, 65_536, "\ufffd"]);
  assert.deepEqual([declined.error(Failure), denied.status, denied.code], [undefined, "denied", 0]);
});

test("without a reply, an entry is kept as failed unless it is answered", () => {
  const { host, write } = machine();
  for (const itemCount of [1n, 2n]) write(({ send }) => send("stock", takeStock.with({ itemCount })));
  assert.throws(() => host.settle(1n, { status: "done" }), /unknown status "done"/);
  assert.throws(() => host.settle(1n, { status: "refused" }), /a refusal needs a `code`/);
  host.settle(1n);
  host.settle(2n, Failure.refusal("onlyLeft", 1));
  assert.deepEqual(
    host.outbox.map(({ id, isFailed }) => [id, isFailed]),
    [[2n, true]],
  );
  for (const id of [1n, 2n]) assert.throws(() => host.settle(id), { reason: "NOT_FOUND" });
});

test("a reply that crashes is retried with the same outcome", () => {
  const own = machine();
  own.onNote = () => own.calls.length > 1 || raise(new Error("boom"));
  own.host.settle(
    own.write(({ post }) => post("payments", 1, own.note.with())),
    { code: 201 },
  );
  assert.equal(own.host.outbox[0].kind, "reply");
  own.host.advance(1000);
  assert.deepEqual([own.times(), own.calls[1].outcome.code, own.host.outbox], [[1000, 2000], 201, []]);
});

test("the machine can catch the four failures, which name the limit", () => {
  const { host, write, note } = machine({ outboxBytes: 300 });
  const failures = [
    ["too-far", /315360000001 ms ahead.* 315360000000 ms/, (c) => c.after(3650 * DAY_MS + 1, note.with())],
    ["too-far", /^every: /, (c) => c.every(2n ** 64n - 1n, note.with())],
    ["too-large", /1048577 bytes.* 1048576/, (c) => c.postRaw("a", new Uint8Array(2 ** 20 + 1))],
    ["too-large", /limit is 1048576/, (c) => c.post("a", 1, note.with({ text: "x".repeat(2 ** 20) }))],
    ["bad-name", /^send: "Stock" .* 63/, (c) => c.send("Stock", takeStock.with({ itemCount: 1n }))],
    ["bad-name", /^post: /, (c) => c.post("a".repeat(64), 1)],
    ["outbox-full", /`outbox_bytes`/, (c) => c.postRaw("a", "x".repeat(200))],
  ];
  write((context) => {
    for (const [reason, message, add] of failures) {
      assert.throws(() => add(context), { constructor: OutboxError, reason, message });
    }
    context.postRaw("a", "x".repeat(199));
  });
  host.settle(1n);
  write(({ after }) => after(3650 * DAY_MS, note.with()));
});

test("an input has limits on its entries and on their bytes", () => {
  const { host, write } = machine();
  const repeat = (count, add) => () => write((context) => Array.from({ length: count }, () => add(context)));
  assert.throws(
    repeat(10_001, ({ cancel }) => cancel(1n)),
    /outbox changes of one input: 10001/,
  );
  assert.throws(
    repeat(16, ({ postRaw }) => postRaw("a", new Uint8Array(2 ** 20))),
    /bytes written by one input/,
  );
  assert.deepEqual(host.outbox, []);
});

test("mistakes in a call crash with the remedy", () => {
  const { write, read, note } = machine();
  const hidden = command({}, () => {});
  for (const [add, message] of [
    [(c) => c.after(1, note), /after: expected a task or a command .*name\.with/],
    [(c) => c.after(1, takeStock.with({ itemCount: 1n })), /found a remote/],
    [(c) => c.send("a", note.with()), /send: expected a remote or a command .* found a task/],
    [(c) => c.after(1, hidden.with()), /does not export this function/],
    [(c) => c.after(1, note.with({ text: 1 })), /note\.text: expected string/],
    [(c) => c.after(-1, note.with()), /delayMs: expected u64/],
    [(c) => c.every(0, note.with()), /at least 1 ms/],
    [(c) => c.post("a", { items: new Map() }), /JSON cannot hold a Map/],
    [(c) => c.post("a", [Number.NaN]), /JSON cannot hold NaN/],
    [(c) => c.post("a"), /JSON cannot hold undefined/],
    [(c) => c.postRaw("a", {}), /expected a string or a Uint8Array/],
  ]) {
    assert.throws(() => write(add), { reason: "GUEST_FAILED", message });
  }
  assert.throws(() => read(({ after }) => after(1, note.with())), /after: a query cannot change the machine/);
});

test("mistakes in the declaration of a task are refused", () => {
  const run = command({}, () => {});
  const answering = task({ returns: t.u8 }, () => 1);
  assert.throws(() => new TestHost({ run, answering }), /answering: a task has no `returns`/);
  assert.throws(() => new TestHost({ RUN: task({}, () => {}), run }), /also named/);
  assert.throws(() => connect({ run }, {}), /declares a task but does not export it/);
});
