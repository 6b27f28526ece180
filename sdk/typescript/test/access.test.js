// Queries with an access function, and `isBefore`.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Machine } from "../dispatch.js";
import { command, connect, onInit, query, t, table, task } from "../guest.js";
import { toUtf8 } from "../json.js";
import { TestHost } from "../testing.js";

const Failure = t.enum("failure", ["banned"]);
const roles = table("roles", t.string, t.string);
const join = command({ args: { user: t.string, role: t.string } }, ({ user, role }) => roles.set(user, role));
const board = query(
  {
    args: { room: t.u32 },
    returns: t.string,
    throws: Failure,
    access({ room }, { user }) {
      if (user === "mallory") throw Failure.refusal("banned");
      return room > 0 && roles.get(user ?? "");
    },
  },
  ({ room }, { access }) => `${access} in ${room}`,
);
const DENIED = { reason: "REFUSED", details: { code: 6 }, message: "access denied to the query board" };

/**
 * Returns the verdict as the rest of a query gets it.
 * @param {unknown} verdict
 */
function passed(verdict) {
  let received;
  const probe = query({ access: () => verdict }, (_, { access }) => {
    received = access;
  });
  new TestHost({ probe }).call(probe);
  return received;
}

test("the import must match the declarations", () => {
  assert.throws(() => connect({ board }, {}), /query board has an access function.*the interface `access`/);
  assert.throws(() => connect({ join }, { access: {} }), /no query has.*the interface `access`/);
  assert.ok(connect({ board }, { access: {} }).query);
});

test("the rest gets the verdict, and others are refused", () => {
  const host = new TestHost({ join, board }, { user: "ann" });
  assert.throws(() => host.call(board, { room: 1 }), DENIED);
  host.call(join, { user: "ann", role: "staff" });
  assert.equal(host.call(board, { room: 1 }), "staff in 1");
  assert.equal(host.queryJson('{ "board": { "room": 2 } }'), '"staff in 2"');
  assert.throws(() => host.call(board, { room: 0 }), DENIED);
  host.user = "mallory";
  assert.throws(() => host.call(board, { room: 1 }), { data: "banned" });
});

test("a verdict arrives as an equal copy, or fails by name", () => {
  for (const verdict of [true, [0], [""], "é".repeat(511), [null, false], { role: "staff", ids: [1.5] }]) {
    assert.deepEqual(passed(verdict), verdict);
  }
  const original = { role: "staff", team: undefined };
  assert.deepEqual(passed(original), { role: "staff" });
  for (const verdict of [false, null, undefined])
    assert.throws(() => passed(verdict), { details: { code: 6 } });
  for (const verdict of [0, ""]) assert.throws(() => passed(verdict), /return false to deny access/);
  const wrong = [
    1n,
    Number.NaN,
    [-0],
    new Date(),
    new Set(),
    [undefined],
    { toJSON: () => 1 },
    Symbol(),
    () => {},
  ];
  for (const verdict of [...wrong, Promise.resolve(false), Failure.refusal("banned")]) {
    assert.throws(() => passed(verdict), /probe: JSON cannot hold .* its verdict/);
  }
  assert.throws(() => passed({ org: 7n }), /7n at `org`/);
  assert.throws(
    () => passed("é".repeat(512)),
    /probe: its verdict has 1026 bytes of JSON, and the limit is 1024/,
  );
});

test("the rest has no caller, even in a direct call", () => {
  for (const subject of ["user", "roles", "claims"]) {
    const nosy = query({ access: () => true }, (_, context) => void Reflect.get(context, subject));
    const outer = command({}, (_, context) => nosy.run({}, context, true));
    const host = new TestHost({ nosy, outer }, { user: "ann" });
    const expected = new RegExp(`the query nosy .* has no \`${subject}\`: return what it needs`);
    assert.throws(() => host.call(nosy), expected);
    assert.throws(() => host.call(outer), expected);
  }
});

test("a direct call passes the verdict", () => {
  const relay = command(
    { args: { role: t.option(t.string) }, returns: t.string },
    ({ role }, context) => `${board.run({ room: 1 }, context, role)} for ${context.user}`,
  );
  // @ts-expect-error: its own verdict is no decision about another query.
  const careless = query({ returns: t.string, access: () => "staff" }, (_, context) =>
    board.run({ room: 1 }, context),
  );
  const host = new TestHost({ board, relay, careless }, { user: "mallory" });
  assert.equal(host.call(relay, { role: "guest" }), "guest in 1 for mallory");
  assert.throws(() => host.call(relay, {}), DENIED);
  assert.throws(
    () => host.call(careless),
    /query board has an access function.*run\(args, context, verdict\)/,
  );
});

test("only a query has an access function, which is a plain function", () => {
  /** @type {(declare: Function, access: unknown) => unknown} */
  const build = (declare, access) => new Machine({ join, wrong: declare({ access }, () => {}) });
  for (const declare of [command, task, onInit]) {
    assert.throws(() => build(declare, () => true), /(wrong|init): only a query has an `access` function/);
  }
  assert.throws(() => build(query, undefined), /wrong: access: expected a function, found undefined/);
  assert.throws(() => build(query, async () => false), /wrong: access: .* remove `async`/);
});

test("isBefore compares the clock, and asks the node in an observed query", () => {
  const declared = { args: { time: t.u64 }, returns: t.bool };
  const early = query(declared, ({ time }, { isBefore }) => isBefore(time));
  const byDate = command(declared, ({ time }, { isBefore }) => isBefore(new Date(Number(time))));
  const host = new TestHost({ early, byDate }, { time: 5 });
  for (const time of [5n, 6n]) {
    assert.deepEqual([host.call(early, { time }), host.call(byDate, { time })], [time > 5n, time > 5n]);
  }
  /** @param {Record<string, string>} values */
  const observed = (values) => {
    /** @type {any} */
    const node = { store: { get: (/** @type {string} */ key) => values[key] } };
    const blank = { index: 0n, time: 0n, revision: 0n };
    return new Machine({ early }).query(node, blank, toUtf8('{"early":{"time":"6"}}'));
  };
  assert.equal(observed({ "\0?before:6": "true", "\0?time": "9" }), "true");
  assert.equal(observed({ "\0?before:6": "false", "\0?time": "1" }), "false");
});
