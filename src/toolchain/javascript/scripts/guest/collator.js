// `Intl.Collator` for Latin text in the default order of Unicode, which many languages use. Other texts and
// languages fail by name. FormatJS has no collator.

import { Unsupported } from "./stage.js";

/** The languages without rules of their own. */
const LANGUAGES = ["en", "de", "fr", "it", "pt", "nl", "id", "ms", "sw", "ga"];
/** The characters that differ at the first level, in ascending order. */
const BASES = "\t\n\v\f\r _-,;:!?.'\"()[]{}@*/\\&#%`^+<=>|~$0123456789abcdefghijklmnopqrstuvwxyz";
/** The accents, which differ at the second level, in ascending order. The last marks ß. */
const ACCENTS =
  "\u0301\u0300\u0306\u0302\u030c\u030a\u0308\u030b\u0303\u0307\u0338\u0327\u0328\u0304\u0335\uffff";
/** Letters that sort like accented ones, although Unicode does not decompose them. */
const EXPANSIONS = {
  ø: "o\u0338",
  Ø: "O\u0338",
  ł: "l\u0335",
  Ł: "L\u0335",
  đ: "d\u0335",
  Đ: "D\u0335",
  ß: "s\uffffs",
};
const SENSITIVITIES = { base: [0], accent: [0, 1], case: [0, 3], variant: [0, 1, 2] };

const REMEDY = "compare with < and >, which order by code units";

/** Sorting compares each text many times, so this many sort keys are kept. */
const KEYS_MAX = 4096;

/**
 * The weights of each known character, as characters: at the first level, the second, the third, and for case
 * alone. An accent has no weight at the first and the last.
 * @type {Map<string, string[]>}
 */
const WEIGHTS = new Map();
const weight = (/** @type {number} */ rank) => String.fromCharCode(rank + 1);
for (const [rank, base] of [...BASES].entries()) {
  WEIGHTS.set(base.toUpperCase(), [rank, 0, 1, 1].map(weight));
  WEIGHTS.set(base, [rank, 0, 0, 0].map(weight));
}
for (const [rank, accent] of [...ACCENTS].entries())
  WEIGHTS.set(accent, ["", weight(rank + 1), weight(0), ""]);

/** @param {string} unit */
function weightsOf(unit) {
  const weights = WEIGHTS.get(unit);
  if (weights) return weights;
  throw new Unsupported(`localeCompare and Intl.Collator know only Latin letters, not "${unit}": ${REMEDY}`);
}

/** @param {string} number */
function weightsOfNumber(number) {
  const digits = number.replace(/^0+/, "");
  return [weight(BASES.indexOf("0")) + weight(digits.length) + digits, ...[0, 0, 0].map(weight)];
}

/**
 * Returns a string whose order by code units is the order of the text.
 * @param {string} text
 * @param {number[]} levels
 * @param {boolean} isNumeric
 */
function sortKey(text, levels, isNumeric) {
  const plain = text.normalize("NFD").replace(/[øØłŁđĐß]/g, (letter) => Reflect.get(EXPANSIONS, letter));
  const units = isNumeric
    ? (plain.match(/\d+|./gsu) ?? []).map((unit) => (/\d/.test(unit) ? weightsOfNumber : weightsOf)(unit))
    : Array.from(plain, weightsOf);
  return levels.map((level) => units.map((weights) => weights[level]).join("")).join("\0");
}

export class Collator {
  /** @type {Intl.ResolvedCollatorOptions} */
  #options;

  /**
   * @param {unknown} [locales]
   * @param {Intl.CollatorOptions} [options]
   */
  constructor(locales, options = {}) {
    const locale = String([locales].flat()[0] ?? "en-US");
    if (Collator.supportedLocalesOf(locale).length === 0) {
      const known = LANGUAGES.join(", ");
      throw new Unsupported(`localeCompare and Intl.Collator know only ${known}, not ${locale}: ${REMEDY}`);
    }
    const { sensitivity = "variant", numeric = false } = options;
    const fixed = { usage: "sort", ignorePunctuation: false, collation: "default", caseFirst: "false" };
    for (const [name, value] of Object.entries(fixed)) {
      const given = Reflect.get(options, name) ?? value;
      if (String(given) === String(value)) continue;
      throw new Unsupported(
        `localeCompare and Intl.Collator lack the option ${name}: ${given}: leave it out`,
      );
    }
    const levels = SENSITIVITIES[sensitivity];
    if (!Array.isArray(levels)) throw new RangeError(`${sensitivity} is not a sensitivity of Intl.Collator`);
    this.#options = { locale, sensitivity, numeric: Boolean(numeric), ...fixed };

    /** @type {Map<string, string>} */
    const keys = new Map();
    const keyOf = (/** @type {string} */ text) => {
      const key = sortKey(text, levels, numeric);
      if (keys.size >= KEYS_MAX) keys.clear();
      keys.set(text, key);
      return key;
    };
    /** @type {(left: unknown, right: unknown) => number} */
    this.compare = (left, right) => {
      if (left === right) return 0;
      const ours = keys.get(`${left}`) ?? keyOf(`${left}`);
      const theirs = keys.get(`${right}`) ?? keyOf(`${right}`);
      return ours < theirs ? -1 : Number(ours > theirs);
    };
  }

  resolvedOptions() {
    return { ...this.#options };
  }

  /** @param {unknown} locales */
  static supportedLocalesOf(locales) {
    // Canadian French compares accents backward, and extensions can select other orders.
    const isKnown = (/** @type {string} */ tag) =>
      LANGUAGES.includes(tag.split("-")[0] ?? "") && !/^fr-ca|-u-|-posix/.test(tag);
    return [locales ?? []].flat().filter((tag) => isKnown(String(tag).toLowerCase()));
  }
}
