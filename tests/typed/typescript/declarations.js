// Compares sdk/typescript/types with the declarations that `tsc` wrote to a folder. UPDATE=1 rewrites them.
// Generated clients contain them, so that a project needs no `allowJs`.

import assert from "node:assert/strict";
import * as fs from "node:fs";

const HEAD =
  "/* eslint-disable */\n// @ts-nocheck\n// Written from the JSDoc by `UPDATE=1 tests/typed/typescript/run declarations`.\n";
const [emitted, folder] = process.argv.slice(2);

/** Drops the tags that repeat a declaration, and the type arguments that TypeScript knows only since 5.7. */
const shorten = (text) =>
  text
    .replace(/^ *\/\*\*.*?\*\/\n/gms, (comment) => {
      const [indent] = /^ */.exec(comment);
      const [summary] = comment.trim().slice(3, -2).split(/\s@/);
      const lines = summary.split("\n").map((line) => line.replace(/^ *\*?/, "").trim());
      const kept = lines.filter(Boolean).join(`\n${indent} * `);
      return kept && `${indent}/** ${kept} */\n`;
    })
    .replace(/Uint8Array<\w+>/g, "Uint8Array");

const names = new Set(["client.d.ts", "node.d.ts", "react.d.ts"]);
for (const name of names) {
  const text = HEAD + shorten(fs.readFileSync(`${emitted}/${name}`, "utf8"));
  for (const [, imported] of text.matchAll(/"\.\/(\w+)\.js"/g)) names.add(`${imported}.d.ts`);
  if (process.env.UPDATE) fs.writeFileSync(`${folder}/${name}`, text);
  assert.equal(fs.readFileSync(`${folder}/${name}`, "utf8"), text, `types/${name} is old: set UPDATE=1`);
}
assert.deepEqual(fs.readdirSync(folder).sort(), [...names].sort());
