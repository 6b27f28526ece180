// Follows the blocks of a page of the manual, in their order.
//
// In a console block, each line with `$` is typed into a shell, and must succeed. The lines below it are its
// output, in which `...` stands for any text. A diff is applied to the last file that the text has named, and
// any other block must be a quotation from that file.

import assert from "node:assert/strict";
import * as fs from "node:fs";

import { start, waitFor } from "../typed/typescript/nodes.js";

/** Opens a terminal in a folder. */
export function openShell(folder) {
  const { child, kill } = start("bash", [], folder);
  let output = "";
  child.stdout.setEncoding("utf8").on("data", (text) => (output += text));
  // As in a terminal, Ctrl-C ends the command and not the shell.
  child.stdin.write("exec 2>&1; trap : INT\n");
  const takeOutput = (length = output.length) => {
    const text = output.slice(0, length);
    output = output.slice(length);
    return text;
  };
  /** Waits for a pattern in the unread output, and returns the output up to its end. */
  const read = async (pattern, failure = /^exit code|failed: |FAILED/m) => {
    const found = await waitFor(() => output.match(pattern) ?? (failure.test(output) && assert.fail(output)));
    return takeOutput(found.index + found[0].length);
  };
  const type = (command) => child.stdin.write(`{ ${command}\n} </dev/null; echo "exit code $?"\n`);
  const ended = () => read(/exit code \d+\n/, /(?!)/);
  const run = async (command, code = 0) => {
    type(command);
    const text = await ended();
    assert.ok(text.endsWith(`exit code ${code}\n`), `${command} printed:\n${text}`);
    return text;
  };
  return { type, read, run, ended, takeOutput, interrupt: () => kill("SIGINT") };
}

/** Replaces the one occurrence of a text. */
export function replaced(text, old, replacement) {
  const parts = text.split(old);
  assert.equal(parts.length, 2, `the file must have this once:\n${old}`);
  return parts.join(replacement);
}

export const edit = (file, change) => fs.writeFileSync(file, change(fs.readFileSync(file, "utf8")));

function patched(text, hunk) {
  const without = (sign) => hunk.split("\n").flatMap((line) => (line[0] === sign ? [] : line.slice(1)));
  return replaced(text, without("+").join("\n"), without("-").join("\n"));
}

function patternOf(output) {
  const parts = output.split("...").map((part) => part.trim().replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"));
  return new RegExp(parts.filter(Boolean).join(".*"), "s");
}

/** Returns a function that follows `page` from where it has stopped up to a text. Files are in `folder`. */
export function readerOf(page, folder) {
  const steps = [...page.matchAll(/^```(\w+)\n(.*?)\n```/gms)].flatMap(({ 1: kind, 2: body, index }) => {
    if (kind === "console") {
      const commands = [...body.matchAll(/^\$ (.*)((?:\n(?!\$ ).*)*)/gm)];
      const start = page.indexOf(body, index);
      return commands.map((it) => ({ index: start + it.index, command: it[1], output: patternOf(it[2]) }));
    }
    const name = page
      .slice(0, index)
      .match(/(?<=`)[\w/]+\.(tsx?|toml)(?=`)/g)
      .at(-1);
    return { index, kind, file: `${folder}/${name}`, parts: body.split("\n\n") };
  });
  const flat = (text) => text.replace(/\s+/g, " ");
  return async (shell, text) => {
    const end = text ? page.indexOf(text) : page.length;
    assert.ok(end >= 0, `the page does not say: ${text}`);
    while (steps[0]?.index < end) {
      const { command, output, kind, file, parts } = steps.shift();
      if (command === "npm start") {
        shell.type(command);
        await shell.read(output);
      } else if (command) assert.match(await shell.run(command), output);
      else if (kind === "diff") edit(file, (source) => parts.reduce(patched, source));
      else
        for (const part of parts) assert.ok(flat(fs.readFileSync(file, "utf8")).includes(flat(part)), part);
    }
  };
}
