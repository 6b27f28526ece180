// Live queries and tokens against mock nodes, whose every answer the test writes.

import assert from "node:assert/strict";
import { EventEmitter, on } from "node:events";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { gzipSync } from "node:zlib";

import { Client, Signature, t } from "../client.js";

const Failure = t.variant("failure", { tooLittle: t.u64 });
const GET = new Signature("get", { args: { key: t.u32 }, returns: t.u64, throws: Failure });
const ADD = new Signature("add", { returns: t.u32 });

const problem = (reason, status, more) => ({ reason, status, detail: reason, applied: "no", ...more });
const EXPIRED = problem("UNAUTHENTICATED", 401);
const LOST = problem("FATE_UNKNOWN", 504, { applied: "unknown", retry: true });
const jwt = (sub, exp = 1, iss = "shop") =>
  `e30.${Buffer.from(JSON.stringify({ iss, sub, exp })).toString("base64url")}.x`;

/** A request, with the functions that answer it. */
function requestOf(url, { headers, body, signal }, resolve) {
  let controller;
  const stream = new ReadableStream({
    start: (given) => {
      controller = given;
    },
  });
  signal.addEventListener("abort", () => controller.error(signal.reason));
  const events = new Response(stream, {
    headers: { "Content-Type": "text/event-stream", "Statehouse-Index": "9" },
  });
  const write = (text) => {
    resolve(events);
    controller.enqueue(Buffer.from(text));
    return nextTurn();
  };
  const json = JSON.parse(body ?? "{}");
  const answer = (body, n) => ({
    id: json.calls[n].id,
    hash: JSON.stringify(body),
    status: body.status ?? 200,
    body,
  });
  return {
    ...json,
    url,
    headers,
    signal,
    write,
    close: () => controller.close(),
    token: headers.get("Authorization")?.slice(7),
    reply: (value, index = "9") =>
      resolve(Response.json(value, { status: value.status, headers: { "Statehouse-Index": index } })),
    push: (index, ...bodies) =>
      write(
        `data: ${JSON.stringify({ position: `p${index}`, index: `${index}`, answers: bodies.map(answer) })}\n\n`,
      ),
    end: (cause) => write(`event: problem\ndata: ${JSON.stringify(cause)}\n\n`),
  };
}

function mock(context, options) {
  const emitter = new EventEmitter();
  const requests = on(emitter, "request");
  const fetch = (url, init) =>
    new Promise((resolve, reject) => {
      if (init.method === "DELETE") return resolve(new Response(null, { status: 204 }));
      init.signal.addEventListener("abort", () => reject(init.signal.reason));
      emitter.emit("request", requestOf(url, init, resolve));
    });
  const client = new Client({
    addresses: "127.0.0.1:1,127.0.0.1:2",
    machine: "m",
    fetch,
    attemptTimeoutMs: 60_000,
    ...options,
  });
  context.after(() => client.close());
  const live = (key) => client.$live(GET, { key });
  const follow = (key) => Object.assign(live(key), { stop: live(key).subscribe(() => {}) });
  const add = (callOptions = { idempotencyKey: "k" }) => client.sendCommand(ADD, {}, callOptions);
  return { client, live, follow, add, next: async () => (await requests.next()).value[0] };
}

const reach = (query, holds) =>
  new Promise((resolve) => query.subscribe((state) => holds(state) && resolve(state)));
const it = (name, run) => test(name, { timeout: 60_000 }, run);

it("equal queries share a call, and listeners see the answers of one index", async (context) => {
  const { live, follow, next } = mock(context);
  const seen = [];
  live(1).subscribe(({ value }) => seen.push([value, live(2).state.value]));
  for (const key of [1, 2]) follow(key);
  follow(3).stop();
  const stream = await next();
  assert.deepEqual(
    stream.calls.map((call) => call.arguments.key),
    [1, 2],
  );
  await stream.push(1, "10", "0");
  await stream.push(2);
  await stream.push(3, "7", "3");
  assert.deepEqual(seen, [
    [undefined, undefined],
    [10n, 0n],
    [7n, 3n],
  ]);
});

