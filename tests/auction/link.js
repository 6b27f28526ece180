// A link to a node on loopback, which a test can slow down or silence.

import { once } from "node:events";
import { connect, createServer } from "node:net";
import { pipeline } from "node:stream/promises";
import { setTimeout as sleep } from "node:timers/promises";

const PART_BYTES = 2500;

/** All connections share `bytesPerMs` in each direction. While `isDown`, their bytes are lost without a sign. */
export async function startLink(port) {
  const link = { bytesPerMs: Infinity, isDown: false, receivedBytes: 0 };
  const [up, down] = [{ freeAt: 0 }, { freeAt: 0 }];
  const server = createServer((near) => {
    const far = connect(port, "127.0.0.1");
    let isDead = false;
    async function* carry(chunks, direction) {
      for await (const chunk of chunks) {
        isDead ||= link.isDown;
        for (let at = 0; at < chunk.length && !isDead; at += PART_BYTES) {
          const part = chunk.subarray(at, at + PART_BYTES);
          direction.freeAt = Math.max(direction.freeAt, Date.now()) + part.length / link.bytesPerMs;
          if (direction.freeAt > Date.now()) await sleep(direction.freeAt - Date.now());
          if (direction === down) link.receivedBytes += part.length;
          yield part;
        }
      }
    }
    // Either end may reset its connection.
    Promise.allSettled([
      pipeline(near, (chunks) => carry(chunks, up), far),
      pipeline(far, (chunks) => carry(chunks, down), near),
    ]);
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  return Object.assign(link, { url: `http://127.0.0.1:${server.address().port}` });
}
