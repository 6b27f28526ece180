/* eslint-disable */
// @ts-nocheck
// Written from the JSDoc by `UPDATE=1 tests/typed/typescript/run declarations`.
/** Connects. `receive` gets only messages of the latest request. A failure aborts the attempt's scope.
 * `onBytes` is also called for each part of a message. */
export function openChannel(exchange: Exchange, receive: (message: Message) => void, onBytes: () => void): Promise<Channel>;
/** A large answer has `data` in place of `body`, and the channel adds `unpacked`. With `base`, that is a patch. */
export type WireAnswer = {
    id: string;
    hash: string;
    status: number;
    body?: Json;
    data?: string;
    gzip?: boolean;
    base?: string;
    unpacked?: Uint8Array;
};
export type Message = {
    position: string;
    index: string;
    answers: WireAnswer[];
};
/** Sends a request, given as the members of its JSON object. */
export type Channel = (members: string) => void;
import type { Exchange } from "./connection.js";
import type { Json } from "./json.js";