it("a new call replaces the stream, which closes after its successor's first message", async (context) => {
  const { follow, next } = mock(context);
  const first = follow(1);
  const former = await next();
  await former.push(1, "10");
  const second = follow(2);
  const stream = await next();
  assert.deepEqual([stream.after, stream.calls[0].hash], [undefined, '"10"']);
  await former.push(3, "12");
  assert.deepEqual([first.state.value, former.signal.aborted], [10n, false]);
  await stream.push(2, "11", "20");
  assert.deepEqual([first.state.value, second.state.value, former.signal.aborted], [11n, 20n, true]);
  for (const query of [first, second]) query.stop();
  await nextTurn();
  assert.ok(stream.signal.aborted);
});

it("a stream has 256 calls", async (context) => {
  const { follow, next } = mock(context);
  for (let key = 0; key < 300; key++) follow(key);
  assert.deepEqual([(await next()).calls.length, (await next()).calls.length], [256, 44]);
});

it("a loop gets the latest answer, goes on after a refusal, and throws a crash", async (context) => {
  const { live, next } = mock(context);
  const loop = live(1)[Symbol.asyncIterator]();
  const first = loop.next();
  const stream = await next();
  await stream.push(1, problem("REFUSED", 422, { code: 1, error: { "too-little": "5" } }));
  assert.deepEqual((await first).value.error.data, { tag: "tooLittle", value: 5n });
  for (const index of [2, 3]) await stream.push(index, `${index}`);
  assert.equal((await loop.next()).value.value, 3n);
  await stream.push(4, problem("GUEST_FAILED", 500));
  await assert.rejects(loop.next(), { reason: "GUEST_FAILED" });
});

it("closing the client ends a loop", async (context) => {
  const { client, live } = mock(context);
  const waiting = live(1)[Symbol.asyncIterator]().next();
  await client.close();
  assert.equal((await waiting).done, true);
});

it("answers are stale until the stream has resumed at the next node", async (context) => {
  const { follow, next } = mock(context);
  const query = follow(1);
  const former = await next();
  await former.push(5, "10");
  await former.end(problem("UNAVAILABLE", 503, { retry: true }));
  const stream = await next();
  assert.deepEqual([new URL(stream.url).port, stream.after], ["2", "p5"]);
  assert.equal((await reach(query, ({ isStale }) => isStale)).value, 10n);
  await stream.push(5);
  assert.deepEqual([query.state.value, query.state.isStale], [10n, false]);
});

it("a silent node and a refused stream are errors, from which a listener recovers", async (context) => {
  const { follow, next } = mock(context, { timeoutMs: 20 });
  const query = follow(1);
  await reach(query, ({ error }) => error?.reason === "UNAVAILABLE");
  (await next()).reply(problem("NOT_FOUND", 404));
  await reach(query, ({ error }) => error?.reason === "NOT_FOUND");
  await (await next()).push(1, "10");
  assert.equal(query.state.value, 10n);
});

it("only the subscription beyond a limit fails", async (context) => {
  const { follow, next } = mock(context);
  const first = follow(1);
  await (await next()).push(1, "10");
  const second = follow(2);
  for (const _ of [1, 2]) (await next()).reply(problem("LIMIT_REACHED", 429));
  assert.equal((await next()).calls.length, 1);
  assert.deepEqual([first.state.value, second.state.error.reason], [10n, "LIMIT_REACHED"]);
});

it("caughtUp asks the node if no message shows the command", async (context) => {
  const { client, follow, add, next } = mock(context);
  const query = follow(1);
  await (await next()).push(8, "10");
  const seen = add()
    .then(() => client.$caughtUp())
    .then(() => query.state.value);
  (await next()).reply(1);
  await (await next()).push(9, "11");
  assert.equal(await seen, 11n);
});

