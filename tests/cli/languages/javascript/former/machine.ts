import Decimal from "decimal.js";

import { get, set } from "statehouse:machine/store@0.1.0";

const KEY = new TextEncoder().encode("sum");
const decoder = new TextDecoder();

export const behavior = {
  async apply(_: Context, input: Input): Promise<string> {
    if (input.tag !== "command") return "";
    const text = decoder.decode(input.val);
    if (text === "wait") Reflect.get(globalThis, "setTimeout")("");
    if (text === "wrong") set(KEY, text as never);
    const sum = new Decimal(await text).plus(decoder.decode(get(KEY)) || 0).toFixed();
    set(KEY, new TextEncoder().encode(sum));
    return sum;
  },

  query: (_: View, zone: Uint8Array): string =>
    new Date().toLocaleString("de-DE", { timeZone: decoder.decode(zone) }),
};
