/* eslint-disable */
// @ts-nocheck
// Written from the JSDoc by `UPDATE=1 tests/typed/typescript/run declarations`.
/** Ends a lease or a session, also after the client is closed. */
export function remove(connection: Connection, request: Request, options: {
    signal?: AbortSignal | undefined;
    timeoutMs?: number | undefined;
}, owner: User): Promise<void>;
/** A lease of a machine. It is renewed until it is revoked or lost, or the client is closed. */
export class Lease {
    constructor(connection: Connection, path: string, { id, ttlMs, sentAt, user }: {
        id: bigint;
        ttlMs: number;
        sentAt: number;
        user: User;
    });
    /** The id, to pass to the machine's commands. */
    id: bigint;
    /** Aborts when the lease has ended or may have, with a `StatehouseError` as its reason: `NOT_FOUND` if a
     * node says so, `UNAVAILABLE` if no renewal succeeded for the time to live, `CANCELLED` after `revoke`. */
    signal: AbortSignal;
    /** Ends the lease now. One that has already ended is no error. */
    revoke(options?: {
        signal?: AbortSignal | undefined;
        timeoutMs?: number | undefined;
    }): Promise<void>;
    #private;
}
import type { Connection } from "./connection.js";
import type { Request } from "./connection.js";
import type { User } from "./tokens.js";