it("caughtUp also waits for a query that an answer has started", async (context) => {
  const { client, follow, add, next } = mock(context);
  let later;
  follow(1).subscribe(({ value }) => {
    if (value === 11n) later ??= follow(2);
  });
  await (await next()).push(8, "10");
  const seen = add()
    .then(() => client.$caughtUp())
    .then(() => later.state.value);
  (await next()).reply(1);
  await (await next()).push(9, "11");
  await (await next()).push(9, "11", "20");
  assert.equal(await seen, 20n);
});

it("a loop that joins a subscription begins after the client's last command", async (context) => {
  const { follow, add, next } = mock(context);
  const query = follow(1);
  await (await next()).push(8, "10");
  const first = add().then(() => query[Symbol.asyncIterator]().next());
  (await next()).reply(1);
  await (await next()).push(9, "11");
  assert.equal((await first).value.value, 11n);
});

it("a refused token is refreshed once for a stream and a command", async (context) => {
  let refreshes = 0;
  const { follow, add, next } = mock(context, {
    token: async ({ refresh }) => jwt("ann", refresh ? ++refreshes : 0),
  });
  const query = follow(1);
  const former = await next();
  await former.push(1, "10");
  const added = add();
  const command = await next();
  await former.end(EXPIRED);
  const stream = await next();
  assert.deepEqual([stream.token, stream.after, query.state.value], [jwt("ann", 1), "p1", 10n]);
  command.reply(EXPIRED);
  (await next()).reply(1);
  assert.deepEqual([await added, refreshes], [1, 1]);
});

it("a token function that fails, or whose tokens are all refused, fails the call", async (context) => {
  const { client, add, next } = mock(context, { token: () => jwt("ann") });
  const refused = assert.rejects(add({}), { reason: "UNAUTHENTICATED" });
  for (const _ of [1, 2, 3]) (await next()).reply(EXPIRED);
  await refused;
  client.$setToken(() => ({ secret: "s" }));
  await assert.rejects(add(), { reason: "UNAUTHENTICATED", message: /function failed.*type object$/ });
});

it("another user's token ends the former answers, queries and watches", async (context) => {
  const { client, follow, next } = mock(context, { token: jwt("ann") });
  const query = follow(1);
  await (await next()).push(1, "10");
  const watching = client.watch();
  await (await next()).write("event: ready\ndata: {}\n\n");
  const ended = [(await watching).next(), client.sendQuery(GET, { key: 1 })];
  const asked = await next();
  client.$setToken(jwt("ann", 1, "another issuer"));
  assert.deepEqual([query.state.value, query.state.isLoading], [undefined, true]);
  asked.reply("10");
  await Promise.all(ended.map((call) => assert.rejects(call, { reason: "USER_CHANGED" })));
  const { token, calls } = await next();
  assert.deepEqual([token, calls[0].hash], [jwt("ann", 1, "another issuer"), undefined]);
});

it("a cluster user's new token keeps the answers, and another user's does not", async (context) => {
  const token = (name, n) => `statehouse-${`${n}`.repeat(64)}0a03${Buffer.from(name).toString("hex")}100${n}`;
  const { client, follow, next } = mock(context, { token: token("ann", 1) });
  const query = follow(1);
  await (await next()).push(1, "10");
  client.$setToken(token("ann", 2));
  assert.deepEqual([(await next()).token, query.state.value], [token("ann", 2), 10n]);
  client.$setToken(token("ana", 2));
  assert.equal(query.state.value, undefined);
});

it("a command is never repeated as another user, who gets a session of their own", async (context) => {
  let user = "ann";
  const { add, next } = mock(context, { token: () => jwt(user) });
  const failed = assert.rejects(add({}), { reason: "USER_CHANGED", applied: "unknown" });
  (await next()).reply({ id: "1", window: "4" });
  const first = await next();
  user = "bob";
  first.reply(LOST);
  const second = await next();
  assert.equal(second.token, jwt("ann"));
  second.reply(EXPIRED);
  await failed;
  const added = add({});
  (await next()).reply({ id: "2", window: "4" });
  const { token, headers, reply } = await next();
  assert.deepEqual([token, headers.get("Statehouse-Session")], [jwt("bob"), "2"]);
  reply(1);
  await added;
});

