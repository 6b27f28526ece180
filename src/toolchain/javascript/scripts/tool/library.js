// Finds the guest library of a typed project, and the host's interfaces that it needs.

import * as fs from "node:fs";
import { createRequire } from "node:module";
import { dirname, relative, resolve } from "node:path";

import { FOLDER, locator } from "./origins.js";

const ALWAYS = ["events", "identity", "leases", "store"];
/**
 * In code without white space: a use of `task`, or one of the properties that lead to the interface `messages`.
 * `after`, `at`, `every` and `send` are common names, and are not needed: their calls come from `with`.
 */
const MESSAGES_USE =
  /\btask\d*\b|(?<=[.{,"])(?:with|withVersion|post|postRaw|cancel|sender|timer|outcome)\b|\.(?:index|unique|counted)\(/g;
/** `request` and `response` are common names of fields, which must not count. */
const REQUESTS_USE = /\brequest\d*\(|\b(?:context|ctx)\d*\.response\b/g;
/** A property `access`, which may be a query's option. The library notices a wrong guess. */
const ACCESS_USE = /(?<=[{,])access[:(,}]/g;
/** The optional interfaces, each with the sign of its use. */
const OPTIONAL = {
  access: ACCESS_USE,
  cursors: /(?<=[.{,"])(?:page|paginate)\b/g,
  messages: MESSAGES_USE,
  profile: /(?<=[.{,"])(?:roles|claims)\b/g,
  requests: REQUESTS_USE,
};

/** Returns the entry of the installed package `statehouse`, if there is one. */
function installedLibrary() {
  try {
    return createRequire(resolve("package.json")).resolve("statehouse/guest");
  } catch {
    return undefined;
  }
}

/**
 * Returns the folder of the guest library: the package if the machine imports that, or else the project's copy.
 * @param {{sourceMap: string}} surveyed
 */
export function findLibrary({ sourceMap }) {
  const installed = installedLibrary();
  /** @type {string[]} */
  const sources = JSON.parse(sourceMap).sources;
  if (installed && sources.some((source) => resolve(FOLDER, source) === installed))
    return `${relative(".", dirname(installed))}/`;
  return ["src/statehouse/", "statehouse/"].find((folder) => fs.existsSync(`${folder}guest.js`));
}

/**
 * Whether the pattern occurs in the machine or one of its packages.
 * @param {string} code
 * @param {ReturnType<typeof locator>} locate
 * @param {RegExp} pattern
 * @param {string} library
 */
function uses(code, locate, pattern, library) {
  return code.split("\n").some((text, index) =>
    [...text.matchAll(pattern)].some((use) => {
      const file = locate(index + 1, use.index)?.file ?? "";
      return !file.startsWith(library);
    }),
  );
}

/**
 * Returns the interfaces to pass to the library. A machine without optional ones also runs on earlier clusters.
 * @param {{code: string, sourceMap: string}} surveyed
 * @param {string} library
 * @param {boolean} misjudgesAccess Whether the library has reported that the guess about `access` is wrong.
 */
export function libraryImports({ code, sourceMap }, library, misjudgesAccess) {
  const locate = locator(sourceMap);
  // An earlier copy of the library lacks their files.
  const used = Object.entries(OPTIONAL).filter(
    ([name, pattern]) =>
      fs.existsSync(`${library}${name}.js`) &&
      uses(code, locate, pattern, library) !== (name === "access" && misjudgesAccess),
  );
  return [...ALWAYS, ...used.map(([name]) => name)];
}
