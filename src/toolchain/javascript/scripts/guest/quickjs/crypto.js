// The random numbers of `crypto`. The host derives them from each input.

import { fillRandomly } from "statehouse:engine";

/** The limit of the Web Cryptography API. */
const BYTES_MAX = 65_536;

export const crypto = {
  /** @param {unknown} array */
  getRandomValues(array) {
    if (!ArrayBuffer.isView(array) || !/Int|Uint/.test(Object.prototype.toString.call(array))) {
      throw new DOMException("getRandomValues takes a typed array of integers", "TypeMismatchError");
    }
    const { buffer, byteOffset, byteLength } = array;
    if (byteLength > BYTES_MAX) {
      const message = `getRandomValues was given ${byteLength} bytes, and the limit is ${BYTES_MAX}`;
      throw new DOMException(message, "QuotaExceededError");
    }
    fillRandomly(new Uint8Array(buffer, byteOffset, byteLength));
    return array;
  },

  randomUUID() {
    const bytes = new Uint8Array(16);
    fillRandomly(bytes);
    const hex = bytes.toHex();
    const variant = "89ab"[Number.parseInt(hex.charAt(16), 16) & 3];
    const middle = `${hex.slice(8, 12)}-4${hex.slice(13, 16)}-${variant}${hex.slice(17, 20)}`;
    return `${hex.slice(0, 8)}-${middle}-${hex.slice(20)}`;
  },
};
