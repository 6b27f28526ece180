// The errors of machines, the test host and clients.

/** The codes of a typed machine's refusals. */
export const TYPED_ERROR = 1;
export const BAD_ARGUMENTS = 2;
export const DUPLICATE_ROW = 3;
export const NOT_READY = 4;
export const ROW_CHANGED = 5;

/** A call that failed. */
export class StatehouseError extends Error {
  /**
   * @param {string} reason
   * @param {string} message
   * @param {{applied?: "no" | "unknown", status?: number | undefined, details?: Record<string, unknown>,
   *   cause?: unknown}} [options]
   */
  constructor(reason, message, options = {}) {
    super(message, options.cause === undefined ? {} : { cause: options.cause });
    this.name = "StatehouseError";
    /** The kind of error, such as `REFUSED`, `INVALID` or `UNAVAILABLE`. */
    this.reason = reason;
    /** Whether any attempt at the command may have been applied. */
    this.applied = options.applied ?? "no";
    /** The HTTP status, if a node answered. */
    this.status = options.status;
    /** The members of the node's problem, such as `code` or `first-revision`. */
    this.details = options.details ?? {};
  }
}

/**
 * A typed error of a machine. The command changed nothing.
 * @template [T=unknown]
 */
export class Refusal extends StatehouseError {
  /**
   * @param {string} type
   * @param {T} data
   * @param {string} json
   * @param {{status?: number, details?: Record<string, unknown>}} [options]
   */
  constructor(type, data, json, options) {
    super("REFUSED", json, options);
    this.name = "Refusal";
    /** The error's type, as in WIT. */
    this.type = type;
    /** The error's value. */
    this.data = data;
  }
}

/** @typedef {ConstructorParameters<typeof StatehouseError>[2]} ErrorOptions */

/** A refusal by a table. Unless the machine catches it, the caller receives it, and nothing is changed. */
export class TableError extends StatehouseError {
  /**
   * @param {number} code
   * @param {string} message
   * @param {ErrorOptions} [options]
   */
  constructor(code, message, options = { details: { code } }) {
    /** @type {Record<number, string>} */
    const reasons = {
      [BAD_ARGUMENTS]: "INVALID",
      [DUPLICATE_ROW]: "DUPLICATE",
      [NOT_READY]: "INDEX_NOT_READY",
    };
    super(reasons[code] ?? "REFUSED", message, options);
    this.code = code;
  }
}

/** Another row has the same values in a unique index. */
export class DuplicateError extends TableError {
  /**
   * The other row's key. Only the machine sees it.
   * @type {unknown}
   */
  key;

  /**
   * @param {string} message
   * @param {ErrorOptions} [options]
   */
  constructor(message, options) {
    super(DUPLICATE_ROW, message, options);
    const parts = /the table (.*?) already has a row with this ([\w-]+(?:, [\w-]+)*)/s.exec(message);
    this.name = "DuplicateError";
    this.table = parts?.[1] ?? "";
    /** The fields of the index, by their names in WIT. */
    this.fields = parts?.[2]?.split(", ") ?? [];
  }
}

/** An index or a count is still being built. The same call can succeed later. */
export class IndexNotReadyError extends TableError {
  /**
   * @param {string} message
   * @param {ErrorOptions} [options]
   */
  constructor(message, options) {
    super(NOT_READY, message, options);
    this.name = "IndexNotReadyError";
  }
}

/** A value that does not fit its type, or text that is not JSON. */
export class CodecError extends TypeError {
  /**
   * @param {string} problem
   * @param {string} [path]
   */
  constructor(problem, path = "") {
    super(path === "" ? problem : `${path.replace(/^\./, "")}: ${problem}`);
    this.name = "CodecError";
    this.problem = problem;
    this.path = path;
  }
}

/** A stored row that cannot be read or converted, or that is of a later version than its table. */
export class RowError extends CodecError {
  /**
   * @param {string} table
   * @param {string} key
   * @param {string} reason
   * @param {unknown} [cause]
   */
  constructor(table, key, reason, cause) {
    super(`cannot read the row ${key.slice(0, 100)} of the table ${table}: ${reason}`);
    this.name = "RowError";
    this.table = table;
    /** The key's JSON, without the quotes if that is a string. */
    this.key = key;
    this.reason = reason;
    if (cause !== undefined) this.cause = cause;
  }
}

/**
 * Prepends a step to the path of a `CodecError`. Returns other errors unchanged.
 * @param {string} step
 * @param {unknown} error
 */
export function within(step, error) {
  return error instanceof CodecError ? new CodecError(error.problem, step + error.path) : error;
}
