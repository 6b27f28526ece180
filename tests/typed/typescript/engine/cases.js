// Generates calls of the language's functions for dates, numbers and texts. Node.js and the engine run the same.

let state = 1;

/** @param {number} count */
function below(count) {
  state = (state * 48271) % 2147483647;
  return state % count;
}

/** @type {<T extends unknown[]>(...choices: T) => T[number]} */
const pick = (...choices) => /** @type {any} */ (choices[below(choices.length)]);
/** @type {(count: number, part: () => unknown) => string} */
const joined = (count, part) => Array.from({ length: count }, part).join("");
/** @type {(count: number) => string} */
const digits = (count) => joined(count, () => below(10));
/** @type {(end: number) => string} */
const two = (end) => String(below(end)).padStart(2, "0");

const year = () => pick(1900 + below(200), 1000 + below(9000));
const month = () => pick("Jan", "February", "mar", "May", "JUNE", "Sept", "Oct.", "December");
const fraction = () => pick("", "", `.${digits(1 + below(9))}`);
const clock = () => `${two(25)}:${two(60)}${pick("", `:${two(60)}${fraction()}`)}`;
const offset = () => `${pick("+", "-")}${two(15)}${pick(":", "")}${pick("00", "30", "45")}`;
const instant = () => pick(1, 1, -1) * Number(digits(pick(3, 10, 12, 13, 15, 16)));

/** A date as programs and people write it. Some have a field beyond its range. */
function dateText() {
  const iso = `${year()}-${two(14)}-${two(33)}`;
  if (below(4) === 0) return `${iso}${pick("T", "t")}${clock()}${pick("", "Z", "z", offset())}`;
  const day = pick(
    iso,
    iso,
    [year(), below(14), below(33)].join(pick("-", "/", ".")),
    [below(14), below(33), pick(`${year()}`, two(100))].join(pick("-", "/", ".")),
    `${pick("", "Tue ", "Friday, ")}${month()} ${below(33)}${pick(",", "")} ${year()}`,
    pick("", "Tue, ") + [two(33), month(), pick(`${year()}`, two(100))].join(pick(" ", "-", "/")),
    pick(`${month()} ${year()}`, `${year()} ${month()} ${below(33)}`, `${year()}-${two(14)}`),
  );
  const named = ` ${pick("GMT", "UTC", "EST", "pdt", "Z", "JST", `GMT${offset()} (A (B) Time)`, "UTC-8")}`;
  const zone = pick("", offset(), ` ${offset()}`, `-${two(13)}`, named);
  const time = pick(clock(), `${below(14)}:${two(60)}${pick(" AM", " pm", "\u202fPM")}`) + zone;
  const ofUnix = `Tue ${month()} ${below(33)} ${time} ${year()}`;
  return pick(day, day + named, `${day} ${time}`, `${day} ${time}`, `${day}, ${time}`, ofUnix);
}

/** A date with a slip of the pen. */
function damagedDateText() {
  const text = dateText();
  const at = below(text.length + 1);
  return text.slice(0, at) + pick("", "", ..."-+:./ ()17TZx") + text.slice(at + below(3));
}

function number() {
  const bits = new Float64Array(Uint16Array.from({ length: 4 }, () => below(65_536)).buffer)[0] ?? 0;
  const edge = pick(
    0,
    NaN,
    Infinity,
    0.5,
    1e21,
    1e-7,
    2 ** 31,
    2 ** 32,
    2 ** 53,
    5e-324,
    0.49999999999999994,
  );
  const price = Number(`${below(1000)}.${digits(below(4))}5`);
  return (
    pick(1, 1, -1) * pick(bits, edge, price, below(1000), below(1000) / 8, below(1e9) / (1 + below(999)))
  );
}

function numberText() {
  const start = pick("", "", "", " ", "\n", "\ufeff", "-", "+", "0x", "0b", "0o", "-0x", "0");
  const rest = pick("", "", ".", `.${digits(below(25))}`) + pick("", "", "e", `e${below(700) - 350}`);
  const end = pick("", "", "", " ", "px", "n", "_1", ",5");
  return start + pick(digits(below(4)), digits(below(19)), digits(below(3)), "Infinity") + rest + end;
}

const big = () =>
  pick(1n, -1n) * pick(BigInt(digits(below(45))), 2n ** BigInt(pick(31, 32, 63, 64)) - pick(0n, 1n));
