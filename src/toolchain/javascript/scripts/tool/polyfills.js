// Selects the polyfills and the locales that a machine needs, from the names in its code.

import * as fs from "node:fs";
import { join } from "node:path";
import { runInNewContext } from "node:vm";

import { groupOf } from "../guest/dates.js";
import { GLOBAL } from "./bundle.js";
import { Failure } from "./failure.js";
import { FOLDER } from "./origins.js";
import { provide } from "./packages.js";

/** @import { Locales } from "../guest/intl.js" */
/** @import { Project } from "./main.js" */

/** The globals that QuickJS gets from core-js, with their modules. */
export const WEB_GLOBALS = new Map([
  ["URL", "url/index.js"],
  ["URLSearchParams", "url-search-params/index.js"],
  ["structuredClone", "structured-clone.js"],
]);

/** The formatters of FormatJS, in the order of loading, each with the code that needs it. */
const FORMATTERS = new Map([
  ["pluralrules", /\b(PluralRules|(Number|DateTime|RelativeTime)Format)\b|\.toLocale(Date|Time)?String\(/],
  ["numberformat", /\b(Number|DateTime|RelativeTime)Format\b|\.toLocale(Date|Time)?String\(/],
  ["datetimeformat", /\bDateTimeFormat\b|\.toLocale(Date|Time)?String\(/],
  ["relativetimeformat", /\bRelativeTimeFormat\b/],
  ["listformat", /\bListFormat\b/],
]);
const LOCALE_FUNCTIONS = /\bIntl\.(Locale|getCanonicalLocales)\b/;

/** Each locale adds about 1 MB to the component. */
const LOCALES_MAX = 32;
/** A string that is passed as a locale. */
const ARGUMENT = /(?:(?:toLocale\w*String|Intl\.\w+|[lL]ocale)\(\[?|\blocale:)"([a-z]{2,3}(?:-\w+)*)"/g;
/** A string that can hardly be anything but a locale, such as "de-AT". */
const REGIONAL = /["'`]([a-z]{2,3}(?:-[A-Z][a-z]{3})?-(?:[A-Z]{2}|419))(?:-u-[\w-]+)?["'`]/g;

/**
 * Returns the name of a locale's data in `folder`: the most specific one that exists.
 * @param {string} folder
 * @param {string} tag
 */
function dataOf(folder, tag) {
  let locale;
  try {
    locale = new Intl.Locale(tag);
  } catch {
    return undefined;
  }
  const { language, region } = locale;
  const { script } = locale.maximize();
  const isUsualScript = script === new Intl.Locale(language).maximize().script;
  const names = [`${language}-${script}-${region}`, `${language}-${script}`];
  if (isUsualScript) names.splice(1, 1, `${language}-${region}`, language);
  return names.find((name) => fs.existsSync(join(folder, `${name}.js`)));
}

/**
 * Returns the locales that the project lists, and those in its code.
 * @param {Project} project
 * @param {{code: string, ownFiles: string[]}} survey
 * @param {string} folder The data of all locales.
 */
function localesOf({ manifest }, { code, ownFiles }, folder) {
  /** @type {string[] | undefined} */
  const listed = manifest?.statehouse?.locales;
  if (listed !== undefined && !Array.isArray(listed)) {
    throw new Failure('statehouse.locales in package.json must be a list, such as ["de-DE", "ja"]');
  }
  const unknown = listed?.find((tag) => typeof tag !== "string" || !dataOf(folder, tag));
  if (unknown !== undefined) {
    throw new Failure(
      `package.json lists the unknown locale ${JSON.stringify(unknown)}: write it like "de-DE"`,
    );
  }
  /** @type {(text: string, pattern: RegExp) => string[]} */
  const found = (text, pattern) => Array.from(text.matchAll(pattern), (match) => match[1] ?? "");
  const likely = listed ?? ownFiles.flatMap((file) => found(fs.readFileSync(file, "utf8"), REGIONAL));
  /** @type {Locales} */
  const locales = {};
  for (const tag of new Set(["en-US", ...found(code, ARGUMENT), ...likely])) {
    const data = dataOf(folder, tag);
    if (!data) continue;
    const { language, region } = new Intl.Locale(data).maximize();
    const same = [new Intl.Locale(tag).baseName, data, `${language}-${region}`];
    for (const name of same.filter((each) => dataOf(folder, each) === data)) {
      locales[name.toLowerCase()] = {
        data,
        calendar: new Intl.DateTimeFormat(name).resolvedOptions().calendar,
      };
    }
  }
  const count = new Set(Object.values(locales).map(({ data }) => data)).size;
  if (count <= LOCALES_MAX) return locales;
  throw new Failure(
    `the machine names ${count} locales, and the limit is ${LOCALES_MAX}: list those that it needs in ` +
      'package.json, as in "statehouse": {"locales": ["de-DE"]}',
  );
}

/**
 * Returns a locale's data for dates with its patterns in groups, as `guest/dates.js` needs it.
 * @param {any} data
 */
function regrouped(data) {
  /** @type {Record<string, Record<string, string>>} */
  const formats = { gregory: {} };
  for (const [skeleton, pattern] of Object.entries(data.formats.gregory)) {
    const group = groupOf(pattern);
    formats[group] = Object.assign(formats[group] ?? {}, { [skeleton]: pattern });
  }
  // The templates would take 3 MB. Without them, a range of times shows its date twice.
  const json = JSON.stringify({
    ...data,
    formats,
    calendarData: undefined,
    intervalFormatTemplates: undefined,
  });
  // Unicode has a narrow space before AM and PM. Node.js and browsers replace it, because programs parse dates.
  return JSON.parse(json.replaceAll("\u202f", " "));
}

/**
 * Writes a copy of a locale's data as JSON, which takes less memory than code. Returns its path.
 * @param {"DateTimeFormat" | "NumberFormat"} formatter
 * @param {string} file
 */
function compacted(formatter, file) {
  /** @type {any[]} */
  const entries = [];
  const recorder = { [formatter]: { __addLocaleData: entries.push.bind(entries) } };
  runInNewContext(fs.readFileSync(file, "utf8"), { Intl: recorder });
  const [{ locale, data }] = entries;
  const json = JSON.stringify({ locale, data: formatter === "DateTimeFormat" ? regrouped(data) : data });
  const copy = join(FOLDER, `${formatter}-${locale}.js`);
  fs.writeFileSync(copy, `Intl.${formatter}.__addLocaleData(JSON.parse(${JSON.stringify(json)}));\n`);
  return copy;
}

/**
 * Returns the files of `Intl` to import, and the locales in them.
 * @param {Project} project
 * @param {{code: string, ownFiles: string[]}} survey
 */
async function intlOf(project, survey) {
  const formatters = [...FORMATTERS].filter(([, use]) => use.test(survey.code)).map(([name]) => name);
  if (formatters.length === 0 && !LOCALE_FUNCTIONS.test(survey.code)) return { files: [], locales: {} };
  const parts = ["getcanonicallocales", "locale", ...formatters];
  const modules = await provide(
    [...new Set([...parts, "numberformat"])].map((name) => `@formatjs/intl-${name}`),
  );
  /** @type {(part: string, file: string) => string} */
  const path = (part, file) => join(modules, `@formatjs/intl-${part}`, file);
  const locales = localesOf(project, survey, path("numberformat", "locale-data"));
  const files = parts.map((part) => path(part, "polyfill-force.js"));
  for (const part of formatters) {
    for (const data of new Set(Object.values(locales).map((locale) => locale.data))) {
      // Plural rules exist only for languages.
      const folder = path(part, "locale-data");
      const name = dataOf(folder, data) ?? dataOf(folder, new Intl.Locale(data).language);
      const file = join(folder, `${name}.js`);
      if (part === "datetimeformat") files.push(compacted("DateTimeFormat", file));
      else if (part === "numberformat") files.push(compacted("NumberFormat", file));
      else if (name) files.push(file);
    }
  }
  if (formatters.includes("datetimeformat")) files.push(path("datetimeformat", "add-all-tz.js"));
  return { files: [...new Set(files)], locales };
}

/**
 * Returns the files to import before the machine, and the locales in them.
 * @param {Project} project
 * @param {{code: string, ownFiles: string[]}} survey
 */
export async function polyfillsOf(project, survey) {
  const isUsed = (/** @type {string} */ name) => new RegExp(`(${GLOBAL}|\\.)${name}\\b`).test(survey.code);
  const used = [...WEB_GLOBALS].filter(([name]) => isUsed(name));
  const modules = used.length > 0 ? await provide(["core-js"]) : "";
  const { files, locales } = await intlOf(project, survey);
  return { files: [...used.map(([, file]) => join(modules, "core-js/stable", file)), ...files], locales };
}
