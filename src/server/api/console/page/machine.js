// The view of one machine, with a function for each tab.

import { call, nodeNames, poll, watch } from "./api.js";
import {
  deleteRequest, deletedCount, fromBase64, fromHex, keyValue, preview, printable, putRequest, rangeRequest,
  rangeResponse, toBase64, toHex, utf8,
} from "./bytes.js";
import { calls } from "./calls.js";
import { machineState } from "./cluster.js";
import { functionForms } from "./functions.js";
import { plot } from "./plot.js";
import { tables } from "./tables.js";
import {
  attempt, badge, block, button, card, code, count, dateTime, div, duration, element, facts, field, form,
  heading, hint, input, machinePath, message, notice, pagedTable, showConfirmation, showDialog, size, submit,
  table, update, world,
} from "./widgets.js";

const PAGE_ROWS = 50;
// The outbox shows two tables at once.
const OUTBOX_PAGE_ROWS = 20;
const EVENTS_MAX = 200;
// The list has this much of an event's key and of its value.
const EVENT_BYTES_MAX = 4096;
// How many past revisions the list of events begins with.
const RECENT_REVISIONS = 100;
const REDRAW_DELAY_MS = 200;
// gRPC codes.
const [PERMISSION_DENIED, RESOURCE_EXHAUSTED] = [7, 8];

export async function machineView(signal, name, tab, item) {
  const machine = await call("Machines/Get", { name });
  const { label } = await call("Modules/Get", { digest: machine.module });
  const isKv = label === "builtin:kv";
  const tabs = [
    ["", "Overview", overview],
    isKv ? ["keys", "Keys", keys] : ["tables", "Tables", tables],
    ...(isKv ? [] : [["calls", "Calls and log", calls]]),
    ["events", "Events", events],
    ["leases", "Leases and sessions", leases],
    ...(machine.outbox ? [["outbox", "Outbox", outbox]] : []),
    ["try", "Try a command", isKv ? tryKv : tryCommand],
  ];
  const [current, , content] = tabs.find(([path]) => path === tab) ?? tabs[0];
  const links = tabs.map(([path, title]) =>
    element("a", { href: machinePath(name, path), ariaCurrent: path === current ? "page" : null }, title));
  return [
    div("", heading(name), hint(`${label} · ${world(machine.world)} · ${machine.module.slice(0, 12)}`)),
    element("nav", { ariaLabel: "Machine" }, ...links),
    ...(await content({ name, item, isKv, signal })),
  ];
}

// Returns the guest's answer, or throws the reason why there is none.
function answerOf({ ok, refused, failed, reason }) {
  if (refused) throw new Error(`Refused with code ${refused.code}: ${refused.message}`);
  if (!failed) return fromBase64(ok);
  const what = String(failed).replace("HOST_CODE_", "").replaceAll("_", " ").toLowerCase();
  throw new Error(`The command failed (${what}) and changed nothing.\n${reason}`);
}

const apply = (machine, bytes) => call("Commands/Apply", { machine, command: toBase64(bytes) });
const query = (machine, bytes) => call("Commands/Query", { machine, request: toBase64(bytes) });

// Formats the id of a lease as the command line does, which cannot take 16 decimal digits.
function leaseId(id) {
  const text = String(BigInt.asIntN(64, BigInt(id)));
  return /^(\d{16}|-\d{15,16})$/.test(text) ? `0x${BigInt(id).toString(16)}` : text;
}

// Describes the last crash of an input that no client sent. Returns one message, or none.
function crashMessages({ crashes }) {
  if (!crashes) return [];
  const { kind, timeMs, index, module } = crashes;
  return [message("warning", `Crashes of inputs that no client sent: ${count(crashes.count)}. Last crash: `
    + `${kind} at ${dateTime(timeMs)}, in module ${module.slice(0, 12)}. `
    + `The node's log has its trace at index ${index}.`)];
}