const CHARACTERS = [
  ...'aabAZiI019 \t\n_-.,%&/"\\$éÉßẞİıſǅΣσςЖжﬁÅ한中😀𐐀\u0301\u0323\u00a0\u2028\ufeff\0',
  "\ud800",
];
const text = (length = below(9)) => joined(length, () => pick(...CHARACTERS));
const latin = () => joined(below(5), () => pick(..."aAbeEoOsz019 _-.éÉèäöøłñßç"));
const position = () => pick(below(12) - 4, below(5), undefined, NaN, Infinity, 1.5);

function pattern() {
  const classes = [
    "\\d",
    "\\w",
    "\\W",
    "\\s",
    "\\S",
    "[a-z]",
    "[^a]",
    "\\p{L}",
    "\\p{Lu}",
    "(a|é)",
    "(?<x>.)",
  ];
  const part = () => pick(..."a.ßσé😀", ...classes) + pick("", "", "*", "+", "?", "+?", "{1,2}");
  return pick("", "", "^", "\\b", "(?<=a)") + joined(1 + below(2), part) + pick("", "", "$", "(?!a)");
}

/** @type {(owner: any, name: string, ...values: any[]) => unknown} */
const method = (owner, name, ...values) => owner[name](...values);
/** @type {(names: string) => string} */
const oneOf = (names) => pick(...names.split(" "));
const edge = () =>
  pick(1n, -1n) * (2n ** BigInt(pick(0, 1, 5, 16, 30, 31, 31, 32, 53, 63, 64, 96)) + pick(-1n, 0n, 0n, 1n));
const operand = () =>
  pick(
    edge(),
    edge(),
    Number(edge()),
    Number(edge()),
    big(),
    number(),
    `${edge()}`,
    numberText(),
    pick(null, true),
  );
const OPERATORS =
  "a+b a-b a*b a/b a%b a&b a|b a^b -a ~a ++a --a a+=b a**3n a>>33n a<<31n a<<-1n Number(a) BigInt(a)";
const COMPARISONS = "[a<b,a<=b,a>b,a>=b,a==b,a===b,new Set([a,b]).size,[a].includes(b)]";
/** @type {(expression: string, a: unknown, b: unknown) => unknown} */
const evaluate = (expression, a, b) => new Function("a", "b", `return ${expression}`)(a, b);
const field = () => pick(below(70) - 5, below(13), below(3000), 1.9, below(1e7));

/**
 * The kinds of cases: a function that generates arguments, and the function that gets them.
 * @type {Record<string, [() => unknown[], (...values: any[]) => unknown]>}
 */
