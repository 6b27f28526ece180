import assert from "node:assert/strict";
import { test } from "node:test";

import {
  command,
  connect,
  events,
  metadata,
  onInit,
  onLeaseEnded,
  onUpgrade,
  query,
  t,
  table,
} from "../guest.js";
import { TestHost } from "../testing.js";

const Failure = t.variant("failure", { no: t.string });
const rows = table("rows", t.s32, t.string);
const emit = events({ ended: t.list(t.string), closed: t.none });
const ended = onLeaseEnded(({ keys }, { time, user }) => emit("ended", keys, `${time} ${user}`));

/** A machine that runs the test's functions as commands and queries. */
function machine(options = {}, more = {}) {
  let body;
  let result;
  const run = (_, context) => {
    result = body(context);
  };
  const module = { write: command({ throws: Failure }, run), read: query({}, run), emit, ended, ...more };
  const host = new TestHost(module, { time: 1000, ...options });
  const runner = (exported) => (next) => {
    body = next;
    host.call(exported);
    return result;
  };
  return { host, module, write: runner(module.write), read: runner(module.read) };
}

function raise(error) {
  throw error;
}

test("a refusal or a crash undoes rows, events and leases", () => {
  const { host, write, read } = machine();
  const kept = write(({ leases }) => {
    rows.set(1, "kept");
    const lease = leases.grant(10);
    leases.attach(lease, "k");
    return lease;
  });
  const failures = [
    [Failure.refusal("no", "way"), Failure.isRefusal.bind(Failure)],
    [new Error("boom"), { reason: "GUEST_FAILED", message: /boom/ }],
    [{ code: 1, message: "forged" }, { reason: "GUEST_FAILED" }],
    [
      t.string.refusal("other"),
      { reason: "GUEST_FAILED", message: /write refused .* declares `throws` as failure/ },
    ],
    [Failure.refusal("no", "ä".repeat(2044)), { reason: "GUEST_FAILED", message: /4097 bytes.* 4096/ }],
  ];
  for (const [error, expected] of failures) {
    const change = ({ leases }) => {
      rows.clear();
      rows.set(2, "lost");
      emit("closed");
      leases.revoke(kept);
      leases.attach(leases.grant(5), "lost");
      raise(error);
    };
    assert.throws(() => write(change), expected);
    assert.deepEqual(
      read(() => [...rows]),
      [[1, "kept"]],
    );
  }
  host.advance(10);
  assert.deepEqual(host.events, [
    { revision: 2n, key: "1010 undefined", event: { tag: "ended", value: ["k"] } },
  ]);
});

test("the host's rules hold in tests", () => {
  const { write, read } = machine();
  const times = (count, step) => Array.from({ length: count }, (_, n) => step(n));
  for (const change of [
    () => rows.set(1, ""),
    () => rows.clear(),
    () => emit("closed"),
    (c) => c.leases.grant(1),
  ]) {
    assert.throws(() => read(change), /a query cannot change the machine/);
  }
  assert.throws(() => rows.get(1), /table rows is used outside of a command/);
  assert.throws(
    () => write(() => table("t", t.string, t.u8).get("k".repeat(65_533))),
    /bytes of a key: 65537/,
  );
  assert.throws(
    () => write(() => times(5, (n) => rows.set(n, "v".repeat(4e6)))),
    /bytes written by one input/,
  );
  assert.throws(() => write(() => times(10_001, () => emit("closed"))), /events of one input: 10001/);
  assert.throws(() => write(({ leases }) => times(10_001, () => leases.detach("k"))), /lease changes/);
  const caught = () => assert.throws(() => rows.set(1, "v".repeat(4 << 20)));
  assert.throws(() => write(caught), /bytes of a value/);
});

