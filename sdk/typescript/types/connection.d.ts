/* eslint-disable */
// @ts-nocheck
// Written from the JSDoc by `UPDATE=1 tests/typed/typescript/run declarations`.
/** Whether this is a page or its worker. */
export function isBrowser(): boolean;
/** Aborts a scope when a browser's network changes, which it knows long before a connection times out. */
export function abortWithNetwork(scope: Scope): void;
/** Returns the time that a body may take on a slow link, in whole seconds as milliseconds. */
export function uploadMs(body?: string | Uint8Array): number;
/** Reads a node's problem, or whatever a proxy sent instead. */
export function problemOf(text: string, status: number): ForeignResponse;
/** Describes a failure of the network. */
export function networkProblem(error: any, address: string): Problem;
export function checkMs(ms: unknown, name: string): number;
/** Whether a session has stored a refusal that will pass. */
export function needsNewNumber({ reason, retryAfterMs, details }: Problem): boolean;
export function jsonOf(bytes: Uint8Array): any;
/** Converts a problem to the error that users see. */
export function publicError({ reason, message, status, details, cause }: Problem, isInDoubt: boolean): StatehouseError;
/** Returns the error of a call. Its `applied` is about all attempts. */
export function finalError(error: unknown, { isInDoubt, last, signal }: Attempts): unknown;
/** One attempt at one node. */
export const DIGITS: RegExp;
/** A node writes to a stream at least every four seconds, so after this time it has missed two turns. */
export const SILENCE_MS: 9000;
/** A failed attempt. */
export class Problem extends StatehouseError {
    constructor(reason: string, message: string, mayRetry: boolean, options?: ConstructorParameters<typeof StatehouseError>[2]);
    mayRetry: boolean;
    /** The response, from which a typed error is read exactly. */
    text: string;
    /** The pause after which a limit on the rate or an unfinished index may have passed; otherwise 0. */
    retryAfterMs: number;
}
/** A response that is not a node's own. A proxy may send any status after a node has applied the request. */
export class ForeignResponse extends Problem {
    constructor(text: string, status: number);
}
/** The attempts of one call, and what they have shown. */
export class Attempts {
    constructor(signal: import("./abort.js").Signal, user: User, timeoutMs?: number);
    /** Whether an attempt may have been applied. Queries never set it. */
    isInDoubt: boolean;
    /** Whether all attempts need the claims of `token`, so that a command cannot reach another organization. */
    keepsClaims: boolean;
    failures: number;
    logins: number;
    last: Problem | undefined;
    deadline: number;
    signal: import("./abort.js").Signal;
    user: User;
    /** The token at the moment of the call. */
    token: string | undefined;
    /** Waits as long as a node has asked, or throws its problem if too little time would remain. */
    waitAfter(problem: Problem): Promise<void>;
    checkUser(): void;
}
/** The nodes of a cluster, and the credentials for them. */
export class Connection {
    constructor({ addresses, token, user, password, timeoutMs, attemptTimeoutMs, fetch }: ConnectionOptions);
    /** Aborts when the client is closed. */
    closed: AbortSignal;
    timeoutMs: number;
    attemptTimeoutMs: number;
    tokens: Tokens;
    setToken(token: Token): void;
    /** Asks the token function, if there is one, and returns the user and the token. */
    askForToken({ signal }: Attempts, refresh?: boolean): Promise<import("./tokens.js").Caller>;
    close(hint?: string): void;
    /** Runs a call within its time, and converts its failure to the error that users see. */
    call<T>({ signal, timeoutMs }: {
        signal?: AbortSignal | undefined;
        timeoutMs?: number | undefined;
    }, run: (attempts: Attempts) => Promise<T>, owner?: User): Promise<T>;
    /** Repeats an attempt until it succeeds, its failure is final, or the signal aborts. */
    retry<T>(attempts: Attempts, attempt: () => Promise<T>): Promise<T>;
    /** Waits before the next attempt, or throws the error if there is to be none. Each node is tried once
     * before the first pause. */
    backOff(attempts: Attempts, error: unknown): Promise<void>;
    /** Sends a request once. */
    send(attempts: Attempts, request: Request, isCommand?: boolean): Promise<Answer>;
    /** Logs in if necessary, and prepares one attempt at the current node. */
    prepare(attempts: Attempts, request: Request): Promise<Exchange>;
    /** Makes one attempt that several calls wait for, so that none of them can cancel it. */
    sendShared(request: Request, user?: User): Promise<any>;
    #private;
}
export type ConnectionOptions = {
    /** The nodes' HTTP addresses, as a list or with commas. */
    addresses: string | readonly string[];
    /** A token, or a function that is asked for it before each call. */
    token?: Token;
    /** With `password`. The client logs in again when its token ends. */
    user?: string | undefined;
    password?: string | undefined;
    /** The limit of a call with all its attempts (30 seconds). */
    timeoutMs?: number | undefined;
    /** How long an attempt waits for a silent node (6 seconds). */
    attemptTimeoutMs?: number | undefined;
    /** Replaces the global `fetch`, as `tlsFetch` of `node.js` does. */
    fetch?: Fetch | undefined;
};
export type Fetch = (url: string, init: {
    method: string;
    headers: Headers;
    body?: any;
    signal: AbortSignal;
    redirect: "manual";
}) => Promise<Response>;
export type Request = {
    method: "GET" | "POST" | "DELETE";
    path: string;
    /** A string is JSON. */
    body?: string | Uint8Array;
    headers?: Record<string, string>;
    attemptTimeoutMs?: number;
    /** The members of a node's answer, for a login, a lease or a session. */
    fields?: Record<string, RegExp>;
    /** For a command or a query, which may travel in a batch. */
    batches?: import("./batch.js").Batches;
};
export type Answer = {
    status: number;
    index?: string | null;
    bytes: Uint8Array;
};
/** One attempt at one node. */
export type Exchange = {
    scope: Scope;
    token: string | undefined;
    /** The request's address as a WebSocket, in a browser. */
    socketUrl: string | undefined;
    /** The size of the parts in which a socket is to receive long messages. */
    partBytes: number;
    /** Starts a stream. */
    open: (body?: string, signal?: AbortSignal) => Promise<Response>;
    /** Makes a call. */
    read: (noteDoubt: () => void) => Promise<Answer>;
    /** Chooses the node and the token of the next attempt. */
    failed: (error: unknown) => Problem;
};
import { Scope } from "./abort.js";
import { StatehouseError } from "./errors.js";
import type { User } from "./tokens.js";
import { Tokens } from "./tokens.js";
import type { Token } from "./tokens.js";
