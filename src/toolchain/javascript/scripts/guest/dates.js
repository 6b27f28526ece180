// Keeps `Intl.DateTimeFormat` of FormatJS within a machine's size and fuel.
//
// A locale has about 1,800 patterns. FormatJS would parse them all, into 14 MB, and compare them all with the
// options of each formatter. It does so for each calendar separately, at its first use. So the build divides
// the patterns into groups by their fields, as if each group were a calendar, and a formatter gets only the
// groups that come closest to its options.

/** The options for fields, each with its letters in a pattern. The first letter stands for it in a group. */
const FIELDS = {
  era: "G",
  year: "yYu",
  month: "ML",
  day: "d",
  weekday: "Eec",
  hour: "hHkK",
  minute: "m",
  second: "s",
  timeZoneName: "zZOvVxX",
};
/** The groups that a style may need, if the options change its hours or a range is formatted. */
const OF_STYLES = ["yMd", "hm", "hms", "hmsz"];
/** The penalties of ECMA-402 for a pattern that lacks a field, and for one that has a field too many. */
const [MISSING, EXTRA] = [120, 20];

/**
 * The groups that the next formatter asks for.
 * @type {string[]}
 */
let wanted = [];

/** @param {(name: string, letters: string) => boolean} has */
function groupWith(has) {
  return Object.entries(FIELDS)
    .map(([name, letters]) => (has(name, letters) ? letters[0] : ""))
    .join("");
}

/** @param {string} pattern */
export function groupOf(pattern) {
  const unquoted = pattern.replace(/'[^']*'/g, "");
  return groupWith((_, letters) => [...letters].some((letter) => unquoted.includes(letter)));
}

/**
 * Adds the fields that a method shows if the options name none, as in ECMA-402.
 * @param {Record<string, unknown>} options
 * @param {string} method The name of a method of `Date`, or "" for the constructor.
 */
export function withDefaults(options, method) {
  const has = (/** @type {string[]} */ ...names) => names.some((name) => options[name] !== undefined);
  const [isDate, isTime] = [method === "toLocaleDateString", method === "toLocaleTimeString"];
  if ((isDate && has("timeStyle")) || (isTime && has("dateStyle"))) {
    throw new TypeError(`${method} does not take the option ${isDate ? "timeStyle" : "dateStyle"}`);
  }
  const hasDate = !isTime && has("weekday", "year", "month", "day");
  const hasTime = !isDate && has("dayPeriod", "hour", "minute", "second", "fractionalSecondDigits");
  if (hasDate || hasTime || has("dateStyle", "timeStyle")) return options;
  const date = isTime ? {} : { year: "numeric", month: "numeric", day: "numeric" };
  const time = isDate || method === "" ? {} : { hour: "numeric", minute: "numeric", second: "numeric" };
  return { ...options, ...date, ...time };
}

/**
 * Selects the patterns for the formatter that is created next.
 * @param {any} given
 */
export function selectPatterns(given) {
  const options = withDefaults(given ?? {}, "");
  const second = options["second"] ?? options["fractionalSecondDigits"];
  const group = groupWith((name) => (name === "second" ? second : options[name]) !== undefined);
  // FormatJS can also add the zone to a pattern for a date.
  const groups = group.includes("h") ? [group] : [group, group.replace("z", "")];
  wanted = options["dateStyle"] || options["timeStyle"] ? OF_STYLES : groups;
}

/**
 * @param {string} group
 * @param {string[]} available
 */
function closest(group, available) {
  if (available.includes(group)) return [group];
  /** @type {(these: string, others: string) => number} */
  const surplus = (these, others) => [...these].filter((letter) => !others.includes(letter)).length;
  const penalties = available.map((each) => MISSING * surplus(group, each) + EXTRA * surplus(each, group));
  const least = Math.min(...penalties);
  return available.filter((_, at) => penalties[at] === least);
}

/**
 * Makes the patterns of each locale follow `selectPatterns`.
 * @param {Record<string, any>} localeData
 */
export function dividePatterns(localeData) {
  for (const data of new Set(Object.values(localeData))) {
    const groups = data.formats;
    const available = Object.keys(groups).filter((name) => name !== "gregory" && name !== "iso8601");
    const get = () =>
      [...new Set(wanted.flatMap((group) => closest(group, available)))].flatMap((group) => groups[group]);
    data.formats = Object.defineProperties({}, { gregory: { get }, iso8601: { get } });
  }
}
