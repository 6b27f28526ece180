// The engine with the globals of a build. A query is an expression, which may call `play` or `compare`.

import { engine } from "../../../../src/toolchain/javascript/scripts/guest/quickjs/engine.js";
import "../../../../src/toolchain/javascript/scripts/guest/guards.js";
import { exportsOf } from "../../../../src/toolchain/javascript/scripts/guest/exports.js";
import { guardIntl } from "../../../../src/toolchain/javascript/scripts/guest/intl.js";
import { play } from "./cases.js";
import { compare } from "./codecs.js";
import { compareEntries } from "./entries.js";
import { compareTables } from "./tables.js";

Object.assign(globalThis, { compareEntries, compareTables, frozen: { list: [{ number: 1 }] } });

/** @type {(position: unknown, request: Uint8Array) => string} */
function query(_, request) {
  try {
    return String(
      new Function("play", "compare", `return ${new TextDecoder().decode(request)}`)(play, compare),
    );
  } catch (error) {
    return String(error);
  }
}

guardIntl({});
export const { behavior, snapshot } = exportsOf({ behavior: { apply() {}, query } }, engine, false);
