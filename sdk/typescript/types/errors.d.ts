/* eslint-disable */
// @ts-nocheck
// Written from the JSDoc by `UPDATE=1 tests/typed/typescript/run declarations`.
/** Prepends a step to the path of a `CodecError`. Returns other errors unchanged. */
export function within(step: string, error: unknown): unknown;
/** The codes of a typed machine's refusals. */
export const TYPED_ERROR: 1;
export const BAD_ARGUMENTS: 2;
export const DUPLICATE_ROW: 3;
export const NOT_READY: 4;
export const ROW_CHANGED: 5;
/** A call that failed. */
export class StatehouseError extends Error {
    constructor(reason: string, message: string, options?: {
        applied?: "no" | "unknown";
        status?: number | undefined;
        details?: Record<string, unknown>;
        cause?: unknown;
    });
    /** The kind of error, such as `REFUSED`, `INVALID` or `UNAVAILABLE`. */
    reason: string;
    /** Whether any attempt at the command may have been applied. */
    applied: "no" | "unknown";
    /** The HTTP status, if a node answered. */
    status: number | undefined;
    /** The members of the node's problem, such as `code` or `first-revision`. */
    details: Record<string, unknown>;
}
/** A typed error of a machine. The command changed nothing. */
export class Refusal<T = unknown> extends StatehouseError {
    constructor(type: string, data: T, json: string, options?: {
        status?: number;
        details?: Record<string, unknown>;
    });
    /** The error's type, as in WIT. */
    type: string;
    /** The error's value. */
    data: T;
}
/** A refusal by a table. Unless the machine catches it, the caller receives it, and nothing is changed. */
export class TableError extends StatehouseError {
    constructor(code: number, message: string, options?: ErrorOptions);
    code: number;
}
/** Another row has the same values in a unique index. */
export class DuplicateError extends TableError {
    constructor(message: string, options?: ErrorOptions);
    /** The other row's key. Only the machine sees it. */
    key: unknown;
    table: string;
    /** The fields of the index, by their names in WIT. */
    fields: string[];
}
/** An index or a count is still being built. The same call can succeed later. */
export class IndexNotReadyError extends TableError {
    constructor(message: string, options?: ErrorOptions);
}
/** A value that does not fit its type, or text that is not JSON. */
export class CodecError extends TypeError {
    constructor(problem: string, path?: string);
    problem: string;
    path: string;
}
/** A stored row that cannot be read or converted, or that is of a later version than its table. */
export class RowError extends CodecError {
    constructor(table: string, key: string, reason: string, cause?: unknown);
    table: string;
    /** The key's JSON, without the quotes if that is a string. */
    key: string;
    reason: string;
    cause: unknown;
}
export type ErrorOptions = ConstructorParameters<typeof StatehouseError>[2];
