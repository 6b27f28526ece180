// The client against mock nodes on loopback, which lose answers, hang and expire sessions on request.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import http from "node:http";
import https from "node:https";
import net from "node:net";
import { text } from "node:stream/consumers";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, Signature, t } from "../client.js";
import { tlsFetch } from "../node.js";

const Failure = t.variant("failure", { tooLittle: t.u64 });
const Event = t.variant("event", { added: t.u32 });
const ADD = new Signature("add", { args: { amount: t.u32 }, returns: t.u32, throws: Failure });
const SUM = new Signature("sum", { returns: t.u32 });

const problem = (reason, more) => ({
  status: 503,
  reason,
  detail: reason,
  applied: "no",
  retry: false,
  ...more,
});
const event = (n) =>
  `id: ${n + 1}.0\ndata: {"revision":"${n}","index":"1","time-ms":"5","kind":"put","key":"ä","event":{"added":${n}}}\n\n`;
const READY = "event: ready\nid: 1.0\ndata: {}\n\n";

/**
 * Starts two nodes and a client. `intercept` sees each request first, and returns `undefined` for the usual
 * answer, a problem, "drop", "hang", the chunks of an event stream, or a function that responds.
 */
async function cluster(context, intercept, options = {}, createServer = http.createServer) {
  const requests = [];
  let sessions = 0;
  const usual = ({ method, path }) => {
    if (method === "DELETE") return { status: 204 };
    if (path === "-/sessions") return { id: String(++sessions), window: "4" };
    return path === "-/leases" ? { id: "7" } : path.endsWith("renew") ? { "ttl-ms": "1" } : 42;
  };
  const listener = (node) => async (incoming, response) => {
    const { method, headers } = incoming;
    const path = incoming.url.replace(/^\/v1\/(machines\/m\/)?/, "");
    const numbered = ["session", "number", "acknowledged"]
      .map((name) => headers[`statehouse-${name}`])
      .join(" ");
    const request = { node, method, path, headers, numbered, body: await text(incoming) };
    request.count = requests.filter((other) => other.path === path).length + 1;
    requests.push(request);
    const answer = (await intercept(request)) ?? usual(request);
    if (answer === "drop") return incoming.socket.destroy();
    if (answer === "hang") return;
    if (typeof answer === "function") return answer(response);
    if (!Array.isArray(answer)) {
      return response
        .writeHead(answer.status ?? 200, { "Statehouse-Index": "9" })
        .end(JSON.stringify(answer));
    }
    response.writeHead(200, { "Content-Type": "text/event-stream" });
    for (const chunk of answer) {
      if (chunk === "drop") incoming.socket.destroy();
      else response.write(chunk);
      await sleep(10);
    }
  };
  const servers = [0, 1].map((node) => createServer(listener(node)).listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const scheme = createServer === http.createServer ? "" : "https://";
  const addresses = servers.map((server) => `${scheme}127.0.0.1:${server.address().port}`);
  const client = new Client({ addresses, machine: "m", attemptTimeoutMs: 60_000, ...options }, Event);
  const stop = (server) => server.close().closeAllConnections();
  context.after(() => client.close().then(() => servers.forEach(stop)));
  const sent = (path, field = "numbered") =>
    requests.filter((each) => each.path === path).map((each) => each[field]);
  const add = (callOptions) => client.sendCommand(ADD, { amount: 1 }, callOptions);
  return { client, addresses, requests, sent, add, stop: (node) => stop(servers[node]) };
}

/** Answers the requests for one path in this order, and later ones as usual. */
const script =
  (path, ...answers) =>
  (request) =>
    request.path === path ? answers[request.count - 1] : undefined;

const LONG_MS = 654_321;

/** Returns a function that ends the client's limits of `LONG_MS` now. As an answer, it is a node that hangs. */
function expiry(context) {
  const [started, cleared] = ["setTimeout", "clearTimeout"].map(
    (name) => context.mock.method(globalThis, name).mock,
  );
  return () => {
    const ended = new Set(cleared.calls.map((call) => call.arguments[0]));
    for (const {
      arguments: [fire, ms],
      result,
    } of started.calls)
      if (ms === LONG_MS && !ended.has(result)) fire();
  };
}

/** The global `fetch`, until it has failed twice: then the call's time is over. */
function failingTwice(expire) {
  let failures = 0;
  return (...values) => fetch(...values).finally(() => ++failures === 2 && expire());
}

describe("commands", { timeout: 60_000 }, () => {
  test("a command keeps its number through lost answers, silence and overload", async (context) => {
    const answers = ["drop", expiry(context), problem("OVERLOADED", { retry: true }), { status: 502 }];
    const { client, add, sent, requests } = await cluster(context, script("add", ...answers), {
      attemptTimeoutMs: LONG_MS,
    });
    assert.deepEqual([await add(), await add(), client.lastIndex], [42, 42, 9n]);
    assert.deepEqual(sent("add"), [...Array(5).fill("1 1 0"), "1 2 1"]);
    assert.deepEqual(sent("add", "node"), [0, 1, 0, 1, 0, 0]);
    await client.close();
    assert.deepEqual([requests.at(-1).method, requests.at(-1).path], ["DELETE", "-/sessions/1"]);
    await assert.rejects(add(), { reason: "CANCELLED", applied: "no", message: /closed/ });
  });

  test("concurrent commands share a session and stay within its window", async (context) => {
    const { add, sent } = await cluster(context, ({ numbered }) =>
      numbered === "1 1 0" ? sleep(200) : undefined,
    );
    await Promise.all(Array.from({ length: 30 }, () => add()));
    const numbered = sent("add").map((each) => each.split(" ").map(Number));
    assert.equal(new Set(numbered.map(([, number]) => number)).size, 30);
    for (const [session, number, done] of numbered)
      assert.ok(session === 1 && number > done && number <= done + 4);
  });

  test("an expired session is replaced only if nothing is in doubt", async (context) => {
    const expired = problem("SESSION_EXPIRED", { applied: "unknown" });
    const { add, sent } = await cluster(context, script("add", expired, undefined, "drop", expired));
    assert.equal(await add(), 42);
    await assert.rejects(add(), { reason: "SESSION_EXPIRED", applied: "unknown" });
    assert.equal(await add(), 42);
    assert.deepEqual(sent("add"), ["1 1 0", "2 1 0", "2 2 1", "2 2 1", "3 1 0"]);
  });

  test("a session is renewed between retries, and replaced after it was idle", async (context) => {
    let now = Date.now();
    context.mock.method(Date, "now", () => now);
    const slow = ({ count }) => {
      if (count > 1) return undefined;
      now += 120;
      return "drop";
    };
    let hasExpired = false;
    const intercept = (request) =>
      request.path === "add"
        ? slow(request)
        : hasExpired && request.path.includes("1/renew")
          ? problem("NOT_FOUND")
          : undefined;
    const { add, sent, requests } = await cluster(context, intercept, { sessionTtlMs: 300 });
    await add();
    assert.deepEqual(
      requests.slice(-3).map(({ path }) => path),
      ["add", "-/leases/1/renew", "add"],
    );
    hasExpired = true;
    now += 120;
    await add();
    assert.equal(sent("add").at(-1), "2 1 0");
  });

  test("an error tells about all attempts", async (context) => {
    const busy = problem("OVERLOADED", { retry: true });
    const refusal = problem("REFUSED", { code: 1, error: { "too-little": "9007199254740993" } });
    let answers;
    const { add } = await cluster(context, ({ path }) =>
      path === "add" ? (answers.shift() ?? busy) : undefined,
    );
    const fails = (next, expected, options) => {
      answers = next;
      return assert.rejects(add(options), expected);
    };
    await fails(["drop", problem("PERMISSION_DENIED")], { reason: "PERMISSION_DENIED", applied: "unknown" });
    await fails(["drop", refusal], { applied: "no", data: { tag: "tooLittle", value: 9007199254740993n } });
    await fails([refusal], (error) => Failure.isRefusal(error));
    await fails(["text"], { reason: "BAD_RESPONSE", applied: "unknown" });
    await fails(
      ["drop", expiry(context)],
      { reason: "DEADLINE_EXCEEDED", applied: "unknown" },
      { timeoutMs: LONG_MS },
    );
    const cancel = new AbortController();
    await fails(
      [() => cancel.abort()],
      { reason: "CANCELLED", applied: "unknown" },
      { signal: cancel.signal },
    );
    await fails([], { reason: "CANCELLED", applied: "no" }, { signal: AbortSignal.abort() });
  });

  test("a command that reached no node was not applied", async (context) => {
    const { add, stop } = await cluster(context, () => {}, { fetch: failingTwice(expiry(context)) });
    for (const node of [0, 1]) stop(node);
    await assert.rejects(add({ timeoutMs: LONG_MS }), {
      reason: "UNAVAILABLE",
      message: /ECONNREFUSED/,
      applied: "no",
    });
  });

  test("a key replaces the session, and queries need neither", async (context) => {
    const { client, add, requests, stop } = await cluster(
      context,
      script("add", problem("X", { retry: true })),
    );
    stop(0);
    await add({ idempotencyKey: "order 7" });
    await client.sendQuery(SUM, {}, { consistency: "local", minIndex: client.lastIndex });
    const expected = [
      ["add", "order 7"],
      ["add", "order 7"],
      ["sum?_consistency=local&_min_index=9", undefined],
    ];
    assert.deepEqual(
      requests.map(({ path, headers }) => [path, headers["idempotency-key"]]),
      expected,
    );
    await assert.rejects(add({ idempotencyKey: "k".repeat(256) }), /1 to 255/);
    await assert.rejects(client.sendCommand(ADD, { amount: -1 }), /add\.amount: expected u32/);
  });
});

describe("connections", { timeout: 60_000 }, () => {
  test("the client logs in once for all calls, and again when its token ends", async (context) => {
    let [valid, password] = [1, "secret"];
    const intercept = ({ path, count, headers, body }) => {
      if (path === "login")
        return JSON.parse(body).password === password ? { token: `t${count}` } : problem("UNAUTHENTICATED");
      return headers.authorization === `Bearer t${valid}` ? undefined : problem("UNAUTHENTICATED");
    };
    const { add, sent } = await cluster(context, intercept, { user: "ann", password });
    await Promise.all([add(), add(), add()]);
    valid = 2;
    await Promise.all([add(), add(), add()]);
    assert.equal(sent("login").length, 2);
    [valid, password] = [3, "changed"];
    await assert.rejects(add(), { reason: "UNAUTHENTICATED", applied: "no" });
  });

  test("a cluster without users needs no login", async (context) => {
    const { add } = await cluster(context, script("login", problem("FAILED_PRECONDITION")), {
      user: "a",
      password: "b",
    });
    assert.equal(await add(), 42);
  });

  test("TLS uses the given authority and certificate", async (context) => {
    const options =
      "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1";
    const pem = execFileSync("openssl", `req -x509 ${options} -keyout -`.split(" "), { stdio: "pipe" });
    const tls = { ca: pem, cert: pem, key: pem };
    const createServer = (listener) => https.createServer({ ...tls, requestCert: true }, listener);
    const intercept = script("-/events", [READY, event(1)]);
    const { client, add, addresses } = await cluster(
      context,
      intercept,
      { fetch: tlsFetch(tls) },
      createServer,
    );
    assert.equal(await add(), 42);
    assert.equal((await (await client.watch()).next()).value.revision, 1n);
    const stranger = new Client({
      addresses,
      machine: "m",
      timeoutMs: LONG_MS,
      fetch: failingTwice(expiry(context)),
    });
    await assert.rejects(stranger.sendQuery(SUM, {}), /self.signed certificate/);
  });

  test("wrong options are refused by name", () => {
    const refused = (options, message) =>
      assert.throws(() => new Client({ addresses: "a", machine: "m", ...options }), message);
    refused({ addresses: [] }, /addresses/);
    refused({ addresses: "ftp://a" }, /ftp:.* is not an address/);
    refused({ machine: "../x" }, /machine/);
    assert.doesNotThrow(() => new Client({ addresses: "a", machine: "shop@staging" }));
    refused({ user: "ann" }, /password/);
    refused({ timeoutMs: 0 }, /timeoutMs/);
  });
});

describe("leases", { timeout: 60_000 }, () => {
  test("a lease is renewed past a silent node until a node says that it has ended", async (context) => {
    const { client, sent } = await cluster(
      context,
      script("-/leases/7/renew", expiry(context), undefined, problem("NOT_FOUND")),
      { attemptTimeoutMs: LONG_MS },
    );
    // With each look at the clock, the next renewal is due.
    let now = 0;
    const advance = () => {
      now += 3_600_000;
      return now;
    };
    context.mock.method(performance, "now", advance);
    const lease = await client.grantLease(2 ** 40);
    await once(lease.signal, "abort");
    assert.deepEqual([lease.id, lease.signal.reason.reason], [7n, "NOT_FOUND"]);
    assert.deepEqual(sent("-/leases/7/renew", "node"), [0, 1, 1]);
  });

  test("a lease is lost when no renewal succeeds, and closing revokes the others", async (context) => {
    const { client, sent } = await cluster(context, ({ path }) =>
      path.endsWith("renew") ? "hang" : undefined,
    );
    const [long, short] = [await client.grantLease(2 ** 40), await client.grantLease(300)];
    await once(short.signal, "abort");
    assert.deepEqual([short.signal.reason.reason, long.signal.aborted], ["UNAVAILABLE", false]);
    await client.close();
    assert.deepEqual([long.signal.reason.reason, sent("-/leases/7", "method")], ["CANCELLED", ["DELETE"]]);
  });
});

describe("watches", { timeout: 60_000 }, () => {
  test("a watch resumes after its last whole event, a problem and silence", async (context) => {
    const path = "-/events?prefix=a%20%26&from=1";
    const bytes = Buffer.from(event(2).replaceAll("\n", "\r\n"));
    const middle = bytes.indexOf("ä") + 1;
    const failure = (more) => `event: problem\ndata: ${JSON.stringify(problem("COMPACTED", more))}\n\n`;
    const streams = [
      [READY, event(1), event(2).slice(0, -1), "drop"],
      [
        bytes.subarray(0, middle),
        Buffer.concat([bytes.subarray(middle), Buffer.from(": alive\n\nid: 5.0\n\n")]),
      ],
      [event(5), failure({ retry: true })],
      [event(6).replace("added", "new"), failure({ "first-revision": "9" })],
    ];
    const { client, sent } = await cluster(context, script(path, ...streams));
    const seen = [];
    const expire = expiry(context);
    const read = async () => {
      for await (const { key, event } of await client.watch({
        prefix: "a &",
        from: 1n,
        silenceMs: LONG_MS,
      })) {
        seen.push(`${key} ${event.value ?? event.tag}`);
        if (event.value === 2) setImmediate(expire);
      }
    };
    await assert.rejects(
      read,
      ({ reason, details }) => reason === "COMPACTED" && details["first-revision"] === "9",
    );
    assert.deepEqual(seen, ["ä 1", "ä 2", "ä 5", "ä $unknown"]);
    assert.deepEqual(
      sent(path, "headers").map((each) => each["last-event-id"]),
      [undefined, "2.0", "5.0", "6.0"],
    );
  });

  test("a slow reader is no silence, and a signal ends the iteration", async (context) => {
    const { client, sent } = await cluster(
      context,
      script("-/events", [READY + event(1), event(2) + event(3)]),
    );
    const expire = expiry(context);
    const controller = new AbortController();
    const seen = [];
    for await (const { revision } of await client.watch({ signal: controller.signal, silenceMs: LONG_MS })) {
      if (seen.push(revision) === 2) controller.abort();
      expire();
    }
    assert.deepEqual([seen, sent("-/events").length], [[1n, 2n], 1]);
  });

  test("a watch that cannot start says why", async (context) => {
    const { client } = await cluster(context, script("-/events", problem("NOT_FOUND"), "<html>", "hang"));
    await assert.rejects(client.watch(), { reason: "NOT_FOUND" });
    await assert.rejects(client.watch(), { reason: "BAD_RESPONSE" });
    await assert.rejects(client.watch({ timeoutMs: 100 }), { reason: "UNAVAILABLE" });
  });
});

describe("responses that are not a node's", { timeout: 60_000 }, () => {
  const page =
    (status, body = "<html>") =>
    (response) =>
      response.writeHead(status).end(body);

  test("they leave a command in doubt, and the next call goes to another node", async (context) => {
    const pages = [
      page(405),
      page(404),
      page(302),
      page(204),
      page(200, "42"),
      page(403, '{"reason":"REFUSED"}'),
    ];
    const { client, sent } = await cluster(context, script("-/apply", ...pages));
    for (const _ of pages) {
      await assert.rejects(client.applyBytes(Uint8Array.of(1)), {
        reason: "BAD_RESPONSE",
        applied: "unknown",
      });
    }
    assert.deepEqual(sent("-/apply", "node"), [0, 1, 0, 1, 0, 1]);
  });

  test("a cut response is no answer, and a command in doubt gets no new session", async (context) => {
    const cut = (rest) => (response) =>
      response.socket.end(`HTTP/1.1 200 OK\r\nStatehouse-Index: 9\r\n${rest}`);
    for (const answer of [cut(""), cut("Content-Length: 2\r\n\r\n4"), page(429)]) {
      const { add } = await cluster(context, script("add", answer, problem("SESSION_EXPIRED")));
      await assert.rejects(add(), { reason: "SESSION_EXPIRED", applied: "unknown" });
    }
  });

  test("they are no login, session, lease, renewal or revocation", async (context) => {
    const failing = (path, options) =>
      cluster(context, (request) => (request.path === path ? page(200, "{}") : undefined), options);
    const [unsent, inDoubt] = ["no", "unknown"].map((applied) => ({ reason: "BAD_RESPONSE", applied }));
    await assert.rejects((await failing("login", { user: "a", password: "b" })).add(), unsent);
    await assert.rejects((await failing("-/sessions")).add(), unsent);
    await assert.rejects((await failing("-/leases")).client.grantLease(1000), inDoubt);
    await assert.rejects((await (await failing("-/leases/7")).client.grantLease(2 ** 30)).revoke(), inDoubt);
    const { signal } = await (await failing("-/leases/7/renew")).client.grantLease(600);
    await once(signal, "abort");
    assert.equal(signal.reason.reason, "UNAVAILABLE");
  });
});

test("a watch resumes only on its own machine", async (context) => {
  const stream = (headers, body) => (response) =>
    response.writeHead(200, { "Content-Type": "text/event-stream", ...headers }).end(READY + body);
  const machine = { "Statehouse-Machine": "a+1" };
  const answers = [stream(machine, event(1)), stream(machine, event(2)), problem("NOT_FOUND")];
  const { client, requests } = await cluster(context, () => answers.shift());
  const events = await client.watch();
  for (const revision of [1n, 2n]) assert.equal((await events.next()).value.revision, revision);
  await assert.rejects(events.next(), { reason: "NOT_FOUND" });
  assert.deepEqual(
    requests.map(({ path }) => path),
    ["-/events", "-/events?_machine=a%2B1", "-/events?_machine=a%2B1"],
  );
});

test("no argument or option is ignored", async (context) => {
  const { client, add, addresses, requests } = await cluster(context, () => {});
  const key = { idempotencyKey: "k" };
  await assert.rejects(add({ idempotency_key: "k" }), /`idempotency_key` is unknown.* idempotencyKey/);
  for (const options of ["k", 500, AbortSignal.abort()])
    await assert.rejects(add(options), /expected options/);
  await assert.rejects(client.sendCommand(ADD, { amount: 1 }, {}, key), /no further argument/);
  await assert.rejects(client.sendQuery(SUM, {}, { account: "ann" }), /`account` is unknown/);
  await assert.rejects(client.applyBytes({ amount: 1 }), /expected a Uint8Array/);
  await assert.rejects(client.watch({ fromRevision: 1n }), /`fromRevision` is unknown/);
  await assert.rejects(client.watch({ key: Uint8Array.of(1) }), /key: expected string/);
  await assert.rejects(client.grantLease(1000, key), /`idempotencyKey` is unknown/);
  await assert.rejects(Object.assign(client, { close_() {} }).close({ account: "ann" }), /`close_`/);
  for (const name of ["timeout", "username", "machine_name", "idempotencyKey"]) {
    assert.throws(() => new Client({ addresses, machine: "m", [name]: 1 }), /has no option/);
  }
  const warn = context.mock.method(console, "warn", () => {});
  new Client({ addresses, machine: "m", colour: "red" });
  assert.match(warn.mock.calls[0].arguments[0], /no option `colour`/);
  await client.sendCommand(SUM, {}, {}, key);
  assert.deepEqual(
    requests.map(({ headers }) => headers["idempotency-key"]),
    ["k"],
  );
});

test("a duplicate and an incomplete index are typed errors, which settle earlier attempts", async (context) => {
  const detail = "`add` was refused: the table users already has a row with this team, nick-name";
  const answers = [
    "drop",
    problem("DUPLICATE", { status: 409, detail }),
    "drop",
    problem("INDEX_NOT_READY", { status: 409 }),
    "drop",
    problem("INDEX_NOT_READY", { status: 409 }),
  ];
  const { add } = await cluster(context, script("add", ...answers));
  await assert.rejects(add(), {
    name: "DuplicateError",
    reason: "DUPLICATE",
    applied: "no",
    table: "users",
    fields: ["team", "nick-name"],
  });
  await assert.rejects(add(), { name: "IndexNotReadyError", reason: "INDEX_NOT_READY", applied: "no" });
  await assert.rejects(add({ idempotencyKey: "k" }), { reason: "INDEX_NOT_READY", applied: "unknown" });
});

test("a call bypasses `fetch` in Node, unless the program has replaced it or its dispatcher", async (context) => {
  const { add, sent } = await cluster(context, () => {}, { token: "secret\n" });
  await add();
  const { mock } = context.mock.method(globalThis, "fetch");
  await add();
  mock.restore();
  const names = Object.getOwnPropertySymbols(globalThis).filter((name) =>
    name.description?.startsWith("undici.globalDispatcher"),
  );
  for (const name of names) {
    const builtIn = globalThis[name];
    globalThis[name] = { dispatch: (...values) => builtIn.dispatch(...values) };
    context.after(() => Reflect.set(globalThis, name, builtIn));
  }
  await add();
  assert.deepEqual(
    sent("add", "headers").map((headers) => "sec-fetch-mode" in headers),
    [!process.getBuiltinModule, true, true],
  );
  for (const { authorization } of sent("add", "headers")) assert.equal(authorization, "Bearer secret");
});

test("a command whose answer breaks off is sent again with its number", async (context) => {
  const breakOff = (response) =>
    response
      .writeHead(200, { "Statehouse-Index": "9", "Content-Length": "2" })
      .write("4", () => response.destroy());
  const { add, sent } = await cluster(context, script("add", breakOff));
  assert.equal(await add(), 42);
  assert.deepEqual(sent("add"), ["1 1 0", "1 1 0"]);
});

test("a call that is cancelled at once is not sent, also in an open session", async (context) => {
  const { client, add, sent } = await cluster(context, () => undefined);
  await add();
  const controller = new AbortController();
  const { signal } = controller;
  const calls = [
    add({ signal }),
    add({ signal, idempotencyKey: "k" }),
    client.sendQuery(SUM, {}, { signal }),
  ];
  controller.abort();
  await Promise.all(calls.map((call) => assert.rejects(call, { reason: "CANCELLED", applied: "no" })));
  await add();
  assert.deepEqual([sent("add"), sent("sum")], [["1 1 0", "1 3 2"], []]);
});

test("each call keeps the host and the prefix of its address, and its own parameters", async (context) => {
  const { addresses, requests } = await cluster(context, () => undefined);
  const client = new Client({ addresses: `${addresses[1]}/ä b/`, machine: "m" });
  for (const minIndex of [1n, 2n, 1n]) {
    await client.sendQuery(SUM, {}, { minIndex });
    const { headers, path } = requests.at(-1);
    assert.equal(headers.host + path, `${addresses[1]}/%C3%A4%20b/v1/machines/m/sum?_min_index=${minIndex}`);
  }
});

const LATER = { "retry-after": "0.01" };
const UNFINISHED = problem("INDEX_NOT_READY", { status: 409, ...LATER });

test("calls wait for an index and for the rate at the same node", async (context) => {
  const [limited, passing] = [problem("LIMIT_REACHED", LATER), { ...UNFINISHED, retry: true }];
  const answers = [limited, UNFINISHED, 1, passing, 2, passing, limited, 3];
  const { client, add, sent, requests } = await cluster(context, ({ path }) =>
    path.startsWith("-/") ? undefined : answers.shift(),
  );
  assert.equal(await add(), 1);
  assert.deepEqual(sent("add"), ["1 1 0", "1 1 0", "1 2 1"]);
  assert.equal(await add({ idempotencyKey: "k" }), 2);
  assert.equal(await client.sendQuery(SUM, {}), 3);
  assert.ok(requests.every(({ node }) => node === 0));
});

test("a call whose time would end during the pause fails with the node's problem", async (context) => {
  const long = { "retry-after": "60" };
  const answers = [UNFINISHED, { ...UNFINISHED, ...long }, problem("LIMIT_REACHED", long)];
  const { add } = await cluster(context, script("add", ...answers));
  await assert.rejects(add(), { name: "IndexNotReadyError", applied: "no" });
  await assert.rejects(add(), { reason: "LIMIT_REACHED", applied: "no" });
});

test("a proxy's 413 names its limit, and the unfinished upload cannot end the process", async (context) => {
  const page = "HTTP/1.1 413 Large\r\nContent-Length: 1\r\n\r\nx";
  const server = net.createServer((socket) =>
    socket.once("data", () => socket.pause().end(page, () => socket.destroy())),
  );
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => server.close());
  const client = new Client({ addresses: `127.0.0.1:${server.address().port}`, machine: "m" });
  for (let round = 0; round < 5; round++) {
    await assert.rejects(client.queryBytes(new Uint8Array(16 << 20)), /too large for a proxy/);
  }
});
