// Makes sure that `Intl` and the methods that take a locale answer for that locale or fail by name.
//
// The engine has no `Intl`, and its `toLocaleString` ignores its arguments. The build adds the formatters
// of FormatJS that the machine mentions. Those would fall back to another locale or calendar without an error.

import { Collator } from "./collator.js";
import { dividePatterns, selectPatterns, withDefaults } from "./dates.js";
import { Unsupported, define, failing } from "./stage.js";

/**
 * The locales in the bundle, by their tags in lower case: the name of their data, and their usual calendar.
 * @typedef {Record<string, {data: string, calendar: string}>} Locales
 */

const FORMATTERS = ["DateTimeFormat", "NumberFormat", "PluralRules", "RelativeTimeFormat", "ListFormat"];
const MISSING = ["DisplayNames", "DurationFormat", "Segmenter"];
const DATE_METHODS = ["toLocaleString", "toLocaleDateString", "toLocaleTimeString"];
const DEFAULT_LOCALE = "en-US";
const FORMATTERS_MAX = 64;

/** The formatters of the methods `toLocaleString` and the like, by their arguments. */
const formatters = new Map();

/** @param {string} name */
function notBundled(name) {
  return failing(
    `${name} was not bundled, because no source file mentions it: write its name without computing it`,
  );
}

/**
 * Returns the tag under which FormatJS has the data of the first locale, and the calendar of that locale.
 * @param {Locales} bundled
 * @param {any} locales
 */
function resolve(bundled, locales) {
  const isPlain = typeof locales === "string" && Object.hasOwn(bundled, locales.toLowerCase());
  const tag = isPlain
    ? locales
    : (locales !== undefined && Intl.getCanonicalLocales(locales)[0]) || DEFAULT_LOCALE;
  const [name = "", extension = ""] = tag.split(/(?=-[a-z]-)(.*)/);
  const found = bundled[name.toLowerCase()];
  if (!found) {
    throw new Unsupported(
      `the locale ${name} is not in this machine: add it to package.json, as in ` +
        `"statehouse": {"locales": ["${name}"]}`,
    );
  }
  return { tag: found.data + extension, calendar: /-ca-(\w+)/.exec(extension)?.[1] ?? found.calendar };
}

/**
 * Checks the arguments of a formatter, and returns those for FormatJS.
 * @param {Locales} bundled
 * @param {boolean} isDate
 * @param {any[]} values
 */
function checked(bundled, isDate, [locales, options]) {
  const { tag, calendar: usual } = resolve(bundled, locales);
  const calendar = options?.calendar ?? usual;
  if (isDate && calendar !== "gregory" && calendar !== "iso8601") {
    throw new Unsupported(`the calendar ${calendar} is not available: pass the option calendar: "gregory"`);
  }
  if (isDate) selectPatterns(options);
  return [tag, options];
}

/** @param {Locales} bundled */
function guardFormatters(bundled) {
  for (const name of FORMATTERS) {
    const formatter = Reflect.get(Intl, name);
    if (!formatter) {
      define(Intl, { [name]: notBundled(`Intl.${name}`) });
      continue;
    }
    const isDate = name === "DateTimeFormat";
    if (isDate) dividePatterns(formatter.localeData);
    const guarded = new Proxy(formatter, {
      apply: (target, self, values) => Reflect.apply(target, self, checked(bundled, isDate, values)),
      construct: (target, values, derived) =>
        Reflect.construct(target, checked(bundled, isDate, values), derived),
    });
    define(Intl, { [name]: guarded });
  }
}

/**
 * Returns a formatter from the cache, because creating one takes many times as long as using it.
 * @param {"DateTimeFormat" | "NumberFormat" | "Collator"} name
 * @param {any} locales
 * @param {any} options
 */
function formatterFor(name, locales, options) {
  const key = JSON.stringify([name, String(locales), options]);
  if (formatters.size >= FORMATTERS_MAX) formatters.clear();
  if (!formatters.has(key)) formatters.set(key, Reflect.construct(Intl[name], [locales, options]));
  return formatters.get(key);
}

function defineMethods() {
  for (const name of DATE_METHODS) {
    /** @type {(this: Date, locales?: unknown, options?: object) => string} */
    function format(locales, options) {
      if (Number.isNaN(this.getTime())) return "Invalid Date";
      return formatterFor("DateTimeFormat", locales, withDefaults({ ...options }, name)).format(this);
    }
    define(Date.prototype, { [name]: format });
  }
  /** @type {(this: number | bigint, locales?: unknown, options?: object) => string} */
  function formatNumber(locales, options) {
    return formatterFor("NumberFormat", locales, { ...options }).format(this.valueOf());
  }
  for (const type of [Number, BigInt]) define(type.prototype, { toLocaleString: formatNumber });
  for (const type of [Array, Object.getPrototypeOf(Uint8Array)]) {
    define(type.prototype, { toLocaleString: listToLocaleString });
  }
}

/**
 * Passes the locale to each element, which the engine does not.
 * @this {ArrayLike<any>}
 * @param {unknown[]} values
 */
function listToLocaleString(...values) {
  return Array.from(this, (element) => element?.toLocaleString(...values) ?? "").join(",");
}

function guardStrings() {
  const usual = new Collator();
  define(String.prototype, {
    /** @type {(this: string, other: unknown, locales?: unknown, options?: Intl.CollatorOptions) => number} */
    localeCompare(other, locales, options) {
      const isUsual = locales === undefined && options === undefined;
      return (isUsual ? usual : formatterFor("Collator", locales, { ...options })).compare(this, other);
    },
  });
  for (const plain of /** @type {const} */ (["toLowerCase", "toUpperCase"])) {
    const name = plain.replace("to", "toLocale");
    /** @type {(this: string, locales?: unknown) => string} */
    function convert(locales) {
      const tag = String([locales].flat()[0]);
      if (!/^(tr|az|lt|el|hy)\b/i.test(tag)) return String(this)[plain]();
      throw new Unsupported(
        `${name} lacks the rules of ${tag}: replace its special letters, then use ${plain}`,
      );
    }
    define(String.prototype, { [name]: convert });
  }
}

/**
 * Call this after the formatters and their data are loaded.
 * @param {Locales} bundled
 */
export function guardIntl(bundled) {
  if (!globalThis.Intl) define(globalThis, { Intl: {} });
  const hasDates = "DateTimeFormat" in Intl;
  guardFormatters(bundled);
  defineMethods();
  // FormatJS prepares a locale at its first use. Done here, that work is part of the component.
  for (const { data } of hasDates ? Object.values(bundled) : []) {
    for (const name of DATE_METHODS)
      Reflect.get(Date.prototype, name).call(new Date(0), data, { calendar: "gregory" });
  }
  formatters.clear();
  guardStrings();
  define(Intl, {
    Collator: new Proxy(Collator, { apply: (_, __, values) => Reflect.construct(Collator, values) }),
  });
  for (const name of MISSING) {
    define(Intl, { [name]: failing(`Intl.${name} is not available: import its polyfill from FormatJS`) });
  }
}
