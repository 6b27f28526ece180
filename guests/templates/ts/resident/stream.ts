// Writes and reads a snapshot of any size, with one chunk in memory at a time.
//
// The host takes at most 1 MiB in a `write`, and a `read` may return fewer bytes than its limit.

import { read, write } from "statehouse:machine/snapshot-stream@0.1.0";

const CHUNK_BYTES = 64 * 1024;

/** Collects small values into chunks, and splits large ones. */
export class SnapshotWriter {
  #chunk = new Uint8Array(CHUNK_BYTES);
  #used = 0;

  /** Appends bytes to the snapshot. */
  write(bytes: Uint8Array): void {
    for (let copied = 0; copied < bytes.length; ) {
      if (this.#used === CHUNK_BYTES) this.finish();
      const part = bytes.subarray(copied, copied + CHUNK_BYTES - this.#used);
      this.#chunk.set(part, this.#used);
      this.#used += part.length;
      copied += part.length;
    }
  }

  /** Writes the last chunk. */
  finish(): void {
    write(this.#chunk.subarray(0, this.#used));
    this.#used = 0;
  }
}

/** Reads values of exact sizes, wherever the chunks end. */
export class SnapshotReader {
  #chunk: Uint8Array = new Uint8Array();
  #used = 0;

  /** Returns the next `length` bytes. Throws if the snapshot ends before. */
  read(length: number): Uint8Array {
    const bytes = new Uint8Array(length);
    for (let copied = 0; copied < length; ) {
      if (this.isAtEnd()) throw `the snapshot ends too early: ${length - copied} more bytes are expected`;
      const part = this.#chunk.subarray(this.#used, this.#used + length - copied);
      bytes.set(part, copied);
      this.#used += part.length;
      copied += part.length;
    }
    return bytes;
  }

  /** Whether all bytes have been read. */
  isAtEnd(): boolean {
    if (this.#used === this.#chunk.length) {
      this.#chunk = read(CHUNK_BYTES);
      this.#used = 0;
    }
    return this.#chunk.length === 0;
  }

  /** Throws if bytes are left over. */
  finish(): void {
    if (!this.isAtEnd()) throw "the snapshot has bytes left over";
  }
}
