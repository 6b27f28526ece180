// Decodes the large answers of live queries, which travel compressed, and as patches of the last one.

import { concat, fromBinary } from "./json.js";

/** @import { WireAnswer } from "./channel.js" */

/** The encodings that this runtime can decode. React Native has no `DecompressionStream`. */
export const ENCODINGS = "DecompressionStream" in globalThis ? "patch, gzip" : "patch";
/** The limit on a decoded answer, far above that of the nodes. */
const DECODED_BYTES_MAX = 16 << 20;
const STEP_BYTES = 12;

/**
 * Gives each answer with `data` its decompressed bytes.
 * @param {WireAnswer[]} answers
 */
export async function unpack(answers) {
  for (const answer of answers) {
    if (answer.data === undefined) continue;
    const bytes = fromBinary(atob(answer.data));
    answer.unpacked = answer.gzip ? await gunzip(bytes) : bytes;
  }
}

/** @param {any} bytes */
async function gunzip(bytes) {
  const source = new ReadableStream({
    start(controller) {
      controller.enqueue(bytes);
      controller.close();
    },
  });
  const reader = source.pipeThrough(new DecompressionStream("gzip")).getReader();
  const parts = [];
  for (let size = 0, read = await reader.read(); !read.done; read = await reader.read()) {
    size += read.value.length;
    if (size > DECODED_BYTES_MAX) throw new Error(`a live answer has more than ${DECODED_BYTES_MAX} bytes`);
    parts.push(read.value);
  }
  return concat(parts);
}

/**
 * Applies a patch. Each step has the offset and the length of a range of the base, then a count of new bytes.
 * @param {Uint8Array} base
 * @param {Uint8Array} patch
 * @returns {Uint8Array | undefined} Nothing if the patch does not fit.
 */
export function applyPatch(base, patch) {
  const view = new DataView(patch.buffer, patch.byteOffset, patch.length);
  const parts = [];
  for (let at = 0, size = 0; at < patch.length; ) {
    if (at + STEP_BYTES > patch.length) return undefined;
    const offset = view.getUint32(at, true);
    const copied = view.getUint32(at + 4, true);
    const added = view.getUint32(at + 8, true);
    at += STEP_BYTES + added;
    size += copied + added;
    if (offset + copied > base.length || at > patch.length || size > DECODED_BYTES_MAX) return undefined;
    parts.push(base.subarray(offset, offset + copied), patch.subarray(at - added, at));
  }
  return concat(parts);
}
