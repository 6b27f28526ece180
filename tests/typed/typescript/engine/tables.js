// Plays generated inputs twice: with the engine's tables and its check for lost changes, and with the
// library's own. It runs inside the engine. Results, errors and stored bytes must be the same.

import { enter } from "../../../../sdk/typescript/call.js";
import { Changes } from "../../../../sdk/typescript/changes.js";
import { t } from "../../../../sdk/typescript/codec.js";
import { Decimal } from "../../../../sdk/typescript/decimal.js";
import { atomically } from "../../../../sdk/typescript/journal.js";
import { binaryOf, hostOf, nativeChanges } from "../../../../sdk/typescript/native.js";
import { declaredTables, newTable } from "../../../../sdk/typescript/table.js";

let state = 1;

function below(end) {
  state ^= state << 13;
  state ^= state >>> 17;
  state ^= state << 5;
  return (state >>> 0) % end;
}

const pick = (items) => items[below(items.length)];

const Part = t.record("part", { size: t.u32, label: t.option(t.string) });
const Row = t.record("row", {
  team: t.u8,
  name: t.option(t.string),
  count: t.s64,
  price: t.decimal,
  ratio: t.f64,
  seen: t.timestamp,
  parts: t.list(Part),
  numbers: t.list(t.u32),
  scores: t.map(t.string, t.list(t.u16)),
  shape: t.variant("shape", { none: t.none, one: Part, number: t.u32 }),
  pair: t.option(t.tuple(t.string, Part)),
  data: t.bytes,
  filler: t.string,
});

/** Each table, with the generator of its keys and the fields of its indexes. */
const TABLES = [
  [newTable("plain", t.tuple(t.u8, t.string), Row), () => [below(2), pick(["", "a", "\0"])], []],
  [
    newTable("indexed", t.s16, Row).index("team", "name").unique("name").counted(),
    () => below(5) - 1,
    [["team", "name"], ["name"]],
  ],
  [newTable("long", t.u64, Row).index("team"), () => BigInt(below(40)), [["team"]]],
];

class Instance {}

const newName = () => pick([undefined, undefined, "ann", "bob", "süß"]);

function newRow(input) {
  const row = {
    team: below(3),
    name: newName(),
    count: 5n,
    price: new Decimal("1.50"),
    ratio: 0.5,
    seen: new Date(0),
    parts: [{ size: 1 }, { label: "x", size: 2 }],
    numbers: [1, 2],
    scores: new Map([["a", [1]]]),
    shape: pick([{ tag: "none" }, { tag: "one", value: { size: 1 } }, { tag: "number", value: 1 }]),
    pair: pick([undefined, ["p", { size: 1 }]]),
    data: Uint8Array.of(1, 2, 3),
    filler: "z".repeat(input.isLarge ? below(400_000) : below(3)),
  };
  return below(12) ? row : Object.assign(new Instance(), row);
}

/** Changes in place. Some leave the value's JSON as it is, and some make the value invalid. */
const CHANGES = [
  (row) => Object.assign(row, { team: below(3), name: newName() }),
  (row) => Object.assign(row, { count: pick([5, 5n, 6n, "5"]) }),
  (row) => Object.assign(row, { price: new Decimal(pick(["1.50", "1.5"])) }),
  (row) => Object.assign(row, { ratio: pick([0.5, 0, -0]) }),
  (row) =>
    Object.assign(row, { name: row.name ?? null, filler: `${row.filler}.`.slice(0, -below(3) || undefined) }),
  (row) => Object.assign(row, { parts: row.parts.map((part) => ({ ...part })) }),
  (row) => Object.assign(row, { pair: pick([undefined, null, ["p", { size: 1 }]]) }),
  (row) => Object.assign(row, { other: 1 }),
  (row) => row.seen.setTime(below(2)),
  (row) => Object.assign(row.parts[1] ?? {}, { label: pick(["x", "y", undefined]) }),
  (row) => row.parts.reverse(),
  (row) => row.numbers.splice(below(3), below(2), 2),
  (row) => row.scores.get("a").fill(below(2)),
  (row) => row.scores.set(pick(["a", "b"]), [1]),
  (row) => Object.assign(row.shape, { tag: "number", value: 1 }),
  (row) => Object.assign(row.pair?.[1] ?? {}, { size: 1 + below(2) }),
  (row) => row.data.fill(3, 1 + below(2)),
];

const optional = (make) => (below(3) ? undefined : make());

function newRange(newKey, fields) {
  const range = { reverse: below(3) === 0, limit: optional(() => below(20)) };
  if (below(20) === 0)
    return pick([undefined, null, { limit: -1 }, { start: null }, { from: 1 }, { prefix: [] }]);
  if (!fields) {
    const prefix = optional(() => [newKey()[0] ?? 0]);
    return { ...range, start: optional(newKey), end: optional(newKey), after: optional(newKey), prefix };
  }
  const values = fields.map((field) => (field === "team" ? () => below(3) : newName));
  const prefix = values.slice(0, below(values.length + 1)).map((make) => make());
  const bound = values[prefix.length] ?? newName;
  return { ...range, prefix, start: optional(bound), end: optional(bound) };
}

/** Keeps a value that the input may use later. Of some it keeps only a part, or nothing. */
function hold(input, at, key, value) {
  if (!value) return;
  input.log.push(value.team, value.name, value.count);
  const choice = input.isLarge ? 0 : below(8);
  if (choice < 6) input.held.push({ at, key, value });
  if (choice === 6) input.parts.push(value.numbers);
}

