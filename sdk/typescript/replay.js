// Reads the files of `statehouse machine replay`, for the test host.

import { JsonNumber, fromBase64, parse, show, toBinary, toUtf8 } from "./json.js";

/** @import { Input } from "./dispatch.js" */
/** @import { Json } from "./json.js" */
/** @import { Origin } from "./outbox.js" */

/** @typedef {{text: string, code?: number}} Ending An answer, or a refusal with its code and message. */

/**
 * An input, and how it ended in production.
 * @typedef {object} Played
 * @property {string} label
 * @property {{index: bigint, time: bigint, revision: bigint}} position
 * @property {import("./profile.js").Caller} caller
 * @property {Origin} origin
 * @property {Input} input
 * @property {Ending | undefined} ending Absent if the host ended the input.
 * @property {boolean} isSkipped
 */

const FORMAT = 1;
const CRASHES = ["trapped", "exhausted"];
const KINDS = ["replay", "row", "span", "lease", "input", "end"];
const SHOWN_CHARS_MAX = 500;
const REMEDY = "write the file again with `statehouse machine replay`";

const lenient = new TextDecoder();

/** A replay file cannot be played, or one of its inputs crashes or ends differently than in production. */
export class ReplayError extends Error {
  /** @override */
  name = "ReplayError";
}

/**
 * @param {any} found
 * @returns {Uint8Array}
 */
function bytesOf(found) {
  const bytes = typeof found === "string" ? toUtf8(found) : fromBase64(found?.base64 ?? "?");
  if (!bytes) throw new TypeError(`expected a string or {"base64":...}, found ${show(found)}`);
  return bytes;
}

/** @param {unknown} found */
function keyOf(found) {
  return toBinary(bytesOf(found));
}

/**
 * @param {any} line
 * @returns {Input}
 */
function inputOf({ command, lease_ended: ended, created, upgraded }) {
  if (command !== undefined) return { tag: "command", val: bytesOf(command) };
  if (created !== undefined) return { tag: "created", val: bytesOf(created) };
  if (ended)
    return { tag: "lease-ended", val: { lease: BigInt(ended.lease), keys: ended.keys.map(bytesOf) } };
  if (!upgraded) throw new TypeError("expected one of command, lease_ended, created and upgraded");
  return { tag: "upgraded", val: { previous: upgraded.previous, argument: bytesOf(upgraded.argument) } };
}

/**
 * @param {any} origin
 * @returns {Origin}
 */
function originOf({ timer, machine, reply }) {
  if (timer !== undefined) return { timer: BigInt(timer) };
  if (machine !== undefined) return { sender: machine };
  if (!reply) return {};
  const { id, status, code, body, response } = reply;
  const rest = response && { response: { headers: response.headers, isCut: response.is_cut } };
  return { outcome: { id: BigInt(id), status, code, body: bytesOf(body), ...rest } };
}

/**
 * @param {any} outcome
 * @returns {Ending}
 */
function endingOf({ ok, refused }) {
  if (refused) return { text: lenient.decode(bytesOf(refused.message)), code: refused.code };
  return { text: lenient.decode(bytesOf(ok)) };
}

/**
 * @param {any} line
 * @returns {Played}
 */
function playedOf(line) {
  const input = inputOf(line);
  const { host } = line.outcome;
  const detail =
    input.tag === "lease-ended"
      ? String(input.val.lease)
      : lenient.decode(input.tag === "upgraded" ? input.val.argument : input.val);
  return {
    label: `the input ${line.index}.${line.offset ?? 0} (${input.tag} ${detail.slice(0, SHOWN_CHARS_MAX)})`,
    position: { index: BigInt(line.index), time: BigInt(line.time), revision: BigInt(line.revision) },
    caller: { user: line.user ?? undefined, roles: line.roles, claims: line.claims },
    origin: originOf(line.origin ?? {}),
    input,
    ending: host === undefined ? endingOf(line.outcome) : undefined,
    isSkipped: host !== undefined && !CRASHES.includes(host),
  };
}

/** The content of a replay file. Keys have one character for each byte. */
export class Recording {
  /**
   * `undefined` stands for a key that is known to be absent.
   * @type {Map<string, Uint8Array | undefined>}
   */
  rows = new Map();
  /** @type {{start: string, end: string | undefined}[]} */
  spans = [];
  /** @type {{id: bigint, end: bigint, keys: string[]}[]} */
  leases = [];
  /** @type {Played[]} */
  inputs = [];
  isComplete = false;

  /** @param {any} line The first line. */
  constructor({ replay }) {
    if (!replay) throw new TypeError('a replay file begins with {"replay":...}');
    if (replay.format !== FORMAT) {
      throw new TypeError(`the format is ${replay.format}, and this copy of the library reads ${FORMAT}`);
    }
    if (replay.world !== "stored") {
      throw new TypeError(`the world is ${replay.world}, which only \`statehouse module run\` plays`);
    }
    this.time = BigInt(replay.time);
    this.revision = BigInt(replay.revision);
    this.lastLease = BigInt(replay.last_lease);
    this.lastEntry = BigInt(replay.last_entry);
  }

