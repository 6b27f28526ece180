// Finds the host's interfaces that a typed project's copy of the guest library needs.

import * as fs from "node:fs";

import { locator } from "./origins.js";

const LIBRARY_FOLDER = fs.existsSync("src/statehouse/guest.js") ? "src/statehouse/" : "statehouse/";
/** The guest library in a typed project. */
export const LIBRARY = `${LIBRARY_FOLDER}guest.js`;
const ALWAYS = ["events", "identity", "leases", "store"];
/**
 * In code without white space: a use of `task`, or one of the properties that lead to the interface `messages`.
 * `after`, `at`, `every` and `send` are common names, and are not needed: their calls come from `with`.
 */
const MESSAGES_USE =
  /\btask\d*\b|(?<=[.{,"])(?:with|withVersion|post|postRaw|cancel|sender|timer|outcome)\b|\.(?:index|unique|counted)\(/g;

/**
 * Whether the machine or one of its packages may use timers, messages, webhooks, or versions or indexes of tables.
 * @param {{code: string, sourceMap: string}} surveyed
 */
function usesMessages({ code, sourceMap }) {
  const locate = locator(sourceMap);
  return code.split("\n").some((text, index) =>
    [...text.matchAll(MESSAGES_USE)].some((use) => {
      const file = locate(index + 1, use.index)?.file ?? "";
      return !file.startsWith(LIBRARY_FOLDER);
    }),
  );
}

/**
 * Returns the interfaces to pass to the library. A machine without `messages` also runs on earlier clusters.
 * @param {{code: string, sourceMap: string}} surveyed
 */
export function libraryImports(surveyed) {
  // An earlier copy of the library lacks this file.
  const hasMessages = fs.existsSync(`${LIBRARY_FOLDER}messages.js`) && usesMessages(surveyed);
  return hasMessages ? [...ALWAYS, "messages"] : ALWAYS;
}
