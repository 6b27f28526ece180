// Describes an exception for the machine's author, with positions in the source files instead of the bundle.

import { Unsupported } from "./stage.js";

/**
 * The origins of the bundle's lines. From line `start` on, they are consecutive lines of a file, the first of
 * which is `line`. The code that the build adds has the file -1.
 * @typedef {{files: string[], runs: [start: number, file: number, line: number][]}} Origins
 */

/** The build replaces this text with the JSON of the `Origins`. */
const ORIGINS = "the origins of the bundle's lines";

/** @returns {Origins} */
export const origins = () => JSON.parse(ORIGINS);

/** A frame of QuickJS, `at name (file:1:2)`. */
const FRAME = /^\s*(?:at (?:(.*) \()?)?.*bundle\.js:(\d+)/;

/**
 * Returns the frames of a stack trace that are in the project or its packages.
 * @param {string} stack
 * @param {Origins} origins
 */
function framesOf(stack, { files, runs }) {
  return stack.split("\n").flatMap((frame) => {
    const parts = FRAME.exec(frame);
    const at = Number(parts?.[2]);
    const [start, file, line] = runs.findLast(([start]) => start <= at) ?? [0, -1, 0];
    if (!parts || file < 0) return [];
    return [{ name: parts[1] || "<anonymous>", position: `${files[file]}:${line + at - start}` }];
  });
}

/** Whether a package is initializing itself, and not being called by the project's own code. */
export function isPackageLoading() {
  const limit = Reflect.get(Error, "stackTraceLimit");
  Reflect.set(Error, "stackTraceLimit", 100);
  // The bundler's function of this name runs the top level of a CommonJS module.
  const [inner = ""] = String(new Error().stack).split("__require");
  Reflect.set(Error, "stackTraceLimit", limit);
  const frames = framesOf(inner, origins());
  return frames.length > 0 && frames.every(({ position }) => position.includes("node_modules/"));
}

/** @param {any} error */
export function described(error) {
  if (!(error instanceof Error) && typeof error?.stack !== "string") return `uncaught: ${shown(error)}`;
  const frames = framesOf(String(error.stack), origins());
  if (error instanceof Unsupported) return `${frames[0] ? `${frames[0].position}: ` : ""}${error.message}`;
  const lines = frames.map(({ name, position }) => `    at ${name} (${position})`);
  return [`${error.name}: ${error.message}`, ...lines].join("\n");
}

/**
 * Describes an exception at the top level of a module, in one line.
 * @param {any} error
 */
export function describedAtImport(error) {
  if (!(error instanceof Error) || error instanceof Unsupported) return described(error);
  const frames = framesOf(String(error.stack), origins());
  // If the library of a typed machine throws, the mistake is in its caller.
  const frame = frames.find(({ position }) => !/(^|^src\/|node_modules\/)statehouse\//.test(position));
  return `${frame ? `${frame.position}: ` : ""}${error.name}: ${error.message}`;
}

/**
 * Converts any value to text, and never throws.
 * @param {unknown} value
 */
export function shown(value) {
  if (typeof value === "bigint") return `${value}n`;
  if (typeof value !== "object" || value === null || value instanceof RegExp) return String(value);
  try {
    return JSON.stringify(value, (_, member) => {
      if (member instanceof Map || member instanceof Set || member instanceof Uint8Array) return [...member];
      return typeof member === "bigint" ? `${member}n` : member;
    });
  } catch {
    return Object.prototype.toString.call(value);
  }
}
