// Plays tests/typed/behaviour/cases.txt and host.txt in the test host.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

import * as machine from "#project/machine.js";
import { StatehouseError, TestHost } from "#project/statehouse/testing.js";

const VERBS = {
  apply: (host, text) => host.applyJson(text),
  query: (host, text) => host.queryJson(text),
  events: (host) => host.events.length,
  advance: (host, ms) => host.advance(Number(ms)),
  grant: (host, ms) => host.grantLease(Number(ms)),
  renew: (host, id) => host.renewLease(BigInt(id)),
  revoke: (host, id) => host.revokeLease(BigInt(id)),
  user(host, text) {
    const [name, roles, claims] = text.split(/ ?--\w+ /);
    Object.assign(host, { user: name || undefined, roles: roles.split(","), claims: JSON.parse(claims) });
  },
  settle(host, text) {
    const words = text.split(/[ :]/);
    const [name, value, status, code, body] = words.slice(-5);
    const isCut = words.includes("--cut");
    host.settle(BigInt(words[0]), { status, code: Number(code), body, headers: { [name]: value }, isCut });
  },
  outbox: (host) =>
    `[${host.outbox.map((entry) => `${entry.id}:${entry.isFailed ? "failed" : entry.attempts}`).join(" ")}]`,
};

function resultOf(host, verb, request) {
  try {
    return String(VERBS[verb](host, request) ?? "ok");
  } catch (error) {
    if (!(error instanceof StatehouseError)) throw error;
    if (error.reason === "NOT_FOUND") return "unknown";
    return `${error.reason === "GUEST_FAILED" ? "crashed" : `refused ${error.details.code}`} ${error.message}`;
  }
}

function play(lines) {
  const host = new TestHost(machine);
  const cursors = {};
  const withCursors = (text) => text.replace(/<\w+>/g, (name) => cursors[name] ?? name);
  for (const line of lines.filter((each) => !/^(#|except |keeps globals|$)/.test(each))) {
    const [, verb, request, pattern] = /^(\w+) ?(.*) => (.*)$/.exec(line) ?? assert.fail(line);
    const result = resultOf(host, verb, withCursors(request));
    const name = /"next":"(<\w+>)/.exec(pattern)?.[1];
    if (name) cursors[name] ??= /"next":"([\w-]+)/.exec(result)?.[1];
    const expected = withCursors(pattern);
    const reason = /^crashed ?(.*)/.exec(expected)?.[1];
    if (reason === undefined) assert.equal(result, expected, `${line}: ${result}`);
    else assert.ok(result.startsWith("crashed") && result.includes(reason), `${line}: ${result}`);
  }
}

const cases = ["cases.txt", "host.txt"].flatMap((file) =>
  readFileSync(file, "utf8")
    .split(/^case /m)
    .slice(1),
);
assert.ok(cases.length > 0);
for (const [name, ...lines] of cases.map((text) => text.split(/\r?\n/))) {
  test(name, () =>
    lines.includes("keeps globals")
      ? assert.throws(() => play(lines), { name: "GlobalStateError" })
      : play(lines),
  );
}
