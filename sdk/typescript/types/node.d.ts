/* eslint-disable */
// @ts-nocheck
// Written from the JSDoc by `UPDATE=1 tests/typed/typescript/run declarations`.
/** Returns the option `fetch` of a client whose addresses begin with `https://`. */
export function tlsFetch(options: import("node:https").AgentOptions): import("./connection.js").Fetch;
