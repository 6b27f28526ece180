// `TextEncoder` and `TextDecoder` for UTF-8.
//
// The polyfills on npm loop over each byte, which in an interpreter exhausts the fuel of a large command. These
// pass the text through the engine's own functions for URIs and Base64, as a string with a character a byte.

import { Unsupported } from "../stage.js";

/** Above this length, it pays to find out first whether a text is ASCII, which needs no conversion. */
const SHORT = 16;
/** Long texts are converted in chunks of this length, so that a few other characters do not slow all of it. */
const CHUNK = 8192;

/** A sequence of several bytes or its longest valid start, or else one invalid byte. */
const SEQUENCE = new RegExp(
  [
    "[\xc2-\xdf][\x80-\xbf]",
    "(?:\xe0[\xa0-\xbf]|\xed[\x80-\x9f]|[\xe1-\xec\xee\xef][\x80-\xbf])[\x80-\xbf]?",
    "(?:\xf0[\x90-\xbf]|\xf4[\x80-\x8f]|[\xf1-\xf3][\x80-\xbf])[\x80-\xbf]{0,2}",
    "[\x80-\xff]",
  ].join("|"),
  "g",
);
/** The start of a sequence that the next chunk of a stream may complete. */
const INCOMPLETE = /(?:[\xc2-\xf4]|[\xe0-\xf4][\x80-\xbf]|[\xf0-\xf4][\x80-\xbf]{2})$/;

export class TextEncoder {
  get encoding() {
    return "utf-8";
  }

  encode(input = "") {
    const text = `${input}`.toWellFormed();
    if (text.length <= SHORT) return Uint8Array.fromBase64(btoa(unescape(encodeURIComponent(text))));
    if (text.length <= CHUNK) return encodeChunk(text);
    const chunks = [];
    for (let start = 0, end = 0; start < text.length; start = end) {
      end = start + CHUNK;
      // A surrogate pair stays together.
      if ((text.charCodeAt(end) & 0xfc00) === 0xdc00) end++;
      chunks.push(encodeChunk(text.slice(start, end)));
    }
    return joined(chunks);
  }

  /**
   * @param {string} text
   * @param {Uint8Array} target
   */
  encodeInto(text, target) {
    const bytes = this.encode(text);
    let written = Math.min(bytes.length, target.length);
    while (continues(bytes[written])) written--;
    const fitting = bytes.subarray(0, written);
    target.set(fitting);
    return { read: written === bytes.length ? text.length : decodeAll(fitting, false).length, written };
  }
}

export class TextDecoder {
  /**
   * During a stream: the incomplete end of its last chunk, and whether it has had a character.
   * @type {{rest: Uint8Array, hasBegun: boolean} | undefined}
   */
  #stream;

  /** @param {{fatal?: boolean, ignoreBOM?: boolean}} [options] */
  constructor(label = "utf-8", options = undefined) {
    if (label !== "utf-8" && !/^\s*(unicode-1-1-)?utf-?8\s*$/i.test(label)) {
      throw new Unsupported(`TextDecoder reads only UTF-8, not ${label}: use the package @exodus/bytes`);
    }
    this.fatal = Boolean(options?.fatal);
    this.ignoreBOM = Boolean(options?.ignoreBOM);
  }

  get encoding() {
    return "utf-8";
  }

  /**
   * @param {unknown} [input]
   * @param {{stream?: boolean}} [options]
   */
  decode(input, options) {
    let bytes = input instanceof Uint8Array ? input : viewOf(input);
    const before = this.#stream;
    if (before) {
      bytes = joined([before.rest, bytes]);
      this.#stream = undefined;
    }
    if (options?.stream) {
      const end = bytes.length - (INCOMPLETE.exec(atob(bytes.subarray(-3).toBase64()))?.[0].length ?? 0);
      this.#stream = { rest: bytes.slice(end), hasBegun: before?.hasBegun || end > 0 };
      bytes = bytes.subarray(0, end);
    }
    const text = bytes.length <= CHUNK ? decodeChunk(bytes, this.fatal) : decodeAll(bytes, this.fatal);
    return text[0] === "\ufeff" && !before?.hasBegun && !this.ignoreBOM ? text.slice(1) : text;
  }
}

/** @param {unknown} input */
function viewOf(input) {
  if (input === undefined) return new Uint8Array();
  if (ArrayBuffer.isView(input)) return new Uint8Array(input.buffer, input.byteOffset, input.byteLength);
  if (input instanceof ArrayBuffer) return new Uint8Array(input);
  throw new TypeError(`decode takes bytes, such as a Uint8Array, and was given ${typeof input}`);
}

/** @param {Uint8Array[]} chunks */
function joined(chunks) {
  const all = new Uint8Array(chunks.reduce((sum, { length }) => sum + length, 0));
  let at = 0;
  for (const chunk of chunks) {
    all.set(chunk, at);
    at += chunk.length;
  }
  return all;
}

/** Whether a byte continues a sequence. */
function continues(byte = 0) {
  return (byte & 0xc0) === 0x80;
}

/** @param {Uint8Array} bytes */
function isAscii(bytes) {
  const length = Math.ceil(bytes.length / 16) * 4;
  /** @type {any} */
  const words = new Int32Array(length);
  new Uint8Array(words.buffer).set(bytes);
  for (let at = 0; at < length; ) {
    if ((words[at++] | words[at++] | words[at++] | words[at++]) & ~0x7f7f7f7f) return false;
  }
  return true;
}

/** @param {string} text */
function encodeChunk(text) {
  try {
    const bytes = Uint8Array.fromBase64(btoa(text));
    if (isAscii(bytes)) return bytes;
  } catch {
    // `btoa` takes only characters up to 255.
  }
  return Uint8Array.fromBase64(btoa(unescape(encodeURIComponent(text))));
}

/**
 * @param {Uint8Array} bytes
 * @param {boolean} isFatal
 * @returns {string}
 */
function decodeChunk(bytes, isFatal) {
  const binary = atob(bytes.toBase64());
  if (binary.length > SHORT && isAscii(bytes)) return binary;
  try {
    return decodeURIComponent(escape(binary));
  } catch (error) {
    if (!(error instanceof URIError)) throw error;
    if (isFatal) throw new TypeError("the bytes are not valid UTF-8");
    return binary.replace(SEQUENCE, decodeSequence);
  }
}

/** @param {string} binary */
function decodeSequence(binary) {
  try {
    return decodeURIComponent(escape(binary));
  } catch {
    return "\ufffd";
  }
}

/**
 * @param {Uint8Array} bytes
 * @param {boolean} isFatal
 */
function decodeAll(bytes, isFatal) {
  const chunks = [];
  for (let start = 0, end = 0; start < bytes.length; start = end) {
    end = start + CHUNK;
    // A sequence stays together.
    for (let more = 0; more < 3 && continues(bytes[end]); more++) end++;
    chunks.push(decodeChunk(bytes.subarray(start, end), isFatal));
  }
  return chunks.join("");
}
