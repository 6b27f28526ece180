/* eslint-disable */
// @ts-nocheck
// Written from the JSDoc by `UPDATE=1 tests/typed/typescript/run declarations`.
/** The time for which a client acts as one user. */
export class User {
    /** Aborts when the client has another user. */
    ended: Scope;
    /** Unknown until a token function has answered. */
    id: string | undefined;
    token: string | undefined;
    /** Whether a node has refused the token. */
    isRefused: boolean;
    refreshing: Promise<User> | undefined;
}
/** Follows a client's token. */
export class Tokens {
    constructor(token: Token, closed: AbortSignal, timeoutMs: number);
    user: User;
    /** Called when the user has changed, or the program has set another token. */
    listeners: Set<(isOtherUser: boolean) => void>;
    get hasFunction(): boolean;
    /** A function counts as another user, because its token is not known yet. */
    set(source: Token): void;
    /** Asks the token function, and returns the user of its answer. That may be a former one, whose requests fail. */
    ask(): Promise<User>;
    /** Asks for a token in place of a refused one, once for all requests that wait for it. */
    refresh(): Promise<User>;
    #private;
}
/** Returns the present token, or nothing for an anonymous caller. `refresh` says that a node refused the last. */
export type TokenFunction = (request: {
    refresh: boolean;
}) => string | null | undefined | PromiseLike<string | null | undefined>;
export type Token = string | null | undefined | TokenFunction;
import { Scope } from "./abort.js";
