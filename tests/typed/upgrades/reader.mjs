// Plays the cases of readers.py in the test host.

import { json } from "node:stream/consumers";
import { pathToFileURL } from "node:url";

import { TestHost } from "../../../sdk/typescript/testing.js";

const load = (name) => import(pathToFileURL(`${process.argv[2]}/${name}.mjs`));
const results = [];
for (const { modules, put, get } of await json(process.stdin)) {
  const host = new TestHost(await load(modules[0]), { user: "\x01tables" });
  host.applyJson(put);
  const before = host.queryJson('{"$tables":{}}');
  host.upgrade(await load(modules[1]));
  results.push([before, host.queryJson('{"$tables":{}}'), host.queryJson(get)]);
}
console.log(JSON.stringify(results));
