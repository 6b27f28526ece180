// The interface `log`, with checked arguments.

import * as host from "statehouse:machine/log@0.1.0";

import { cleanup } from "../../stage.js";
import { printed } from "../console.js";
import { oneOf } from "../values.js";

/**
 * @param {"debug" | "info" | "warn" | "error"} level
 * @param {unknown} message
 */
export function write(level, message) {
  host.write(oneOf(level, ["debug", "info", "warn", "error"]), String(message).toWellFormed());
  printed.lines++;
  cleanup.isDue = true;
}