test("ranges and pages agree with a sorted list", () => {
  const { write, read } = machine();
  const pairs = table("pairs", t.tuple(t.string, t.s64), t.u32);
  const numbers = [
    -(2n ** 63n),
    ...Array.from({ length: 20 }, (_, n) => BigInt(n - 3) * 255n),
    2n ** 63n - 1n,
  ];
  const keys = ["", "a", "a\0", "a\0\x01", "ab", "\uff5e", "😀"].flatMap((text) =>
    numbers.map((n) => [text, n]),
  );
  write(() => {
    for (const key of keys.toReversed()) pairs.set(key, keys.indexOf(key));
    for (const name of ["pair", "pairs2"]) table(name, t.bool, t.u8).set(true, 0);
  });
  const found = (range) => read(() => [...pairs.keys(range)]);
  assert.deepEqual(found({}), keys);
  assert.deepEqual(found({ start: keys[3], end: keys[90] }), keys.slice(3, 90));
  assert.deepEqual(found({ after: keys[3] }), keys.slice(4));
  assert.deepEqual(found({ after: keys[90], start: keys[3], reverse: true }), keys.slice(3, 90).reverse());
  assert.deepEqual(found({ prefix: ["a"] }), keys.slice(22, 44));
  assert.deepEqual(found({ prefix: keys[43] }), [keys[43]]);
  assert.deepEqual(found({ start: keys[9], end: keys[3] }), []);
  assert.deepEqual(
    read(() => pairs.page(keys[5], 2)),
    [
      [keys[6], 6],
      [keys[7], 7],
    ],
  );
  assert.deepEqual(
    read(() => pairs.page(undefined, 0)),
    [],
  );
  assert.equal(read(() => pairs.page(undefined, 2 ** 32 - 1)).length, keys.length);
  assert.throws(() => found({ from: keys[0] }), /not from/);
  write(() => pairs.clear({ prefix: ["a"] }));
  assert.deepEqual(found({}), keys.toSpliced(22, 22));
});

test("an iteration passes short scans, and sees the changes of its loop", () => {
  const { write } = machine();
  const seen = write(() => {
    for (let n = 0; n < 6; n++) rows.set(n, "v".repeat(n < 3 ? 600_000 : 1));
    assert.equal([...rows.values()].length, 6);
    return Array.from(rows.keys(), (key) => {
      rows.delete(key + 1);
      return key;
    });
  });
  assert.deepEqual(seen, [0, 2, 4]);
});

test("leases end in order, at their deadlines", () => {
  const { host, write, read } = machine({ user: "ann", leasesMax: 3 });
  const own = host.grantLease(20);
  const [late, early] = write(({ leases }) => [leases.grant(30), leases.grant(10)]);
  write(({ leases }) => {
    for (const key of ["b", "a", "moved", "gone"]) leases.attach(late, key);
    leases.attach(early, "moved");
    leases.detach("gone");
    assert.throws(() => leases.grant(1), { name: "LeaseError", reason: "too-many" });
    assert.throws(() => leases.attach(99n, "k"), { reason: "unknown-lease" });
    assert.equal(leases.revoke(99n), false);
  });
  host.advance(15);
  host.renewLease(own);
  assert.deepEqual(
    read(({ leases }) => [early, late].map(leases.remaining)),
    [undefined, 15],
  );
  assert.throws(() => host.revokeLease(late), { reason: "NOT_FOUND" });
  host.advance(100);
  const expected = [
    ["1010 undefined", ["moved"]],
    ["1030 undefined", ["a", "b"]],
    ["1035 undefined", []],
  ];
  assert.deepEqual(
    host.events.map(({ key, event }) => [key, event.value]),
    expected,
  );
});

test("calls see the log's clock and the user", () => {
  const { host, read, write } = machine({ user: "ann" });
  host.advance(5);
  assert.deepEqual(
    read(({ time, user }) => [time, Date.now(), new Date(), user]),
    [1005, 1005, new Date(1005), "ann"],
  );
  assert.ok(Date.now() > 1e12);
  write(() => emit("closed", undefined, ""));
  assert.equal(host.events[0].key, "closed");
});