// Describes a guard that has fired, and a rollback of the state that is under way.
function rollbackMessages({ name, versions }) {
  if (versions?.rollingBack) return [message("warning", "The state is being rolled back, so requests are refused.")];
  if (!versions?.alarm) return [];
  const { failed, module, crashes, timeMs } = versions.alarm;
  return [message(failed ? "bad" : "warning", `The guard ${failed ? "failed to roll back" : "rolled back"} `
    + `module ${module.slice(0, 12)} at ${dateTime(timeMs)}. Crashes: ${count(crashes)}. `
    + `"statehouse machine confirm ${name}" clears this alarm.`)];
}

function overview({ name, signal }) {
  const crashes = notice();
  const [summary, errors, replicaErrors, problems] = [div("card"), notice(), notice(), notice()];
  const rows = table(["Node", "Role", "#Term", "#Last entry", "#Committed", "#Applied"]);
  const load = plot("Load", "Log entries committed a second");
  const lag = plot("Lag", "Committed entries that a replica has yet to apply");
  const plots = element("div", { className: "columns", hidden: true }, load, lag);
  poll(signal, errors, async () => {
    const machine = await call("Machines/Get", { name });
    const { revision, stateBytes } = machine.replica ?? {};
    const { previousModule, keptState, guard } = machine.versions ?? {};
    update(summary, [facts({
      State: machineState(machine), Revision: count(revision),
      Replicas: `${machine.replicas.length} of ${machine.replicasWanted}`,
      ...(stateBytes && { Size: size(stateBytes) }),
      "Memory limit": size(machine.memoryBytesMax), Created: dateTime(machine.createdAtMs),
      ...(previousModule && { "Previous module": previousModule.slice(0, 12) }),
      ...(keptState && { "Former state kept until": dateTime(keptState.untilMs) }),
      ...(guard && { "Guarded until": dateTime(guard.untilMs) }),
    })]);
    update(crashes, [...rollbackMessages(machine), ...crashMessages(machine)]);
  });
  poll(signal, replicaErrors, async () => {
    const [{ replicas }, nameOf] = await Promise.all([call("Machines/Replicas", { name }), nodeNames()]);
    replicas.sort((a, b) => nameOf(a.node).localeCompare(nameOf(b.node)));
    rows.show(replicas.map(({ node, log }) => [
      nameOf(node), log && !log.halted ? log.role : badge("bad", log ? "halted" : "unknown"),
      ...[log?.term, log?.last, log?.committed, log?.applied].map(count),
    ]));
    update(problems, replicas.filter(({ log }) => !log || log.halted).map(({ node, log, failure }) =>
      message("bad", `${nameOf(node)}: ${failure ?? log.halted}`)));
    const committed = Math.max(...replicas.map(({ log }) => log?.committed ?? 0));
    plots.hidden = false;
    load.addCounters({ entries: committed || undefined });
    lag.add(replicas.map(({ node, log }) => [nameOf(node), log && Math.max(0, committed - log.applied)]));
  });
  return [errors, problems, crashes, summary, plots, card("Replicas", replicaErrors, rows)];
}

// Reads a page of keys, with fewer of them if their values do not fit into one answer.
async function readKeys(name, prefix, after) {
  for (let limit = PAGE_ROWS; ; limit >>= 1) {
    const response = await query(name, rangeRequest(prefix, after, limit));
    const isTooLarge = response.refused?.code === RESOURCE_EXHAUSTED;
    if (!isTooLarge || limit === 1) return rangeResponse(answerOf(response));
  }
}

function keys({ name }) {
  const search = input({ type: "search" });
  let prefix = "";
  const open = (pair) => showDialog(printable(pair.key), facts({
    Size: size(pair.value.length), Version: count(pair.version), "Created at revision": count(pair.created),
    "Changed at revision": count(pair.modified),
  }), block(printable(pair.value)));
  const list = pagedTable(["Key", "Value", "#Size", "#Revision", "#Lease"], "No keys.", async (after) => {
    const { pairs, more } = await readKeys(name, prefix, after);
    const rows = pairs.map((pair) => [
      button(preview(pair.key), () => open(pair), "link"), code(preview(pair.value)), size(pair.value.length),
      count(pair.modified), pair.lease && leaseId(pair.lease),
    ]);
    return { rows, next: more && pairs.at(-1).key };
  });
  list.restart();
  const filter = form([div("row", field("Prefix", search), submit("Show keys"))], () => {
    prefix = search.value;
    list.restart();
  });
  return [div("card", filter, list)];
}