  /**
   * Adds a line after the first. Ignores unknown kinds.
   * @param {any} line
   */
  add(line) {
    const { row, span, lease, input, end } = line;
    if (this.isComplete && KINDS.some((kind) => kind in line))
      throw new TypeError("it follows the line `end`");
    if (row) {
      this.rows.set(keyOf(row.key), row.value === null ? undefined : bytesOf(row.value));
    } else if (span) {
      this.spans.push({ start: keyOf(span.start), end: span.end === null ? undefined : keyOf(span.end) });
    } else if (lease) {
      this.leases.push({ id: BigInt(lease.id), end: BigInt(lease.end), keys: lease.keys.map(keyOf) });
    } else if (input) {
      this.inputs.push(playedOf(input));
    } else if (end) {
      const count = this.inputs.length;
      if (end.inputs !== count)
        throw new TypeError(`it counts ${end.inputs} inputs, but the file has ${count}`);
      this.isComplete = true;
    }
  }
}

/** @param {string | Uint8Array} content */
function textOf(content) {
  if (typeof content === "string") {
    if (/^\s*(\{|$)/.test(content)) return content.replace(/^\ufeff/, "");
    throw new ReplayError(`expected the content of a replay file, found ${show(content)}: use readFileSync`);
  }
  // PowerShell saves a program's output as UTF-16.
  const encoding = content[0] === 0xff ? "utf-16le" : content[0] === 0xfe ? "utf-16be" : "utf-8";
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(content);
  } catch (cause) {
    throw new ReplayError(`the replay file is not text: ${REMEDY}`, { cause });
  }
}

/**
 * Reads a replay file. Throws a `ReplayError`.
 * @param {string | Uint8Array} content
 */
export function readRecording(content) {
  /** @type {Recording | undefined} */
  let recording;
  for (const [at, text] of textOf(content).split("\n").entries()) {
    if (text.trim() === "") continue;
    let line;
    try {
      line = JSON.parse(text);
      if (recording) recording.add(line);
      else recording = new Recording(line);
    } catch (cause) {
      const problem =
        line === undefined ? ` is cut off or not JSON: ${REMEDY}` : `: ${Object(cause).message}`;
      throw new ReplayError(`line ${at + 1} of the replay file${problem}`, { cause });
    }
  }
  if (recording?.isComplete) return recording;
  throw new ReplayError(`the replay file is cut off, since it lacks the line \`end\`: ${REMEDY}`);
}

/**
 * Writes JSON in a form that is the same for equal values. Long integers keep their digits.
 * @param {Json} json
 * @returns {string}
 */
function normalized(json) {
  if (json instanceof JsonNumber) return /^-?\d+$/.test(json.text) ? json.text : String(Number(json.text));
  if (Array.isArray(json)) return `[${json.map(normalized)}]`;
  if (typeof json !== "object" || json === null) return JSON.stringify(json);
  const members = Object.entries(json).map(([key, value]) => `${JSON.stringify(key)}:${normalized(value)}`);
  return `{${members.sort()}}`;
}

/**
 * Compares JSON as values, and anything else as text.
 * @param {Ending} a
 * @param {Ending} b
 */
export function isSameEnding(a, b) {
  try {
    return (
      a.code === b.code && (a.text === b.text || normalized(parse(a.text)) === normalized(parse(b.text)))
    );
  } catch {
    return false;
  }
}

/** @param {Ending} ending */
export function showEnding({ text, code }) {
  const start = text.slice(0, SHOWN_CHARS_MAX);
  return code === undefined ? `the answer ${start}` : `the refusal ${start} (code ${code})`;
}

/** The keys that a replay knows to be absent unless they have a row. */
export class Coverage {
  /**
   * The start and end of each span.
   * @type {Map<string, string>}
   */
  spans = new Map();
  #rows;

  /** @param {Map<string, Uint8Array>} rows */
  constructor(rows) {
    this.#rows = rows;
  }

  /**
   * Returns the first key from `start` on that may exist without being known, or else `end`.
   * @param {string} start
   * @param {string} end
   */
  until(start, end) {
    let at = start;
    while (at < end) {
      const next =
        this.spans.get(at) ??
        (this.#rows.has(at) ? `${at}\0` : [...this.spans].find(([low, high]) => low <= at && at < high)?.[1]);
      if (next === undefined) return at;
      at = next;
    }
    return end;
  }

  /**
   * Returns the lowest bound from which all rows up to `end` are known, but at least `start`.
   * @param {string} start
   * @param {string} end
   */
  since(start, end) {
    let at = end;
    while (at > start) {
      const next =
        at.endsWith("\0") && this.#rows.has(at.slice(0, -1))
          ? at.slice(0, -1)
          : [...this.spans].find(([low, high]) => low < at && at <= high)?.[0];
      if (next === undefined) return at;
      at = next;
    }
    return start;
  }

  /**
   * Whether a span adds to the one with the same start.
   * @param {string} start
   * @param {string} end
   */
  isNew(start, end) {
    return end > (this.spans.get(start) ?? start);
  }
}
