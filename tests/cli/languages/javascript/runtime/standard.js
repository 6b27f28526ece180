// Uses globals that the build adds to the engine. Node.js runs the same functions, and must give the same text.

/** Returns a function that picks from a list, the same in each run. */
function picker() {
  let state = 41;
  return (list) => {
    state = (state * 48271) % 2147483647;
    return list[state % list.length];
  };
}

/** Returns JSON in ASCII, so that a line of a script can hold it. */
const line = (value) => escape(JSON.stringify(value));

function attempt(run) {
  try {
    return run();
  } catch (error) {
    return error.name;
  }
}

const BYTES = [0, 37, 65, 0x80, 0x8f, 0x90, 0xa0, 0xbb, 0xbf, 0xc0, 0xc2, 0xe0, 0xed, 0xef, 0xf0, 0xf4, 0xf5];
const LETTERS = [..."aAbeEoOzZlLdn0019 _-.,'$+éÉèêëěåäöÖőøłŁđñsßżçąāă", "e\u0301"];

export const standard = {
  decode() {
    const pick = picker();
    const samples = Array.from({ length: 400 }, (_, at) => Array.from({ length: at % 7 }, () => pick(BYTES)));
    samples.push(
      [0xef, 0xbb, 0xbf, 0xef, 0xbb, 0xbf],
      Array(3000).fill([65, 0xc3, 0xa9, 0xe2, 0x82, 0xac]).flat(),
    );
    const stream = new TextDecoder();
    return line(
      samples.map((sample) => {
        const bytes = Uint8Array.from(sample);
        const parts = [bytes.subarray(0, 2), bytes.subarray(2)].map((part) =>
          stream.decode(part, { stream: true }),
        );
        const strict = attempt(() => new TextDecoder("utf8", { fatal: true, ignoreBOM: true }).decode(bytes));
        return [new TextDecoder().decode(bytes.buffer), strict, parts.join("") + stream.decode()];
      }),
    );
  },

  encode() {
    const texts = ["", "sum", "é", "a%20+\0b", "😀€ÿ", "\ud800x\udc00", "long enough for the other way: ü"];
    const encoder = new TextEncoder();
    const into = (text) => encoder.encodeInto(text, new Uint8Array(5));
    texts.push(`x${"😀".repeat(5000)}`, `${"ascii ".repeat(2000)}ÿ`);
    const shown = (bytes) => [
      bytes.length,
      ...bytes.subarray(0, 40),
      ...bytes.subarray(8180, 8200),
      bytes.at(-1),
    ];
    return line(texts.map((text) => [shown(encoder.encode(text)), into(text).read, into(text).written]));
  },

  collate() {
    const pick = picker();
    const word = (_, at) => Array.from({ length: 1 + (at % 3) }, () => pick(LETTERS)).join("");
    const words = [
      ...Array.from({ length: 200 }, word),
      ...'!"#%&()*/:;<=>?@[\\]^`{|}~\t\n',
      "a10",
      "a9",
      "a09",
    ];
    const options = [
      {},
      { numeric: true },
      ...["base", "accent", "case"].map((sensitivity) => ({ sensitivity })),
    ];
    return line(options.map((each) => words.toSorted(Intl.Collator("en", each).compare)));
  },

  web() {
    const url = new URL("../b c?x=1&y=é#top", "https://user@EXAMPLE.com:443/a/b/");
    url.searchParams.append("z", "a&b");
    const original = { map: new Map([[1n, new Set(["x"])]]), date: new Date(5), bytes: Uint8Array.of(7) };
    original.self = original;
    const copy = structuredClone(original);
    const copied = [copy !== original, copy.self === copy, [...copy.map.get(1n)], copy.date, copy.bytes[0]];
    const failures = [() => new URL("nowhere"), () => structuredClone(() => {}), () => atob("*")].map(
      attempt,
    );
    const random = /^[\da-f]{8}-[\da-f]{4}-4[\da-f]{3}-[89ab][\da-f]{3}-[\da-f]{12}$/.test(
      crypto.randomUUID(),
    );
    const floats = attempt(() => crypto.getRandomValues(new Float32Array(1)));
    return line([url, `${new URLSearchParams({ a: "1 2" })}`, copied, btoa("ÿ"), failures, random, floats]);
  },

  async promises() {
    const seen = [];
    async function* numbers() {
      yield 1;
      yield await Promise.resolve(2);
    }
    queueMicrotask(() => seen.push("task"));
    Promise.resolve("then").then((value) => seen.push(value));
    seen.push("first");
    for await (const number of numbers()) seen.push(number);
    seen.push(await Promise.all([1, Promise.resolve(2)]), await Promise.allSettled([Promise.reject(3)]));
    seen.push(await Promise.any([Promise.reject(4), 5]), await Promise.race([new Promise(() => {}), 6]));
    const failing = Promise.reject(7).finally(() => seen.push("finally"));
    seen.push(await failing.catch((reason) => reason), (async () => {})() instanceof Promise);
    return line(seen);
  },
};