// Passes recent and new events to `receive`, a revision at a time. Resumes after a lost connection.
function follow(name, prefix, signal, errors, receive) {
  let fromRevision;
  poll(signal, errors, async function connect() {
    if (fromRevision === undefined) {
      // Without a replica on this node the revision is unknown, and the watch begins at the present.
      const { replica } = await call("Machines/Get", { name });
      fromRevision = replica ? Math.max(1, replica.revision - RECENT_REVISIONS + 1) : 0;
    }
    let pending = [];
    const request = { machine: name, prefix: toBase64(utf8(prefix)), fromRevision };
    for await (const { created, events: batch, canceled, error } of watch(request, signal)) {
      const failure = error ?? canceled?.failure;
      if (failure?.reason === "COMPACTED") {
        fromRevision = Number(failure.metadata["first-revision"]);
        return connect();
      }
      if (failure) {
        throw Object.assign(new Error(failure.message), { denied: failure.code === PERMISSION_DENIED });
      }
      errors.clear();
      if (created) fromRevision = Number(created.revision);
      if (!batch) continue;
      pending = pending.concat(batch.events).slice(-EVENTS_MAX);
      if (batch.more) continue;
      receive(batch, pending.splice(0));
      fromRevision = Number(batch.revision) + 1;
    }
  });
}

function events({ name, isKv, signal }) {
  const [search, errors] = [input({ type: "search" }), notice()];
  const list = table(["Revision", "Time", "Kind", "Key", "Value"], "No recent events. Waiting for new ones.");
  let [latest, isPaused, timer, watching] = [[], false, undefined, undefined];
  function draw() {
    timer = undefined;
    if (isPaused) return;
    list.show(latest.toReversed().map(({ revision, timeMs, isPut, key, value }) => [
      count(revision), dateTime(timeMs), isPut ? badge("good", "put") : badge("warning", "delete"),
      div("lines", key), div("lines", value),
    ]));
  }
  function receive({ revision, timeMs }, received) {
    for (const event of received) {
      const [key, bytes] = [printable(fromBase64(event.key), EVENT_BYTES_MAX), fromBase64(event.value)];
      const value = printable(isKv ? keyValue(bytes).value : bytes, EVENT_BYTES_MAX);
      latest.push({ revision, timeMs, isPut: event.kind === "EVENT_KIND_PUT", key, value });
    }
    latest = latest.slice(-EVENTS_MAX);
    timer ??= setTimeout(draw, REDRAW_DELAY_MS);
  }
  function setPaused(paused) {
    isPaused = paused;
    pause.textContent = paused ? "Resume" : "Pause";
    draw();
  }
  function start() {
    watching?.abort();
    [watching, latest] = [new AbortController(), []];
    setPaused(false);
    follow(name, search.value, AbortSignal.any([signal, watching.signal]), errors, receive);
  }
  const pause = button("Pause", () => setPaused(!isPaused));
  start();
  const filter = form([div("row", field("Prefix", search), submit("Watch"), pause)], start);
  return [div("card", filter, errors, list)];
}

function leases({ name, signal }) {
  async function open(id) {
    const content = await call("Leases/Get", { machine: name, id }).then((lease) => {
      const lines = lease.keys.map((key) => preview(fromBase64(key))).concat(lease.moreKeys ? "…" : []);
      return lines.length ? block(lines.join("\n")) : hint("No keys are attached.");
    }, (error) => message("bad", error.message));
    if (!signal.aborted) showDialog(`Keys of lease ${leaseId(id)}`, content);
  }
  const kind = (lease) => (lease.isSession ? "session" : lease.ofMachine ? "the machine's own" : "lease");
  const list = pagedTable(["Id", "Kind", "#Time to live", "#Remaining"], "None are open.", async (after) => {
    const page = await call("Leases/List", { machine: name, after, limit: PAGE_ROWS });
    const rows = page.leases.map((lease) => [
      button(leaseId(lease.id), () => open(lease.id), "link"), kind(lease), duration(lease.ttlMs),
      duration(lease.remainingMs),
    ]);
    return { rows, next: page.more && page.leases.at(-1).id };
  });
  const errors = notice();
  poll(signal, errors, list.refresh);
  return [errors, div("card", list)];
}