it("a command belongs to the user at the moment of the call", async (context) => {
  for (const token of [jwt("ann"), async () => jwt("ann")]) {
    const { client, add } = mock(context, { token });
    const calls = [add(), add({})];
    client.$setToken(jwt("bob"));
    await Promise.all(calls.map((call) => assert.rejects(call, { reason: "USER_CHANGED", applied: "no" })));
  }
});

it("a slow token of a former user neither sends their command nor brings them back", async (context) => {
  const pending = [];
  const { add, next } = mock(context, { token: () => new Promise((resolve) => pending.push(resolve)) });
  const [ofAnn, ofBob] = [add(), add()];
  pending[1](jwt("bob"));
  const first = await next();
  pending[0](jwt("ann"));
  await assert.rejects(ofAnn, { reason: "USER_CHANGED", applied: "no" });
  first.reply(LOST);
  const { token, reply } = await next();
  reply(1);
  assert.deepEqual([token, await ofBob], [jwt("bob"), 1]);
});

it("answers outlast one failure of the token function", async (context) => {
  let refreshes = 0;
  const token = ({ refresh }) => (refresh && ++refreshes === 1 ? assert.fail() : jwt("ann", refreshes >> 1));
  const { follow, next } = mock(context, { token });
  const query = follow(1);
  const stream = await next();
  await stream.push(1, "10");
  await stream.end(EXPIRED);
  assert.deepEqual([(await next()).token, query.state.value, refreshes], [jwt("ann", 1), 10n, 2]);
});

it("a caller without sessions repeats a command with one random key", async (context) => {
  const { add, next } = mock(context);
  const added = add({}).then(() => add({}));
  (await next()).reply(problem("PERMISSION_DENIED", 403));
  const keys = [];
  for (const answer of [LOST, 1, 2]) {
    const { headers, reply } = await next();
    keys.push(headers.get("Idempotency-Key"));
    reply(answer);
  }
  assert.deepEqual([await added, keys[0] === keys[1], keys[1] === keys[2]], [2, true, false]);
});

it("a new listener or loop never gets the answer of a token function's former user", async (context) => {
  let user = "bob";
  const { live, follow, next } = mock(context, { token: async () => jwt(user ?? assert.fail()) });
  follow(1);
  await (await next()).push(1, "10");
  const first = () => live(1)[Symbol.asyncIterator]().next();
  assert.equal((await first()).value.value, 10n);
  user = undefined;
  await assert.rejects(first(), { reason: "UNAUTHENTICATED" });
  user = "ann";
  const [heard, looped] = [reach(live(1), ({ isLoading }) => !isLoading), first()];
  await (await next()).push(1, "20");
  assert.deepEqual([(await heard).value, (await looped).value.value], [20n, 20n]);
});

it("lastIndex follows a new history, but neither a repeated key nor a slow answer", async (context) => {
  const { client, add, next } = mock(context);
  const answer = async (call, index) => {
    (await next()).reply(1, index);
    await call;
    return client.lastIndex;
  };
  assert.deepEqual([await answer(add(), "90"), await answer(add(), "3")], [90n, 90n]);
  const slow = add({});
  (await next()).reply({ id: "1", window: "4" });
  const { reply } = await next();
  assert.equal(await answer(add({}), "6"), 6n);
  reply(1, "5");
  await slow;
  assert.equal(client.lastIndex, 6n);
});

/** Stops the timers, and returns a function that lets seconds pass. */
function mockTime(context) {
  context.mock.timers.enable({ apis: ["setTimeout", "setInterval"] });
  return async (seconds) => {
    for (let passed = 0; passed < seconds; passed++) {
      context.mock.timers.tick(1000);
      await nextTurn();
    }
  };
}

