// Controls for typed values. JSON stays text, because JavaScript would round numbers and reorder maps. The
// node checks the values.

import { element, field, input } from "./widgets.js";

/**
 * @typedef {object} Field
 * @property {string} name
 * @property {string} type
 * @property {string | undefined} base
 * @property {string[] | undefined} cases
 * @property {boolean} isOptional
 * @property {string | undefined} [json]
 * @property {string} [emptyHint]
 */

/** @typedef {HTMLElement & {read(): string | undefined}} Control */

// The types whose values are strings in JSON and are typed without quotes, with their placeholders.
const TEXT_TYPES = new Map(
  Object.entries({
    string: "",
    char: "",
    u64: "",
    s64: "",
    "list<u8>": "base64",
    bytes: "base64",
    decimal: "such as 12.50",
    timestamp: "YYYY-MM-DDThh:mm:ssZ",
    date: "YYYY-MM-DD",
    uuid: "",
  }),
);
const NON_FINITE = ["NaN", "Infinity", "-Infinity"];

/**
 * A labelled control whose `read` returns JSON, or nothing for an empty option. `base` is the name of the
 * type without `option`, if it is built in, and `cases` are those of an enum. A value that is left as it
 * was reads as exactly the `json` with which the control began.
 * @param {Field} field
 * @returns {Control}
 */
export function valueField({ name, type, base = "", cases, isOptional, json, emptyHint = "none if empty" }) {
  const value = json === undefined ? null : JSON.parse(json);
  // An input would lose line breaks, and show an empty string like none.
  const needsQuotes = typeof value === "string" && (/\p{Cc}/u.test(value) || (isOptional && !value));
  const isText = cases || (TEXT_TYPES.has(base) && !needsQuotes);
  const isNumber = /^[usf](8|16|32|64)$/.test(base);
  const format = isText || isNumber ? TEXT_TYPES.get(base) : "JSON";
  const placeholder = [format, isOptional && emptyHint].filter(Boolean).join(", ");
  const choices = base === "bool" ? ["false", "true"] : cases;
  let control = input({ placeholder });
  if (choices) {
    const options = (isOptional ? ["", ...choices] : choices).map((choice) => new Option(choice, choice));
    control = element("select", {}, ...options);
  } else if (format === "JSON") {
    control = element("textarea", { rows: 2, spellcheck: false, placeholder });
  }
  if (value !== null) control.value = isText && typeof value === "string" ? value : json;
  const initial = control.value;
  function read() {
    const text = control.value;
    if (json !== undefined && text === initial) return json;
    if (isOptional && text === "") return undefined;
    const isString = isText || (isNumber && NON_FINITE.includes(text));
    return isString ? JSON.stringify(text) : checkedJson(name, type, text);
  }
  const note = TEXT_TYPES.has(base) && !isText ? ", as JSON" : "";
  return Object.assign(field(`${name}: ${type}${note}`, control), { read });
}

/**
 * @param {string} name
 * @param {string} type
 * @param {string} text
 */
function checkedJson(name, type, text) {
  try {
    JSON.parse(text);
  } catch (error) {
    const { message } = /** @type {SyntaxError} */ (error);
    throw new Error(`${name}: this is not JSON for a value of the type ${type} (${message}).`);
  }
  return text;
}

/**
 * Joins pairs of a name and JSON to an object. Leaves out those without JSON.
 * @param {Iterable<[string, string | undefined]>} members
 */
export function joinMembers(members) {
  const present = [...members].filter(([, json]) => json !== undefined);
  return `{${present.map(([name, json]) => `${JSON.stringify(name)}:${json}`).join(",")}}`;
}

/**
 * Splits a valid object into a map from its names to the JSON of their values.
 * @param {string} json
 * @returns {Map<string, string>}
 */
export function splitMembers(json) {
  const members = new Map();
  let [depth, start, name, isInString] = [0, json.indexOf("{") + 1, undefined, false];
  for (const { 0: mark, index } of json.matchAll(/\\.|["{}[\],:]/g)) {
    if (mark === '"') isInString = !isInString;
    if (isInString) continue;
    if (depth === 1 && ":,}".includes(mark)) {
      const text = json.slice(start, index).trim();
      if (mark === ":") name = JSON.parse(text);
      else if (text) members.set(name, text);
      start = index + 1;
    }
    depth += Number("{[".includes(mark)) - Number("}]".includes(mark));
  }
  return members;
}