// Shows text from a guest or a destination on one line, without characters that hide or reorder text.
const reasonText = (reason) => printable(utf8(reason)).replaceAll("\n", "\\n");

function outbox({ name, signal }) {
  const [summary, errors, problems] = [div(""), notice(), notice()];
  const toggle = Object.assign(submit("Pause", ""), { hidden: true });
  const pausing = form([div("row", toggle)], async (_, action) => {
    await call(`Outboxes/${action}`, { machine: name });
    await refresh();
  });
  let latest = 0;
  async function refresh() {
    const request = ++latest;
    const machine = await call("Machines/Get", { name });
    if (request !== latest) return;
    if (!machine.outbox) throw new Error("No replica of the machine reports an outbox.");
    update(summary, [outboxFacts(machine.outbox)]);
    update(problems, [...outboxMessages(machine.outbox), ...crashMessages(machine)]);
    toggle.textContent = toggle.value = machine.outbox.paused ? "Resume" : "Pause";
    toggle.hidden = false;
  }
  poll(signal, errors, refresh);
  const lists = [true, false].map((failed) => outboxEntries(name, failed, signal));
  return [errors, problems, card("Outbox", summary, pausing), ...lists];
}

function outboxFacts({ paused, timers, messages, webhooks, retrying, failed, bytes, bytesMax }) {
  return facts({
    State: paused ? badge("warning", "paused") : badge("good", "running"),
    "Timers and replies": count(timers), Messages: count(messages), Webhooks: count(webhooks),
    Retrying: count(retrying), Failed: count(failed), Size: `${size(bytes)} of ${size(bytesMax)}`,
  });
}

function outboxMessages({ paused, obstacles, blocked }) {
  const lines = obstacles.map(({ kind, target, reason }) =>
    `${target ? `The ${kind}s to ${target}` : "Timers and replies"} are blocked: ${reasonText(reason)}`);
  if (blocked > lines.length) lines.push(`Other blocked lanes: ${count(blocked - lines.length)}.`);
  if (paused) lines.unshift("The outbox is paused: no timer fires and nothing is delivered.");
  return lines.length ? [message("warning", lines.join("\n"))] : [];
}

function entryDetails({ target, createdAtMs, intervalMs, payload, payloadBytes }) {
  const bytes = fromBase64(payload);
  // The node sends only the beginning of a long payload, which may end within a character.
  const text = printable(bytes, payloadBytes > bytes.length ? bytes.length - 1 : Infinity);
  return [facts({
    ...(target && { Target: target }), Created: dateTime(createdAtMs),
    ...(intervalMs > 0 && { Interval: duration(intervalMs) }), "Payload size": size(payloadBytes),
  }), block(text)];
}

