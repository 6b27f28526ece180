// Queries in two parts. The access function gets the caller and returns a verdict, and the rest of the query gets
// that verdict instead of the caller. A node runs the parts in separate instances.

import { reading } from "./call.js";
import { TableError } from "./errors.js";
import { fromUtf8, show, toUtf8 } from "./json.js";

/** @import { Call } from "./call.js" */
/** @import { Handler } from "./dispatch.js" */

/** @typedef {(args: any, context: any) => unknown} Part */

/** The code of the refusal. */
export const ACCESS_DENIED = 6;
const VERDICT_BYTES_MAX = 1024;
/** The result of a first part that has granted access. */
const GRANTED = Symbol("granted");

/**
 * Whether JSON keeps a value, apart from its members. A member that is `undefined` equals an absent one.
 * @param {unknown} value
 * @param {boolean} isItem
 */
function isPlain(value, isItem) {
  if (value === undefined) return !isItem;
  if (typeof value === "number") return Number.isFinite(value) && !Object.is(value, -0);
  if (typeof value !== "object") return typeof value === "string" || typeof value === "boolean";
  if (value === null) return true;
  if (Array.isArray(value)) return Object.keys(value).length === value.length;
  return Object.getPrototypeOf(value) === Object.prototype;
}

/**
 * Returns the JSON of a verdict, or refuses the call if the verdict denies access.
 * @param {string} name The query's.
 * @param {unknown} verdict
 */
function encodeVerdict(name, verdict) {
  if (verdict === false || verdict === null || verdict === undefined) {
    throw new TableError(ACCESS_DENIED, `access denied to the query ${name}`);
  }
  // These result from `list.length && isAllowed` or `name && isAllowed`, which mean to deny.
  if (verdict === 0 || verdict === "") {
    throw new TypeError(
      `${name}: its verdict is ${show(verdict)}: return false to deny access, or [${show(verdict)}] to grant it`,
    );
  }
  // The result of `toJSON` is the replacer's argument, so it takes the original from its holder.
  const json = JSON.stringify(verdict, function (key) {
    const value = this[key];
    if (isPlain(value, Array.isArray(this))) return value;
    const shown =
      value?.constructor?.name && typeof value === "object"
        ? `${value.constructor.name} object`
        : show(value);
    throw new TypeError(
      `${name}: JSON cannot hold the ${shown} ${key === "" ? "that is its verdict" : `at \`${key}\` of its verdict`}: ` +
        "return only strings, finite numbers, booleans, arrays and plain objects from the access function",
    );
  });
  const bytes = toUtf8(json);
  if (bytes.length <= VERDICT_BYTES_MAX) return bytes;
  throw new RangeError(
    `${name}: its verdict has ${bytes.length} bytes of JSON, and the limit is ${VERDICT_BYTES_MAX}: ` +
      "return a role or an id, and read the rows in the query",
  );
}

/**
 * Runs the rest of a query, with the verdict in its context and without a caller.
 * @param {Call} call
 * @param {string} name
 * @param {Part} rest
 * @param {unknown} args
 * @param {object} context
 * @param {Uint8Array} verdict
 */
function runRest(call, name, rest, args, context, verdict) {
  const refuse = (/** @type {string} */ subject) => () => {
    const remedy = "return what it needs from the access function, and read `context.access`";
    throw new TypeError(
      `the query ${name} is shared between callers, so it has no \`${subject}\`: ${remedy}`,
    );
  };
  const shared = Object.create(Object.getPrototypeOf(context), {
    ...Object.getOwnPropertyDescriptors(context),
    access: { value: JSON.parse(fromUtf8(verdict)), enumerable: true },
  });
  const { host } = call;
  const profile = { roles: refuse("roles"), claims: refuse("claims") };
  call.host = { ...host, identity: { user: refuse("user") }, profile };
  try {
    return rest(args, shared);
  } finally {
    call.host = host;
  }
}

/**
 * Returns a handler that runs the part of the query which the host asks for.
 * @param {Handler} rest
 * @param {Part} access
 * @returns {Handler}
 */
export function withAccess({ signature, run, encodeAnswer }, access) {
  const { name } = signature;
  return {
    signature,
    hasAccess: true,
    run(args, context) {
      const call = reading(name);
      const host = call.host.access;
      if (!host) throw withoutImport(name);
      const verdict = host.currentVerdict();
      if (verdict) return runRest(call, name, run, args, Object(context), verdict);
      host.grantAccess(encodeVerdict(name, access(args, context)));
      return GRANTED;
    },
    encodeAnswer: (answer) => (answer === GRANTED ? "" : encodeAnswer(answer)),
  };
}

/**
 * Returns the exported value of a query with an access function. Its `run` takes the verdict from the calling
 * function, since the two parts must not share an instance.
 * @param {Part} rest
 */
export function calledWithVerdict(rest) {
  const callee = {
    /** @type {(args: unknown, context: object, ...given: unknown[]) => unknown} */
    run(args, context, ...given) {
      const call = reading("a query with an access function");
      const name = call.machine.exported.get(callee)?.signature.name ?? "(not exported)";
      if (given.length === 0) {
        const remedy = "decide about access first, and write `run(args, context, verdict)`";
        throw new TypeError(
          `the query ${name} has an access function, which \`run\` does not call: ${remedy}`,
        );
      }
      return runRest(call, name, rest, args, context, encodeVerdict(name, given[0]));
    },
  };
  return callee;
}

/** @param {string} name */
function withoutImport(name) {
  return new TypeError(
    `the query ${name} has an access function, but the build has left out the interface \`access\`: ` +
      "use statehouse 0.6.0 or later, and run `statehouse module update`",
  );
}

/**
 * Checks that a component imports `access` exactly if a query needs it. The build can only guess that from the
 * source, so it tries the other way after an error that names the interface.
 * @param {Iterable<Handler>} queries
 * @param {boolean} isImported
 */
export function checkImport(queries, isImported) {
  const first = [...queries].find(({ hasAccess }) => hasAccess);
  if (first && !isImported) throw withoutImport(first.signature.name);
  if (!first && isImported) {
    throw new TypeError("no query has an access function, but the build has added the interface `access`");
  }
}
