// Plays tests/typed/behaviour/cases.txt in the test host.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

import * as machine from "#project/machine.js";
import { StatehouseError, TestHost } from "#project/statehouse/testing.js";

function resultOf(host, verb, request) {
  if (verb === "events") return String(host.events.length);
  try {
    return host[`${verb}Json`](request);
  } catch (error) {
    if (!(error instanceof StatehouseError)) throw error;
    return `${error.reason === "GUEST_FAILED" ? "crashed" : `refused ${error.details.code}`} ${error.message}`;
  }
}

function play(lines) {
  const host = new TestHost(machine);
  for (const line of lines.filter((each) => !/^(#|except |keeps globals|$)/.test(each))) {
    const [, verb, request, expected] =
      /^(apply|query|events) ?(.*) => (.*)$/.exec(line) ?? assert.fail(line);
    const result = resultOf(host, verb, request);
    const reason = /^crashed ?(.*)/.exec(expected)?.[1];
    if (reason === undefined) assert.equal(result, expected, `${line}: ${result}`);
    else assert.ok(result.startsWith("crashed") && result.includes(reason), `${line}: ${result}`);
  }
}

const cases = readFileSync("cases.txt", "utf8")
  .split(/^case /m)
  .slice(1);
assert.ok(cases.length > 0);
for (const [name, ...lines] of cases.map((text) => text.split(/\r?\n/))) {
  test(name, () =>
    lines.includes("keeps globals")
      ? assert.throws(() => play(lines), { name: "GlobalStateError" })
      : play(lines),
  );
}