test("hooks get typed arguments, and a refused upgrade keeps the module", () => {
  const init = onInit({ args: { first: t.string } }, ({ first }) => rows.set(0, first));
  const { host, read } = machine({ init: { first: "one" } }, { init });
  const upgrade = onUpgrade({ args: { ok: t.bool }, throws: t.none }, ({ ok }) => {
    rows.set(0, `${rows.get(0)} two`);
    if (!ok) throw t.none.refusal();
  });
  const next = { upgrade, first: query({ returns: t.option(t.string) }, () => rows.get(0)) };
  assert.throws(() => host.upgrade(next, { ok: false }), { reason: "REFUSED", message: "null" });
  assert.equal(
    read(() => rows.get(0)),
    "one",
  );
  assert.equal(host.upgrade(next, { ok: true }).call(next.first), "one two");
});

test("bad requests are refused with code 2", () => {
  const { host } = machine();
  const refused = (request, message) =>
    assert.throws(() => host.applyJson(request), { reason: "INVALID", message });
  refused('{"read":{}}', /unknown command "read"; commands: write; queries: read/);
  refused('{"$describe":{}}', /unknown command/);
  refused('{"write":{"a":1}}', /unknown argument "a"/);
  for (const request of ["{}", '{"write":{},"write":{}}', "[]"]) refused(request, /one name/);
  refused(Uint8Array.of(0xff), /not UTF-8/);
  const many = Object.fromEntries(
    Array.from({ length: 999 }, (_, n) => [`command${n}`, command({}, () => {})]),
  );
  assert.throws(
    () => new TestHost(many).applyJson('{"ä":{}}'),
    ({ message }) => Buffer.byteLength(message) === 4096,
  );
});

test("mistakes in declarations are reported by name", () => {
  const ok = () => command({}, () => {});
  const refused = (module, message) => assert.throws(() => new TestHost({ fine: ok(), ...module }), message);
  refused({ pay: command({ args: { to: String } }, () => {}) }, /pay: args: to: expected a type/);
  refused({ pay: command({ return: t.u8 }, () => {}) }, /pay: `return` is unknown/);
  refused({ pay: command({ returns: t.int }, () => {}) }, /pay: `returns` is undefined/);
  refused({ pay: command({}, async () => {}) }, /pay: .* remove `async`/);
  refused({ pay: command({}) }, /pay: expected a function/);
  refused({ pay: command({ description: "\u202e" }, () => {}) }, /pay: the description has U\+202E/);
  refused({ pay_out: ok() }, /"pay_out" cannot be a name/);
  refused({ getId: ok(), getID: query({}, () => {}) }, /getID: another export is also named get-id/);
  refused({ a: onInit({}, () => {}), b: onInit({}, () => {}) }, /a and b both declare init/);
  refused({ about: metadata({ package: "bank" }) }, /about: "bank" is not a package/);
  const args = { a: t.enum("same", ["a"]), b: t.enum("same", ["b"]) };
  refused({ pay: command({ args }, () => {}) }, /two types are named same/);
  assert.throws(() => table("prices", t.f64, t.u8), /table prices: f64 cannot be a key/);
  assert.throws(() => new TestHost({}), /exports no command or query/);
  assert.throws(() => connect({ fine: ok() }, {}), /declares events but does not export it/);
});

test("a machine describes itself", () => {
  const Booking = t.record("booking", { from: t.bytes.describe("One\r\n\ntwo") }, "A seat.");
  const booking = query({ args: { type: t.u8 }, returns: Booking, throws: t.none }, () => raise());
  const expected = `/// Hall.
package local:machine;

interface types {
  /// A seat.
  record booking {
    /// One
    ///
    /// two
    %from: list<u8>,
  }
}

interface queries {
  use types.{booking as booking-type};
  booking: func(
    %type: u8,
  ) -> result<booking-type>;
}
`;
  assert.equal(new TestHost({ booking, about: metadata({ description: "Hall." }) }).wit, expected);
});
