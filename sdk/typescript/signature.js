// The name and the types of a function. Machines and clients share them.

import { Type, checkMembers, checkType, isObject, objectCodec, t, witName } from "./codec.js";
import { show } from "./json.js";

/** @import { AnyType, Fields, RecordOf } from "./codec.js" */

/**
 * @template {Fields} F
 * @template R
 * @typedef {object} SignatureOptions
 * @property {string} [description]
 * @property {F} [args] The parameters, by name.
 * @property {Type<R, any>} [returns] The type of the answer.
 * @property {AnyType} [throws] The type of the refusals.
 */

/**
 * The name and the types of a command, a query or a hook.
 * @template {Fields} [F={}]
 * @template [R=void]
 */
export class Signature {
  /**
   * @param {string} name
   * @param {SignatureOptions<F, R>} options
   */
  constructor(name, options) {
    this.name = witName(name, "a function");
    if (!isObject(options))
      throw new TypeError(`${name}: expected { args, returns }, found ${show(options)}`);
    const known = ["description", "args", "returns", "throws"];
    for (const [key, value] of Object.entries(options)) {
      const problem = !known.includes(key) ? "is unknown" : value === undefined ? "is undefined" : undefined;
      if (!problem) continue;
      throw new TypeError(
        `${name}: \`${key}\` ${problem}; the options are ${known.join(", ")}, and access for a query`,
      );
    }
    this.description = options.description ?? "";
    this.parameters = checkMembers(options.args ?? {}, `${name}: args`);
    const codec = objectCodec(this.parameters, "an object of arguments", "argument");
    /** @type {Type<RecordOf<F>>} */
    this.args = new Type({ kind: "arguments", ...codec });
    /** @type {Type<R, any>} */
    this.returns = checkType(options.returns ?? t.none, `${name}: returns`, true);
    this.throws =
      options.throws === undefined ? undefined : checkType(options.throws, `${name}: throws`, true);
    if (this.returns.kind === "result" && !this.throws) {
      throw new TypeError(`${name}: returns a result: declare its sides as \`returns\` and \`throws\``);
    }
  }
}