const DEFAULTS = { attemptTimeoutMs: undefined };

it("a live query is stale after six silent seconds, and all streams move within ten", async (context) => {
  const pass = mockTime(context);
  const { client, follow, next } = mock(context, DEFAULTS);
  const query = follow(1);
  await (await next()).push(1, "10");
  const watching = client.watch();
  await (await next()).write("event: ready\nid: 1.0\ndata: {}\n\n");
  (await watching).next();
  await nextTurn();
  await pass(5);
  assert.equal(query.state.isStale, false);
  await pass(1);
  assert.equal(query.state.isStale, true);
  await pass(4);
  const resumed = [await next(), await next()];
  assert.deepEqual(
    resumed.map(({ url }) => new URL(url).port),
    ["2", "2"],
  );
  await resumed.find(({ calls }) => calls).push(2, "11");
  assert.deepEqual([query.state.value, query.state.isStale], [11n, false]);
});

it("a command leaves a silent node, and waits for an answer that keeps arriving", async (context) => {
  const pass = mockTime(context);
  const { add, next } = mock(context, DEFAULTS);
  const adding = add();
  await next();
  await pass(6);
  const slow = await next();
  assert.equal(new URL(slow.url).port, "2");
  for (const digit of "12345678") await slow.write(digit).then(() => pass(2));
  slow.close();
  assert.equal(await adding, 12345678);
});

it("a live answer may arrive for longer than any time limit", async (context) => {
  const pass = mockTime(context);
  const { follow, next } = mock(context, DEFAULTS);
  const query = follow(1);
  const stream = await next();
  for (const letter of 'data: {"index":"1",') await stream.write(letter).then(() => pass(3));
  assert.equal(query.state.isLoading, true);
  await stream.write('"answers":[{"id":"1","hash":"h","status":200,"body":"7"}]}\n\n');
  assert.equal(query.state.value, 7n);
});

it("a page takes answers in parts, and notices a new network", async (context) => {
  const pass = mockTime(context);
  const page = new EventEmitter();
  const requests = on(page, "request");
  const next = async () => (await requests.next()).value;
  const globals = {
    document: {},
    addEventListener: page.on.bind(page),
    WebSocket: class {
      constructor() {
        queueMicrotask(() => this.onopen());
      }
      send = (text) => page.emit("request", JSON.parse(text), (data) => this.onmessage({ data }));
      close() {}
    },
  };
  Object.assign(globalThis, globals);
  context.after(() => {
    for (const name of Object.keys(globals)) delete globalThis[name];
  });
  const query = mock(context, { ...DEFAULTS, fetch: undefined }).follow(1);
  const [first, write] = await next();
  assert.equal(first["part-bytes"], 16_384);
  for (const letter of '{"request":1,') {
    write(new TextEncoder().encode(letter).buffer);
    await pass(3);
  }
  write('"position":"p","index":"1","answers":[{"id":"1","hash":"h","status":200,"body":"7"}]}');
  await nextTurn();
  assert.equal(query.state.value, 7n);

  page.emit("online");
  assert.equal((await next())[0]["part-bytes"], 16_384);
});

const member = (org, more) =>
  `e30.${Buffer.from(JSON.stringify({ sub: "ann", o: { id: org }, ...more })).toString("base64url")}.x`;

it("live queries follow a switch of organization, and stay through a renewal", async (context) => {
  let token = member("acme", { groups: ["a", "b"] });
  const { client, follow, next } = mock(context, { token: () => token });
  const query = follow(1);
  await (await next()).push(1, "10");
  token = member("acme", { jti: "2", fva: [1, -1], groups: ["b", "a"] });
  await nextTurn(client.$checkToken());
  assert.equal(query.state.value, 10n);
  token = member("globex");
  await nextTurn(client.$checkToken());
  assert.ok(query.state.isLoading);
  const stream = await next();
  assert.deepEqual([stream.token, stream.after, stream.calls[0].hash], [token, undefined, undefined]);
  await stream.push(1, "20");
  assert.equal(query.state.value, 20n);
});

