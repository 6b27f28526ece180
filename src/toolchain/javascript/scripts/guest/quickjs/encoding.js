// `TextEncoder` and `TextDecoder` for UTF-8. The engine converts the text.

import { decode, encode } from "statehouse:engine";

import { Unsupported, define } from "../stage.js";
import { buffer } from "./arguments.js";

/** The start of a sequence that the next chunk of a stream may complete, with a character a byte. */
const INCOMPLETE = /(?:[\xc2-\xf4]|[\xe0-\xf4][\x80-\xbf]|[\xf0-\xf4][\x80-\xbf]{2})$/;

export class TextEncoder {
  get encoding() {
    return "utf-8";
  }

  /**
   * @param {string} text
   * @param {Uint8Array} target
   */
  encodeInto(text, target) {
    const bytes = encode(text);
    let written = Math.min(bytes.length, target.length);
    // A sequence stays together.
    while (((bytes[written] ?? 0) & 0xc0) === 0x80) written--;
    const fitting = bytes.subarray(0, written);
    target.set(fitting);
    return { read: written === bytes.length ? text.length : decode(fitting, false, true).length, written };
  }
}
define(TextEncoder.prototype, { encode });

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
    const before = this.#stream;
    if (!before && !options?.stream) return decode(input, this.fatal, this.ignoreBOM);
    let bytes = joined(before?.rest ?? new Uint8Array(), buffer(input));
    this.#stream = undefined;
    if (options?.stream) {
      const end =
        bytes.length - (INCOMPLETE.exec(String.fromCharCode(...bytes.subarray(-3)))?.[0].length ?? 0);
      this.#stream = { rest: bytes.slice(end), hasBegun: before?.hasBegun || end > 0 };
      bytes = bytes.subarray(0, end);
    }
    return decode(bytes, this.fatal, this.ignoreBOM || Boolean(before?.hasBegun));
  }
}

/**
 * @param {Uint8Array} first
 * @param {Uint8Array} second
 */
function joined(first, second) {
  const all = new Uint8Array(first.length + second.length);
  all.set(first);
  all.set(second, first.length);
  return all;
}