function loop(input, at, depth) {
  const [table, newKey, indexes] = TABLES[at];
  const fields = pick([undefined, ...indexes]);
  // The library follows the values behind an index's keys too, which counts towards its limit on bytes.
  const method = input.isLarge ? "entries" : pick(["entries", "entries", "keys", "values"]);
  for (const item of (fields ? table.by(...fields) : table)[method](newRange(newKey, fields))) {
    const [key, value] = method === "entries" ? item : method === "keys" ? [item] : [newKey(), item];
    input.log.push(key);
    hold(input, at, key, value);
    if (value && below(3) === 0) table.set(key, Object.assign(value, { count: 7n }));
    if (below(4) === 0) step(input, depth + 1);
    if (below(30) === 0) break;
  }
}

function innerCall(input, depth) {
  try {
    atomically(innerCall, {}, () => {
      for (let left = below(input.isLarge ? 30 : 5); left > 0; left--) step(input, depth + 1);
      if (below(2)) throw new Error("undone");
    });
  } catch (error) {
    input.log.push(error.message);
  }
}

function store(input, at, key, value) {
  input.held.push({ at, key, value });
  TABLES[at][0].set(key, value);
}

function step(input, depth) {
  const at = input.table ?? below(TABLES.length);
  const [table, newKey] = TABLES[at];
  const key = newKey();
  const held = input.held.at(-1 - below(below(4) ? 3 : input.held.length + 1)) ?? {
    at,
    key,
    value: newRow(input),
  };
  // The engine releases a value that is out of reach, and would then meet its limit on bytes later.
  if (input.isLarge) input.kept.push(held);
  const choice = below(depth > 1 ? 20 : 24);
  try {
    if (choice < 5) hold(input, at, key, table.get(key));
    else if (choice < 7) hold(input, held.at, held.key, TABLES[held.at][0].get(held.key));
    else if (choice < 10) pick(CHANGES)(held.value);
    else if (choice < 13) TABLES[held.at][0].set(held.key, held.value);
    else if (choice === 13) store(input, held.at, held.key, { ...held.value });
    else if (choice === 14) store(input, at, key, held.value);
    else if (choice === 15) store(input, at, key, newRow(input));
    else if (choice === 16) input.log.push(table.has(key), table.delete(key));
    else if (choice === 17) input.log.push(table.insert(held.value));
    else if (choice === 18) input.parts.pop()?.push(3);
    else if (choice === 19) table.clear({ start: key, end: newKey() });
    else if (choice < 22) loop(input, at, depth);
    else innerCall(input, depth);
  } catch (error) {
    input.log.push(error.message);
  }
}

/** Returns all that an input has seen, and then the store. */
function play(seed, isNative) {
  state = Math.imul(seed, 0x9e3779b1) || 1;
  const host = hostOf({});
  host.store.deleteSpan("\0", "\xff");
  const input = {
    log: [],
    held: [],
    parts: [],
    kept: [],
    isLarge: seed % 50 === 0,
    table: optional(() => below(3)),
  };
  for (const [table] of TABLES) {
    const { indexes, name } = declaredTables.get(table);
    for (const { mark } of below(20) ? indexes : []) host.store.set(mark, "");
    host.store.set(`\0count\0${name}`, "0");
  }
  // The first call stores rows for the second, and a query reads what remains.
  for (const phase of ["fill", "change", "query"]) {
    const call = { host, isQuery: phase === "query", changes: isNative ? undefined : new Changes() };
    enter(call);
    // Outside of a call that it knows, the engine passes each method to the library.
    if (isNative) nativeChanges.begin(call, call.isQuery);
    try {
      playPhase(input, phase);
      (call.changes ?? nativeChanges).check();
      input.log.push(phase === "change" && "accepted");
    } catch (error) {
      input.log.push(error.message);
    }
    nativeChanges.end();
    enter(undefined);
  }
  return [...input.log.map(String), ...host.store.scan("\0", "\xff", 1000, false).map(binaryOf)];
}

function playPhase(input, phase) {
  input.held = [];
  if (phase !== "fill") {
    for (let left = 1 + below(input.isLarge ? 60 : 25); left > 0; left--) step(input, 0);
    return;
  }
  for (const [table, newKey, indexes] of TABLES) {
    const count = indexes.length === 1 && !input.isLarge ? 30 : 4;
    for (let left = below(count); left > 0; left--)
      table.set(newKey(), { ...newRow(input), name: undefined });
  }
}

/** Returns the kinds of endings that have occurred, and throws at a difference. */
export function compareTables(seed, count) {
  const endings = new Set();
  for (let round = 1; round <= count; round++) {
    const [found, expected] = [true, false].map((isNative) => play(seed * 100_000 + round, isNative));
    const at = [...found, undefined].findIndex((line, at) => line !== expected[at]);
    if (at >= 0) {
      const lines = [found, expected].map((log) => JSON.stringify(log[at]?.slice(0, 200)));
      throw new Error(`SEED=${seed} COUNT=${round}: line ${at} is ${lines[0]}, not ${lines[1]}`);
    }
    for (const line of found) endings.add(line.match(/^accepted|already has|not stored|read twice/)?.[0]);
  }
  return [...endings].filter(Boolean).sort().join();
}