it("a command stays in its organization, and fails when that token has ended", async (context) => {
  const { client, add, next } = mock(context, { token: member("acme") });
  const failed = assert.rejects(add(), { reason: "USER_CHANGED", applied: "unknown", message: /claim "o"/ });
  client.$setToken(member("globex"));
  for (const answer of [LOST, EXPIRED]) {
    const { token, reply } = await next();
    assert.equal(token, member("acme"));
    reply(answer);
  }
  await failed;
});

it("a command whose token comes late stays in its organization", async (context) => {
  const pending = [];
  const { add, next } = mock(context, { token: () => new Promise((resolve) => pending.push(resolve)) });
  const calls = [add(), add()];
  for (const org of ["globex", "acme"]) {
    pending.pop()(member(org));
    const { token, reply } = await next();
    assert.equal(token, member(org));
    reply(1);
  }
  await Promise.all(calls);
});

it("a token whose claims change at each question still gets answers", async (context) => {
  let serial = 0;
  const { follow, add, next } = mock(context, { token: () => member("acme", { serial: serial++ }) });
  const added = add();
  (await next()).reply(1);
  const query = follow(await added);
  await (await next()).push(1, "10");
  assert.equal(query.state.value, 10n);
});

it("all four clients ignore the same claims", () => {
  const lists = [
    "typescript/tokens.js",
    "python/statehouse/client/tokens.py",
    "go/client/token.go",
    "../src/client/access/lasting_claims.rs",
  ]
    .map((path) => readFileSync(new URL(`../../${path}`, import.meta.url), "utf8"))
    .map((source) => /exp iat[^);]*/.exec(source)[0].match(/\w+/g).join());
  assert.equal(new Set(lists).size, 1);
});

it("a long command leaves a silent node, and then gets time for a slow upload", async (context) => {
  const pass = mockTime(context);
  const { client, next } = mock(context, DEFAULTS);
  const save = new Signature("save", { args: { text: t.string }, returns: t.u32 });
  const saving = client.sendCommand(save, { text: "x".repeat(900_000) }, { idempotencyKey: "k" });
  await next();
  await pass(6);
  const slow = await next();
  await pass(18);
  assert.equal(slow.signal.aborted, false);
  slow.reply(1);
  assert.equal(await saving, 1);
});

it("a patch changes the last answer, and one that does not fit causes a whole answer", async (context) => {
  const { follow, next } = mock(context);
  const query = follow(1);
  let stream;
  const send = (bytes, members) => {
    const answers = [{ id: "1", status: 200, data: Buffer.from(bytes).toString("base64"), ...members }];
    stream.write(`data: ${JSON.stringify({ position: "p", index: "1", answers })}\n\n`);
  };
  const patch = Buffer.from('\0\0\0\0\x03\0\0\0\x02\0\0\x009"');
  const seen = [];
  query.subscribe(({ value }) => value !== seen.at(-1) && seen.push(value));
  for (const [base, bad] of [
    ["a", patch],
    ["b", patch.subarray(0, 13)],
    ["b", patch.subarray(0, 5)],
    ["b", patch.with(0, 9)],
  ]) {
    stream = await next();
    assert.deepEqual(
      [stream.calls[0].hash, stream.headers.get("Statehouse-Encodings")],
      [undefined, "patch, gzip"],
    );
    send(gzipSync('"1234"'), { hash: "a", gzip: true });
    send(patch, { hash: "b", base: "a" });
    send(bad, { hash: "c", base });
  }
  // An answer that is not encoded does not have the exact bytes.
  stream = await next();
  await stream.push(1, "5678");
  send(patch, { hash: "b", base: '"5678"' });
  assert.equal((await next()).calls[0].hash, undefined);
  assert.deepEqual(seen, [...Array(4).fill([1234n, 129n]).flat(), 5678n]);
});