// The card with the failed entries, or with the waiting ones. Ids stay strings, because they have 64 bits.
function outboxEntries(machine, failed, signal) {
  const [errors, result] = [notice(), notice()];
  async function change(method, { id, kind }, done) {
    const { ids } = await call(`Outboxes/${method}`, { machine, ids: [id] });
    if (ids.length) result.show("good", `${done} ${kind} ${id}.`);
    else result.show("warning", `Nothing was done: ${kind} ${id} has ended or changed in the meantime.`);
    // If this fails, the next poll shows the reason.
    list.refresh().catch(() => {});
  }
  const retry = (entry) => attempt(result, () => change("Retry", entry, "Retrying"));
  function drop(entry) {
    const isSent = !failed && ["message", "webhook"].includes(entry.kind);
    const effect = " It may already have arrived. If the machine waits for a reply, its status is “unknown”.";
    const warning = hint(`This cannot be undone.${isSent ? effect : ""}`);
    showConfirmation(`Drop ${entry.kind} ${entry.id}?`, "Drop", [warning, ...entryDetails(entry)],
      () => change("Drop", entry, "Dropped"));
  }
  const open = (entry) => showDialog(`Details of ${entry.kind} ${entry.id}`, ...entryDetails(entry));
  function row(entry) {
    const { id, kind, target, timeMs, attempts, reason, obstacle, payload } = entry;
    // A refresh keeps a button that looks the same, so its label must name the entry. The second click of a
    // double click could meet the next entry.
    const control = (verb, action, className, text = verb) => Object.assign(
      button(text, (event) => event.detail > 1 || action(entry), className),
      { ariaLabel: `${verb} ${kind} ${id}` },
    );
    return [
      control("Show", open, "link", id), kind, target || undefined, dateTime(timeMs), count(attempts),
      div("wrapped", reasonText(obstacle || reason)), div("brief", code(preview(fromBase64(payload)))),
      div("row", attempts > 0 ? control("Retry", retry) : "", control("Drop", drop, "bad")),
    ];
  }
  const time = failed ? "Failed at" : "Due";
  const columns = ["Id", "Kind", "Target", time, "#Attempts", "Reason", "Payload", "#Actions"];
  const list = pagedTable(columns, "None.", async (after) => {
    const request = { machine, failed, after, limit: OUTBOX_PAGE_ROWS };
    const { entries, more } = await call("Outboxes/List", request);
    return { rows: entries.map(row), next: more && entries.at(-1).id };
  });
  poll(signal, errors, list.refresh);
  return card(failed ? "Failed entries" : "Waiting entries", errors, result, list);
}

const textArea = () => element("textarea", { rows: 4, spellcheck: false });

// A choice of how bytes are typed and shown.
function formatChoice() {
  const select = element("select", {}, new Option("Text"), new Option("Hexadecimal"));
  return Object.assign(field("Format", select), {
    read: (control) => (select.value === "Text" ? utf8 : fromHex)(control.value),
    write: (bytes) => (select.value === "Text" ? printable : toHex)(bytes),
  });
}

async function tryCommand({ name }) {
  const content = (await functionForms(name)) ?? bytesForm(name);
  return [div("card", hint("Apply changes the machine's real state. Query only reads it."), content)];
}

function bytesForm(name) {
  const [text, format] = [textArea(), formatChoice()];
  const controls = [field("Input", text), div("row", format, submit("Query", ""), submit("Apply"))];
  return form(controls, async (result, action) => {
    const response = await (action === "Apply" ? apply : query)(name, format.read(text));
    const answer = answerOf(response);
    result.show("good", `${action === "Apply" ? "Applied" : "Read"} at revision ${response.revision}.`);
    result.append(answer.length ? block(format.write(answer)) : hint("The answer is empty."));
  });
}

function tryKv({ name }) {
  const [key, value, format] = [input({ required: true }), textArea(), formatChoice()];
  // Enter would overwrite the key before a value has been typed.
  key.onkeydown = (event) => {
    if (event.key !== "Enter") return;
    event.preventDefault();
    value.focus();
  };
  const buttons = div("row", format, submit("Put"), submit("Delete", "bad"));
  const sending = form([field("Key", key), field("Value", value), buttons], async (result, action) => {
    const [isPut, bytes] = [action === "Put", format.read(key)];
    const response = await apply(name, isPut ? putRequest(bytes, format.read(value)) : deleteRequest(bytes));
    const answer = answerOf(response);
    if (!isPut && !deletedCount(answer)) return result.show("warning", `There is no key ${preview(bytes)}.`);
    result.show("good", `${isPut ? "Written" : "Deleted"} at revision ${response.revision}.`);
  });
  return [div("card", hint("These commands change the machine's real state."), sending)];
}
