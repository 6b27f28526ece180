// `console`, which writes to the node's log.

import { loggedLines } from "statehouse:engine";
import { write } from "statehouse:machine/log@0.1.0";

import { described, shown } from "../crash.js";
import { stage } from "../stage.js";

/** The host's limit for one call. Further lines are dropped, because printing must not crash a machine. */
const LINES_MAX = 64;
/** Longer lines are split, which keeps them below the host's limit of 4 KiB. */
const LINE = /.{1,1000}/gu;

/** @param {unknown} value */
function text(value) {
  return value instanceof Error ? described(value) : shown(value);
}

/** @param {unknown[]} values */
function format([first, ...rest]) {
  if (typeof first !== "string" || rest.length === 0) return [first, ...rest].map(text).join(" ");
  const filled = first.replace(/%[sdifoOjc%]/g, (mark) => {
    if (mark === "%%") return "%";
    if (rest.length === 0) return mark;
    const value = rest.shift();
    return mark === "%c" ? "" : text(value);
  });
  return [filled, ...rest.map(text)].join(" ");
}

/** @param {"debug" | "info" | "warn"} level */
function printer(level) {
  /** @param {unknown[]} values */
  return (...values) => {
    // The build has no log.
    if (stage.name !== "run" || values.length === 0 || loggedLines() >= LINES_MAX) return;
    for (const [line] of format(values).matchAll(LINE)) {
      if (loggedLines() >= LINES_MAX) return;
      write(level, line);
    }
  };
}

const [debug, info, warn] = [printer("debug"), printer("info"), printer("warn")];
// The clock stands still during a call, and the log has no groups.
const ignored = ["time", "timeLog", "timeEnd", "count", "countReset", "groupEnd", "clear"];

export const console = {
  ...Object.fromEntries(
    ["log", "info", "dir", "table", "group", "groupCollapsed"].map((name) => [name, info]),
  ),
  ...Object.fromEntries(ignored.map((name) => [name, () => {}])),
  debug,
  warn,
  error: warn,
  trace: warn,
  /** @type {(condition: unknown, ...values: unknown[]) => void} */
  assert(condition, ...values) {
    if (!condition) warn("Assertion failed:", ...values);
  },
};
