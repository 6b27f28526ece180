// Takes the machine out of the component that componentize-qjs composes.
//
// That tool plugs a second component, whose functions only trap, into the import through which QuickJS loads
// modules during the build. The second component has a memory of its own: each instance would pay for it, and
// nodes of releases up to 0.2 cannot compile calls between two memories. A bundle loads no modules, so the
// import is removed here instead. Every edit replaces one definition with another of its sort, so that all
// indices stay the same. The format is in design/mvp/Binary.md of github.com/WebAssembly/component-model.

const PREAMBLE_BYTES = 8;
const [CORE_INSTANCE, COMPONENT, INSTANCE, ALIAS, CANON, IMPORT] = [2, 4, 5, 6, 8, 10];

/** @typedef {{id: number, body: Buffer}} Section */

/**
 * Returns the machine alone, or `undefined` if the component is not laid out as by componentize-qjs 0.5.
 * @param {Buffer} composed
 */
export function flatten(composed) {
  const inner = sectionsOf(composed).find(({ id }) => id === COMPONENT)?.body;
  if (!inner) return undefined;
  const sections = sectionsOf(inner);
  /** @type {(id: number, text: string) => number} */
  const find = (id, text) => sections.findIndex((each) => each.id === id && each.body.includes(text));

  const imports = sections.filter(({ id }) => id === IMPORT);
  const exit = imports.findIndex(({ body }) => body.includes("wasi:cli/exit@"));
  const loader = find(IMPORT, "local:init/module-loader");
  // QuickJS calls the loader through two functions of a table. These aliases name them.
  const indirect = sections[find(CORE_INSTANCE, "\x07resolve") - 1];
  if (exit < 0 || loader < 0 || indirect?.id !== ALIAS || indirect.body[0] !== 2) return undefined;
  const second = 6 + indirect.body.readUint8(5);
  const aliases = { resolve: indirect.body.subarray(1, second), load: indirect.body.subarray(second) };

  sections[loader] = { id: INSTANCE, body: Buffer.from([1, 1, 0]) };
  for (const [name, alias] of Object.entries(aliases)) {
    const at = find(ALIAS, String.fromCharCode(name.length) + name);
    const lowering = sections[at + 1];
    if (sections[at]?.body[0] !== 1 || lowering?.id !== CANON || lowering.body[0] !== 1) return undefined;
    // Nothing uses this function. It only keeps the index.
    sections[at] = { id: ALIAS, body: Buffer.from([1, 1, 0, exit, 4, ...Buffer.from("exit")]) };
    // The table's entry then calls itself, which traps.
    sections[at + 1] = { id: ALIAS, body: Buffer.from([1, ...alias]) };
  }
  const encoded = sections.flatMap(({ id, body }) => [Buffer.from([id, ...leb128(body.length)]), body]);
  return Buffer.concat([inner.subarray(0, PREAMBLE_BYTES), ...encoded]);
}

/** @param {Buffer} component */
function sectionsOf(component) {
  /** @type {Section[]} */
  const sections = [];
  for (let at = PREAMBLE_BYTES; at < component.length; ) {
    const id = component.readUint8(at++);
    let size = 0;
    for (let shift = 0, byte = 0x80; byte & 0x80; shift += 7) {
      byte = component.readUint8(at++);
      size += (byte & 0x7f) * 2 ** shift;
    }
    sections.push({ id, body: component.subarray(at, at + size) });
    at += size;
  }
  return sections;
}

/**
 * @param {number} value
 * @returns {number[]}
 */
function leb128(value) {
  return value < 0x80 ? [value] : [(value & 0x7f) | 0x80, ...leb128(value >>> 7)];
}
