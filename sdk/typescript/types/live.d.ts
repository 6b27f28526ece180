/* eslint-disable */
// @ts-nocheck
// Written from the JSDoc by `UPDATE=1 tests/typed/typescript/run declarations`.
export const LOADING: LiveState<never>;
/** One call of a stream, with its latest answer. */
export class Subscription {
    constructor(id: string, key: string, decode: (answer: WireAnswer) => unknown);
    state: LiveState<any>;
    listeners: Set<() => void>;
    stream: Stream | undefined;
    id: string;
    bytes: number;
    /** The call's JSON in a request. */
    call(): string;
    /** Replaces a patch with the whole answer. If it does not fit, returns false, and the next request has no hash. */
    expand(answer: WireAnswer): boolean;
    accept(answer: WireAnswer | undefined): void;
    fail(error: StatehouseError): void;
    setStale(isStale: boolean): void;
    forget(stream?: Stream): void;
    notify(): void;
    #private;
}
/** The subscriptions of a client. */
export class Subscriptions {
    constructor(connection: Connection, path: string, lastIndex: () => bigint);
    /** Counts the changes of the user or of their claims. No answer may be kept across one. */
    generation: number;
    closed: AbortSignal;
    /** Calls a listener whenever `generation` may have changed, until the returned function is called. */
    onGeneration(listener: () => void): () => void;
    /** Asks the token function if the open streams may be a former user's, once for the listeners of a render. */
    checkUser(): Promise<unknown> | undefined;
    stateOf(key: string): Readonly<{
        isStale: boolean;
    } & {
        value: any;
        error: undefined;
    } & {
        isLoading: false;
    }> | Readonly<{
        isStale: boolean;
    } & {
        value: undefined;
        error: StatehouseError;
    } & {
        isLoading: false;
    }> | Readonly<{
        isStale: boolean;
    } & {
        value: undefined;
        error: undefined;
        isLoading: true;
    }>;
    /** Returns a function that removes the listener again. */
    add(key: string, decode: (answer: WireAnswer) => unknown, listener: () => void): () => void;
    /** Waits until all answers include the commands that have returned. */
    catchUp(signal: import("./abort.js").Signal): Promise<void>;
    #private;
}
/** A query with its arguments. It costs nothing until a loop, a listener or a React component follows it. */
export class LiveQuery<R> {
    constructor(source: Subscriptions, key: string, decode: (answer: WireAnswer) => R, signal: AbortSignal | undefined);
    /** Two live queries are equal if their `source`, `key` and `signal` are. */
    source: Subscriptions;
    key: string;
    signal: AbortSignal | undefined;
    /** The latest state, while anything follows this query. */
    get state(): LiveState<R>;
    /** Calls a listener with the present state and with each later one, until the returned function is called. */
    subscribe(listener: (state: LiveState<R>) => void): () => void;
    /** Yields the latest answer whenever it has changed. A refusal is an answer, and any other error is thrown. */
    [Symbol.asyncIterator](): AsyncGenerator<LiveAnswer<R>, void, undefined>;
    #private;
}
/** A live query's value, or the error that a single call would throw. */
export type LiveAnswer<R> = {
    value: R;
    error: undefined;
} | {
    value: undefined;
    error: StatehouseError;
};
/** `isLoading` holds until the user's first answer, and `isStale` while the client has lost its stream. */
export type LiveState<R> = Readonly<{
    isStale: boolean;
} & ((LiveAnswer<R> & {
    isLoading: false;
}) | {
    value: undefined;
    error: undefined;
    isLoading: true;
})>;
export type LiveOptions = {
    /** Also runs the query at this interval, from 100 ms to a day. */
    refreshMs?: number | undefined;
    /** Ends loops and listeners. */
    signal?: AbortSignal | undefined;
};
import { Stream } from "./stream.js";
import type { WireAnswer } from "./channel.js";
import { StatehouseError } from "./errors.js";
import type { Connection } from "./connection.js";
