// Writes a machine's interface as WIT.

import { show } from "./json.js";

/** @import { AnyType, Definition, Member } from "./codec.js" */
/** @import { Signature } from "./signature.js" */
/** @typedef {Signature<any, any>} AnySignature */

/**
 * @typedef {object} Interface
 * @property {string} package
 * @property {string} description
 * @property {AnySignature[]} commands
 * @property {AnySignature[]} queries
 * @property {AnySignature[]} hooks
 * @property {AnyType | undefined} event
 */

const KEYWORDS = new Set(
  `as async bool borrow char constructor enum error-context export f32 f64 flags from func future import include
  interface list map option own package record resource result s16 s32 s64 s8 static stream string tuple type
  u16 u32 u64 u8 use variant with world`.split(/\s+/),
);

/** WIT refuses control characters, marks of direction and deprecated characters, even in comments. */
const FORBIDDEN =
  // biome-ignore lint/suspicious/noControlCharactersInRegex: it searches for them
  /[\0-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\u17b4\u17b5\u0f77\u0f79\u0149\u0673\u17a3\u17a4]/;

/** @param {string} name */
function identifier(name) {
  return KEYWORDS.has(name) ? `%${name}` : name;
}

/**
 * @param {unknown} description
 * @param {string} owner
 */
function comment(description, owner) {
  if (typeof description !== "string") {
    throw new TypeError(`${owner}: a description is a string, not ${show(description)}`);
  }
  const lines = description === "" ? [] : description.split(/\r\n?|\n/);
  const forbidden = FORBIDDEN.exec(lines.join(""))?.[0].charCodeAt(0);
  if (forbidden !== undefined) {
    const code = forbidden.toString(16).toUpperCase().padStart(4, "0");
    throw new TypeError(`${owner}: the description has U+${code}, which WIT does not allow: remove it`);
  }
  return lines.map((line) => `/// ${line}`.trimEnd());
}

/** @param {string[]} lines */
function indent(lines) {
  return lines.map((line) => `  ${line}`);
}

/**
 * Returns the named types that these types mention.
 * @param {AnyType[]} types
 * @returns {Definition[]}
 */
function mentioned(types) {
  return types.flatMap((type) => (type.definition ? [type.definition] : mentioned(type.children)));
}

/** @param {{members: Member[]}} definition */
function typesOfMembers({ members }) {
  return members.map((member) => member.type);
}

/** @param {AnySignature} signature */
function typesOfFunction({ parameters, returns, throws }) {
  return [...typesOfMembers({ members: parameters }), returns, ...(throws ? [throws] : [])];
}

/**
 * Returns all named types that these types contain, in the order of their declarations.
 * @param {AnyType[]} types
 */
function reachable(types) {
  const found = new Set(mentioned(types));
  /** @type {Map<string, Definition>} */
  const byName = new Map();
  for (const definition of found) {
    const name = definition.name.toLowerCase();
    if (byName.has(name)) throw new TypeError(`two types are named ${name}: declare it once, or rename one`);
    byName.set(name, definition);
    for (const inner of mentioned(typesOfMembers(definition))) found.add(inner);
  }
  return [...found].sort((a, b) => a.order - b.order);
}

/** @param {Definition} definition */
function definitionLines({ kind, name, description, members }) {
  if (kind === "type") return [`type ${name} = string;`];
  const lines = members.flatMap((member) => {
    const wit = member.type.wit(identifier);
    const type = kind === "record" ? `: ${wit}` : wit === "_" ? "" : `(${wit})`;
    return [
      ...comment(member.type.description, `${name}.${member.key}`),
      `${identifier(member.name)}${type},`,
    ];
  });
  return [...comment(description, name), `${kind} ${identifier(name)} {`, ...indent(lines), "}"];
}

/**
 * @param {AnySignature} signature
 * @param {(name: string) => string} spell
 */
function functionLines({ name, description, parameters, returns, throws }, spell) {
  const answer = returns.wit(spell);
  const sides = [answer, throws?.wit(spell)];
  while (sides.at(-1) === "_") sides.pop();
  const result = !throws ? answer : sides.length === 0 ? "result" : `result<${sides.join(", ")}>`;
  const lines = parameters.flatMap((parameter) => [
    ...comment(parameter.type.description, `${name}: ${parameter.key}`),
    `${identifier(parameter.name)}: ${parameter.type.wit(spell)},`,
  ]);
  const end = result === "_" ? ");" : `) -> ${result};`;
  return [...comment(description, name), `${identifier(name)}: func(`, ...indent(lines), end];
}

/**
 * @param {string} name
 * @param {string[]} lines
 */
function block(name, lines) {
  return lines.length === 0 ? [] : ["", `interface ${name} {`, ...indent(lines), "}"];
}

/**
 * @param {AnySignature[]} functions
 * @param {(definition: Definition) => string} home Returns the interface that declares a type.
 */
function functionsLines(functions, home) {
  const used = [...new Set(mentioned(functions.flatMap(typesOfFunction)))];
  // Types and functions share the names of an interface, so a type may need an alias.
  const functionNames = new Set(functions.map(({ name }) => name.toLowerCase()));
  const taken = new Set([...functionNames, ...used.map(({ name }) => name.toLowerCase())]);
  /** @type {Map<string, string>} */
  const aliases = new Map();
  const uses = used.map((definition) => {
    const { name } = definition;
    if (!functionNames.has(name.toLowerCase())) return `use ${home(definition)}.{${identifier(name)}};`;
    let alias = name.toLowerCase();
    while (taken.has(alias)) alias += "-type";
    taken.add(alias);
    aliases.set(name, alias);
    return `use ${home(definition)}.{${identifier(name)} as ${alias}};`;
  });
  const spell = (/** @type {string} */ name) => aliases.get(name) ?? identifier(name);
  return [...uses, ...functions.flatMap((signature) => functionLines(signature, spell))];
}

/**
 * Returns the WIT of an interface, or throws if it has a mistake.
 * @param {Interface} machine
 */
export function toWit({ package: name, description, commands, queries, hooks, event }) {
  const types = [...commands, ...queries, ...hooks].flatMap(typesOfFunction);
  const definitions = reachable(event ? [...types, event] : types);
  // Interfaces cannot use each other's types, so an event inside another type is declared beside it.
  const isNested = mentioned(definitions.flatMap(typesOfMembers)).some(
    (inner) => inner === event?.definition,
  );
  const separate = isNested ? undefined : event?.definition;
  const home = (/** @type {Definition} */ definition) => (definition === separate ? "events" : "types");
  const eventUses = new Set(mentioned(separate ? typesOfMembers(separate) : event ? [event] : []));
  const lines = [
    ...comment(description, "the machine"),
    `package ${name.replace(/^([^:]+):([^@]+)/, (_, space, id) => `${identifier(space)}:${identifier(id)}`)};`,
    ...block("types", definitions.filter((definition) => definition !== separate).flatMap(definitionLines)),
    ...block("commands", functionsLines(commands, home)),
    ...block("queries", functionsLines(queries, home)),
    ...block("hooks", functionsLines(hooks, home)),
    ...block("events", [
      ...Array.from(eventUses, (definition) => `use types.{${identifier(definition.name)}};`),
      ...(separate ? definitionLines(separate) : []),
    ]),
  ];
  return `${lines.join("\n")}\n`;
}
