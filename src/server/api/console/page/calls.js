// The tab with the figures of a machine's functions, and its log.

import { call, poll } from "./api.js";
import { printable, utf8 } from "./bytes.js";
import {
  badge,
  button,
  card,
  code,
  count,
  dateTime,
  div,
  field,
  hint,
  input,
  notice,
  table,
} from "./widgets.js";

/**
 * Numbers of 64 bits arrive as strings.
 * @typedef {Record<"function" | "kind" | "calls" | "refusals" | "crashes" | "fuel" | "timeNs" | "p99Ns", string>} Figures
 * @typedef {Record<"timeMs" | "level" | "kind" | "function" | "user" | "index" | "text", string>} LogRecord
 */

// The filter searches the kept records.
const [KEPT_MAX, SHOWN_MAX] = [10_000, 200];
/** @type {Record<string, string>} */
const TONES = { warn: "warning", gap: "warning", error: "bad", crash: "bad" };

/** @param {string} text */
const escaped = (text) => printable(utf8(text));

/** @param {number} ns */
function shortTime(ns) {
  const [unit, size] = ns < 1e6 ? ["µs", 1e3] : ns < 1e9 ? ["ms", 1e6] : ["s", 1e9];
  return `${count(ns / size)} ${unit}`;
}

/** @param {{name: string, signal: AbortSignal}} tab */
export function calls({ name, signal }) {
  return [figures(name, signal), log(name, signal)];
}

/**
 * @param {string} machine
 * @param {AbortSignal} signal
 */
function figures(machine, signal) {
  const [errors, period] = [notice(), hint("")];
  const columns = ["Function", "Kind", "#Calls", "#Refusals", "#Crashes", "#Mean fuel", "#Mean time", "#P99"];
  const list = table(columns, "No calls yet.");
  poll(signal, errors, async () => {
    /** @type {{functions: Figures[], sinceMs: string, missingNodes: string[]}} */
    const { functions, sinceMs, missingNodes } = await call("Calls/GetFigures", { machine });
    const missing = missingNodes.length ? `, without the queries on ${missingNodes.join(", ")}` : "";
    period.textContent = functions.length ? `Since ${dateTime(sinceMs)}${missing}.` : "";
    list.show(
      functions.map(({ function: name, kind, calls, refusals, crashes, fuel, timeNs, p99Ns }) => [
        name ? code(name) : "(unnamed)",
        kind,
        count(calls),
        count(refusals),
        Number(crashes) > 0 ? badge("bad", count(crashes)) : "0",
        count(Math.round(Number(fuel) / Number(calls))),
        shortTime(Number(timeNs) / Number(calls)),
        `< ${shortTime(Number(p99Ns))}`,
      ]),
    );
  });
  return card("Functions", period, errors, list);
}

/** @param {LogRecord} record */
function logRow({ timeMs, level, kind, function: name, user, index, text }) {
  /**
   * A gap between calls has only its text.
   * @param {string} cell
   */
  const ofCall = (cell) => (Number(timeMs) > 0 ? cell : "");
  return [
    ofCall(dateTime(timeMs)),
    badge(TONES[level] ?? "muted", level),
    `${kind} ${name}`,
    div("brief", Object.assign(code(escaped(user)), { title: escaped(user) })),
    ofCall(count(index)),
    div("lines", escaped(text)),
  ];
}

/**
 * @param {string} machine
 * @param {AbortSignal} signal
 */
function log(machine, signal) {
  const [errors, more, search] = [notice(), hint(""), input({ type: "search", oninput: draw })];
  const list = table(["Time", "Level", "Call", "User", "#Index", "Text"], "No lines. Waiting for new ones.");
  list.classList.add("log");
  /** @type {[LogRecord[], LogRecord[] | undefined, string]} */
  let [kept, paused, after] = [[], undefined, ""];
  function draw() {
    /** @type {string[]} */
    const words = search.value.toLowerCase().split(" ");
    const matching = (paused ?? kept).filter(({ level, kind, function: name, user, text }) => {
      const all = `${level} ${kind} ${name} ${user} ${text}`.toLowerCase();
      return words.every((word) => all.includes(word));
    });
    list.show(matching.slice(-SHOWN_MAX).reverse().map(logRow));
    more.hidden = matching.length <= SHOWN_MAX;
    more.textContent = `The latest ${SHOWN_MAX} of ${count(matching.length)} lines. Filter to find others.`;
  }
  const pause = button("Pause", () => {
    paused = paused ? undefined : kept;
    pause.textContent = paused ? "Resume" : "Pause";
    draw();
  });
  poll(signal, errors, async () => {
    const { records, position } = await call("Calls/ReadLog", { machine, after });
    [kept, after] = [kept.concat(records).slice(-KEPT_MAX), position];
    draw();
  });
  return card("Log", div("row", field("Filter", search), pause), errors, list, more);
}