export const KINDS = {
  dateTexts: [() => [dateText()], (text) => [Date.parse(text), +new Date(text), +new Date(Object(text))]],
  damagedDateTexts: [() => [damagedDateText()], (text) => Date.parse(text)],
  dateFields: [
    () => Array.from({ length: 1 + below(7) }, field),
    (...fields) => [+Reflect.construct(Date, fields), method(Date, "UTC", ...fields)],
  ],
  dateSetters: [
    () => [
      instant(),
      oneOf("setFullYear setMonth setDate setHours setUTCMinutes setSeconds"),
      field(),
      field(),
    ],
    (time, name, ...fields) => method(new Date(time), name, ...fields),
  ],
  dateFormats: [
    () => [
      instant(),
      oneOf("toISOString toJSON toString toUTCString toDateString toTimeString getDay getTimezoneOffset"),
    ],
    (time, name) => method(new Date(new Date(time)), name),
  ],
  numberFormats: [
    () => [number(), oneOf("toFixed toPrecision toExponential"), pick(undefined, below(4), below(30))],
    method,
  ],
  // The language leaves the digits open if they cannot be exact.
  radixes: [
    () =>
      pick(
        [number(), "toString", pick(2, 8, 10, 16)],
        [Math.trunc(number() % 2 ** 53), "toString", 2 + below(35)],
      ),
    method,
  ],
  numberTexts: [
    () => [oneOf("Number parseFloat parseInt BigInt"), numberText()],
    (name, text) => method(globalThis, name, text),
  ],
  arithmetic: [
    () => [number(), number()],
    (a, b) => [a + b, a - b, a * b, a / b, a % b, a | b, a << b, a >>> b, a < b],
  ],
  exactMath: [
    () => [oneOf("round floor ceil trunc sign abs sqrt fround clz32 imul min max"), number(), number()],
    (name, a, b) => method(Math, name, a, b),
  ],
  approximateMath: [
    () => [
      oneOf("pow exp expm1 log log2 log10 log1p sin cos tan atan atan2 asin tanh cbrt hypot"),
      number(),
      number(),
    ],
    (name, a, b) => method(Math, name, a, b),
  ],
  operators: [
    () => [oneOf(OPERATORS), ...pick([operand(), operand()], [edge(), edge()], [edge(), edge()].map(Number))],
    evaluate,
  ],
  comparisons: [() => [COMPARISONS, operand(), operand()], evaluate],
  bigIntegers: [
    () => [big(), big(), BigInt(below(70))],
    (a, b, n) => [a + b, a - b, a * b, b && a / b, b && a % b, a & b, a >> n, a << n, a.toString(36)],
  ],
  typedArrays: [
    () => [oneOf("Int8 Uint8Clamped Uint16 Int32 Uint32 Float32 BigInt64 BigUint64"), operand(), operand()],
    (name, ...values) => [...Reflect.get(globalThis, `${name}Array`).from(values).sort()],
  ],
  // The engine keeps long concatenations as trees.
  longTexts: [
    () => [text(2), text(2), pick(1, 1, 300, 600)],
    (a, b, count) => {
      const [left, right] = [a.repeat(count) + b.repeat(count), [a.repeat(count), b.repeat(count)].join("")];
      return [evaluate(COMPARISONS, left, right), left < right + a, left[count], JSON.stringify(left).length];
    },
  ],
  bigIntegerWidths: [
    () => [oneOf("asIntN asUintN"), pick(8, 32, 64, 128, below(130)), pick(big(), edge())],
    (name, bits, a) => method(BigInt, name, bits, a),
  ],
  cases: [
    () => [
      text(),
      oneOf("toUpperCase toLowerCase trim trimEnd toWellFormed normalize"),
      oneOf("NFC NFD NFKC NFKD"),
    ],
    method,
  ],
  slices: [
    () => [text(), oneOf("slice substring substr at charAt codePointAt"), position(), position()],
    method,
  ],
  searches: [
    () => [
      text(),
      oneOf("indexOf lastIndexOf includes startsWith endsWith split"),
      text(below(2)),
      position(),
    ],
    method,
  ],
  padding: [() => [text(), oneOf("padStart padEnd repeat"), below(12), text(below(3))], method],
  escapes: [
    () => [
      oneOf("encodeURIComponent encodeURI decodeURIComponent escape btoa atob"),
      pick(text(), latin(), `%${digits(2)}%C3%A${digits(1)}`),
    ],
    (name, text) => method(globalThis, name, text),
  ],
  patterns: [
    () => [text(), oneOf("match replace search split"), pattern(), pick("", "g", "i", "gu", "iu", "ms", "y")],
    (text, name, source, flags) =>
      method(text, name, new RegExp(source, flags), name === "split" ? 9 : "[$&$1$<x>$$]"),
  ],
  json: [
    () => [
      pick(
        numberText(),
        `"${text()}"`,
        JSON.stringify({ [text()]: [number()], [below(9)]: text() }, null, below(3)),
      ),
    ],
    (text) => JSON.parse(text),
  ],
  sorting: [
    () => Array.from({ length: below(12) }, () => pick(text(2), `${number()}`)),
    (...texts) => [[...texts].sort(), texts.sort((a, b) => a.length - b.length)],
  ],
  collation: [() => [latin(), "localeCompare", latin(), "en", { numeric: below(2) === 0 }], method],
};

/**
 * Returns the arguments and the result of each case, as JSON in ASCII. Numbers are texts, which lose nothing.
 * @param {string} kind
 * @param {number} seed
 * @param {number} count
 */
export function play(kind, seed, count) {
  const [generate, run] = /** @type {(typeof KINDS)[string]} */ (KINDS[kind]);
  state = 1 + ((seed * 7919) % 2147483646);
  const cases = Array.from({ length: count }, () => {
    const values = generate();
    try {
      return [values, run(...values)];
    } catch (error) {
      return [values, Object(error).name];
    }
  });
  const json = JSON.stringify(cases, (_, value) =>
    Object.is(value, -0) ? "-0" : typeof value === "number" || typeof value === "bigint" ? `${value}` : value,
  );
  return escape(json);
}
