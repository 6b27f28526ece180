// Maps the lines of a bundle to those of its source files.

import { SourceMap } from "node:module";
import { relative, resolve } from "node:path";

/** @import { Origins } from "../guest/crash.js" */

/** The folder of the bundle and of the code that the build adds, in the project. */
export const FOLDER = "build/statehouse";
export const BUNDLE = `${FOLDER}/bundle.js`;

/**
 * Returns the function that finds the source of a position in the bundle. Lines count from 1.
 * @param {string} sourceMap
 */
export function locator(sourceMap) {
  const map = new SourceMap(JSON.parse(sourceMap));
  /** @type {Map<string, string>} */
  const files = new Map();
  /** @type {(line: number, column: number) => {file: string, line: number} | undefined} */
  return (line, column) => {
    const entry = map.findEntry(line - 1, column);
    if (!("originalSource" in entry) || entry.generatedLine !== line - 1) return undefined;
    const source = entry.originalSource;
    // A segment may mark code that has no source.
    if (typeof source !== "string") return undefined;
    const file = files.get(source) ?? relative(".", resolve(FOLDER, source));
    files.set(source, file);
    return { file, line: entry.originalLine + 1 };
  };
}

/**
 * @param {string} code
 * @param {string} sourceMap
 * @returns {Origins}
 */
export function originsOf(code, sourceMap) {
  const locate = locator(sourceMap);
  /** @type {Map<string, number>} */
  const files = new Map();
  /** @type {Origins["runs"]} */
  const runs = [];
  for (const [index, text] of code.split("\n").entries()) {
    const origin = locate(index + 1, text.search(/\S/)) ?? locate(index + 1, text.length);
    if (origin && !origin.file.startsWith(FOLDER) && !files.has(origin.file))
      files.set(origin.file, files.size);
    const file = files.get(origin?.file ?? "") ?? -1;
    const [start, lastFile, line] = runs.at(-1) ?? [0, -1, 0];
    const continues = file === lastFile && (file < 0 || origin?.line === line + index + 1 - start);
    if (!continues) runs.push([index + 1, file, origin?.line ?? 0]);
  }
  return { files: [...files.keys()], runs };
}
