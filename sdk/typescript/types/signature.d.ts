/* eslint-disable */
// @ts-nocheck
// Written from the JSDoc by `UPDATE=1 tests/typed/typescript/run declarations`.
/** The name and the types of a command, a query or a hook. */
export class Signature<F extends Fields = {}, R = void> {
    constructor(name: string, options: SignatureOptions<F, R>);
    name: string;
    description: string;
    parameters: import("./codec.js").Member[];
    args: Type<RecordOf<F>>;
    returns: Type<R, any>;
    throws: AnyType | undefined;
}
export type SignatureOptions<F extends Fields, R> = {
    description?: string;
    /** The parameters, by name. */
    args?: F;
    /** The type of the answer. */
    returns?: Type<R, any>;
    /** The type of the refusals. */
    throws?: AnyType;
};
import type { Fields } from "./codec.js";
import { Type } from "./codec.js";
import type { RecordOf } from "./codec.js";
import type { AnyType } from "./codec.js";
