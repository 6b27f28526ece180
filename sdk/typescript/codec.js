// Types as values: each one reads and writes its JSON, and knows its WIT. Machines and clients share them.
//
// A component interprets this code, and pays for each call and each step of an iterator with fuel. So the loops
// over lists and fields use indexes.

import { CodecError, Refusal, within } from "./errors.js";
import * as everyday from "./everyday.js";
import {
  mismatch,
  numberText,
  DUPLICATE,
  ORDER,
  isJsonObject,
  numberOf,
  formatF32,
  fromBase64,
  parse,
  parseF32,
  show,
  toBinary,
  textToBinary,
} from "./json.js";
import { surplus } from "./options.js";

/** @import { Json } from "./json.js" */

/** @typedef {Type<any, any>} AnyType */
/** @typedef {Record<string, AnyType>} Fields */

/**
 * The TypeScript type of a type's values: `Infer<typeof Booking>`.
 * @template S
 * @typedef {S extends Type<infer T, any> ? T : never} Infer
 */

/**
 * The values of a record. Options may be left out.
 * @template F
 * @typedef {Flat<
 *   {-readonly [K in keyof F as undefined extends Infer<F[K]> ? never : K]: Infer<F[K]>} &
 *   {-readonly [K in keyof F as undefined extends Infer<F[K]> ? K : never]?: Infer<F[K]>}>} RecordOf
 */

/**
 * @template T
 * @typedef {{[K in keyof T]: T[K]} & {}} Flat
 */

/**
 * The values of a variant.
 * @template F
 * @typedef {{
 *   [K in keyof F]: [Infer<F[K]>] extends [void] ? {tag: K} : {tag: K, value: Infer<F[K]>}
 * }[keyof F]} VariantOf
 */

/**
 * A case of a variant as the arguments of a function.
 * @template F
 * @typedef {{
 *   [K in keyof F]: [Infer<F[K]>] extends [void] ? [tag: K] : [tag: K, value: Infer<F[K]>]
 * }[keyof F]} CaseOf
 */

/**
 * The names of an enum or of flags: a list, or an object with a description for each.
 * @template {string} N
 * @typedef {readonly N[] | Record<N, string>} Names
 */

/** @typedef {{key: string, name: string, type: AnyType}} Member `key` is JavaScript's name, `name` WIT's. */

/**
 * @typedef {object} Definition A named type.
 * @property {string} kind
 * @property {string} name
 * @property {string} description
 * @property {Member[]} members
 * @property {number} order
 */

/**
 * `strict` refuses unknown fields, flags and cases. So do `edit`, which fills in defaults, and `task`, which also
 * accepts former names. `row` does both, and ignores unknown fields and flags. `answer` also reads an unknown
 * case as `$unknown`.
 * @typedef {"strict" | "edit" | "task" | "row" | "answer"} Mode
 */

/**
 * @template T
 * @typedef {object} Parts
 * @property {string} kind
 * @property {(json: Json, mode: Mode) => T} read
 * @property {(value: unknown) => string} write
 * @property {AnyType[]} [children]
 * @property {Definition | undefined} [definition]
 * @property {string} [description]
 * @property {string[]} [formerNames]
 * @property {string | undefined} [defaultJson]
 */

const WIT_NAME = /^(?:[a-z][a-z0-9]*|[A-Z][A-Z0-9]*)(?:-(?:[a-z0-9]+|[A-Z0-9]+))*$/;
const INTEGER = /^(?:0|-?[1-9]\d{0,19})$/;
const FLAGS_MAX = 32;
/** The tag of a case that a newer machine added. */
const UNKNOWN = "$unknown";

let definitions = 0;
let isWritingRow = false;
let isWritingOutput = false;
/** The keys of the optional fields of all records and arguments. */
const optionalKeys = new Set();

/**
 * A type of WIT, with the values `T`.
 * @template T
 * @template {unknown[]} [A=[data: T]]
 */
export class Type {
  /** @param {Parts<T>} parts */
  constructor(parts) {
    this.kind = parts.kind;
    this.read = parts.read;
    this.write = parts.write;
    this.children = parts.children ?? [];
    this.definition = parts.definition;
    this.description = parts.description ?? "";
    this.formerNames = parts.formerNames ?? [];
    this.defaultJson = parts.defaultJson;
  }

  /**
   * Returns the same type for a field or a task's parameter that was renamed.
   * @param {[string, ...string[]]} names The former names, oldest first.
   * @returns {Type<T, A>}
   */
  formerly(...names) {
    const formerNames = [...this.formerNames, ...names.map((name) => witName(name, "formerly"))];
    return new Type({ ...this, formerNames });
  }

  /**
   * Returns the same type for a field or a task's parameter that stored rows or waiting calls may lack.
   * @param {T} value
   * @returns {Type<T, A>}
   */
  default(value) {
    if (this.kind === "option") {
      throw new TypeError(`${this.wit()} has no default, since an absent value is none: remove t.option`);
    }
    return new Type({ ...this, defaultJson: this.encode(value, "default") });
  }

  /**
   * Returns the same type with a description, for a field, a case or a parameter.
   * @param {string} description
   * @returns {Type<T, A>}
   */
  describe(description) {
    return new Type({ ...this, description });
  }

  /**
   * Returns a value's JSON.
   * @param {T} value
   * @param {string} [path] The value's name in errors.
   */
  encode(value, path = "value") {
    return writeAt(path, this, value);
  }

  /**
   * Returns the value of JSON.
   * @param {string} text
   * @param {Mode} [mode]
   * @param {string} [path] The value's name in errors.
   * @returns {T}
   */
  decode(text, mode = "strict", path = "value") {
    try {
      return this.read(parse(text), mode);
    } catch (error) {
      throw within(path, error);
    }
  }

  /**
   * Returns an error for a command or query to throw. For a variant it takes the tag and the value.
   * @param {A} args
   * @returns {Refusal<T>}
   */
  refusal(...args) {
    const data = /** @type {T} */ (this.kind === "variant" ? caseOf(args[0], args[1]) : args[0]);
    return new Refusal(this.wit(), data, this.encode(data, "error"));
  }

  /**
   * Whether an error is a refusal of this type.
   * @param {unknown} error
   * @returns {error is Refusal<T>}
   */
  isRefusal(error) {
    return error instanceof Refusal && error.type === this.wit();
  }

  /**
   * Returns the type as WIT writes it.
   * @param {(name: string) => string} [spell] Returns the identifier of a named type.
   * @returns {string}
   */
  wit(spell) {
    const { definition } = this;
    if (definition)
      return spell?.(definition.name) ?? (definition.kind === "type" ? this.kind : definition.name);
    if (this.kind === "bytes") return "list<u8>";
    const children = this.children.map((child) => child.wit(spell));
    while (children.at(-1) === "_") children.pop();
    return children.length === 0 ? this.kind : `${this.kind}<${children.join(", ")}>`;
  }
}

/**
 * Returns the JSON of a row. Unlike the canonical form, it has the entries of each `Map` in their order.
 * @param {AnyType} type
 * @param {unknown} value
 * @param {string} path
 */
export function encodeRow(type, value, path) {
  isWritingRow = true;
  try {
    return writeAt(path, type, value);
  } finally {
    isWritingRow = false;
  }
}

/**
 * Returns the JSON of an answer or an event, without the undeclared properties that are optional in another record.
 * A spread brings these only when they have a value, so refusing them would depend on the data.
 * @param {AnyType} type
 * @param {unknown} value
 * @param {string} path
 */
export function encodeOutput(type, value, path) {
  isWritingOutput = true;
  try {
    return type.encode(value, path);
  } finally {
    isWritingOutput = false;
  }
}

/**
 * @param {unknown} tag
 * @param {unknown} value
 */
function caseOf(tag, value) {
  return value === undefined ? { tag } : { tag, value };
}

/**
 * @param {string | number} step
 * @param {AnyType} type
 * @param {Json} json
 * @param {Mode} mode
 */
function readAt(step, type, json, mode) {
  try {
    return type.read(json, mode);
  } catch (error) {
    throw within(typeof step === "number" ? `[${step}]` : `.${step}`, error);
  }
}

/**
 * @param {string | number} step
 * @param {AnyType} type
 * @param {unknown} value
 * @returns {string}
 */
function writeAt(step, type, value) {
  try {
    return type.write(value);
  } catch (error) {
    throw within(typeof step === "number" ? `[${step}]` : `.${step}`, error);
  }
}

/**
 * Throws if a container has a property besides its items, as after `map[key] = value`.
 * @param {object} value
 * @param {{name: string, prototype: object}} container
 * @param {number} indexes The number of properties that are items.
 * @param {string} remedy
 */
function refuseProperty(value, container, indexes, remedy) {
  if (Object.values(value).length <= indexes) return;
  // A subclass may have fields, and so has the match of a regular expression.
  if (Object.getPrototypeOf(value) !== container.prototype || ("input" in value && "groups" in value)) return;
  const key = show(Object.keys(value)[indexes]);
  throw new CodecError(`the property ${key} of this ${container.name} would be lost: ${remedy}`);
}

/**
 * @param {string} noun
 * @param {unknown} found
 * @param {Map<unknown, Member>} known
 */
function unknown(noun, found, known, remedy = "") {
  const names = known.size === 0 ? "there are none" : `expected one of ${[...known.keys()].join(", ")}`;
  return new CodecError(`unknown ${noun} ${show(found)}: ${names}${remedy}`);
}

/**
 * Checks that JSON is an object without duplicate keys.
 * @param {Json} json
 * @param {string} expected
 */
function objectOf(json, expected) {
  if (!isJsonObject(json)) throw mismatch(expected, json);
  if (json[DUPLICATE] !== undefined) throw new CodecError(`duplicate key ${show(json[DUPLICATE])}`);
  return json;
}

/**
 * @param {unknown} value
 * @returns {value is Record<string, unknown>}
 */
export function isObject(value) {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/**
 * Converts `camelCase` to WIT's `kebab-case`. A name with a hyphen or a first capital is taken as it is.
 * @param {unknown} key
 * @param {string} place
 */
export function witName(key, place) {
  const isCamel = typeof key === "string" && /^[a-z][a-zA-Z0-9]*$/.test(key);
  const name = isCamel
    ? key
        .replace(/([a-z0-9])([A-Z])/g, "$1-$2")
        .replace(/([A-Z])([A-Z][a-z])/g, "$1-$2")
        .toLowerCase()
    : key;
  if (typeof name === "string" && WIT_NAME.test(name)) return name;
  throw new TypeError(`${place}: ${show(key)} cannot be a name: write it like nickName or "nick-name"`);
}

/**
 * Checks a type in a declaration.
 * @param {unknown} type
 * @param {string} place
 * @param {boolean} [mayBeNone]
 * @param {boolean} [isField]
 * @returns {AnyType}
 */
export function checkType(type, place, mayBeNone = false, isField = false) {
  if (!(type instanceof Type)) {
    throw new TypeError(`${place}: expected a type such as t.string, found ${show(type)}`);
  }
  if (type.kind === "_" && !mayBeNone) throw new TypeError(`${place}: t.none has no value: use t.option`);
  if (!isField && (type.formerNames.length > 0 || type.defaultJson !== undefined)) {
    const places = "the whole type of a record's field or of a task's parameter";
    throw new TypeError(`${place}: \`formerly\` and \`default\` have no effect here, only on ${places}`);
  }
  return type;
}

/**
 * @param {unknown} fields
 * @param {string} place
 * @param {boolean} [mayBeNone]
 * @returns {Member[]}
 */
export function checkMembers(fields, place, mayBeNone) {
  if (!isObject(fields) || fields instanceof Type) {
    const found = fields instanceof Type ? "a type" : show(fields);
    throw new TypeError(`${place}: expected an object such as { name: t.string }, found ${found}`);
  }
  const names = new Set();
  return Object.entries(fields).map(([key, declared]) => {
    const name = witName(key, place);
    const type = checkType(declared, `${place}: ${key}`, mayBeNone, !mayBeNone);
    for (const each of [name, ...type.formerNames]) {
      if (names.has(each.toLowerCase())) throw new TypeError(`${place}: duplicate name ${each}`);
      names.add(each.toLowerCase());
    }
    return { key, name, type };
  });
}

/**
 * @param {string} kind
 * @param {string} name
 * @param {unknown} fields
 * @param {string} [description]
 * @returns {Definition}
 */
function define(kind, name, fields, description = "") {
  const wit = witName(name, `t.${kind}`);
  const members = checkMembers(fields, `${kind} ${wit}`, kind !== "record");
  if (members.length === 0 && kind !== "record") {
    throw new TypeError(`${kind} ${wit} is empty: WIT needs at least one member`);
  }
  return { kind, name: wit, description, members, order: definitions++ };
}

/**
 * @param {string} kind
 * @param {string} name
 * @param {Names<string>} names
 * @param {string} [description]
 */
function defineNames(kind, name, names, description) {
  const pairs = Array.isArray(names) ? names.map((key) => [key, ""]) : Object.entries(names ?? {});
  const twice = pairs.find(([key], at) => pairs.findIndex(([other]) => other === key) !== at);
  if (twice) throw new TypeError(`${kind} ${name}: duplicate name ${twice[0]}`);
  const fields = Object.fromEntries(pairs.map(([key, text]) => [key, none.describe(text)]));
  return define(kind, name, fields, description);
}

/** @param {Member[]} members */
function index(members) {
  /** @type {Map<unknown, Member>} */
  const byKey = new Map(members.map((member) => [member.key, member]));
  /** @type {Map<unknown, Member>} */
  const byName = new Map(members.map((member) => [member.name, member]));
  return { byKey, byName };
}

/**
 * The type of an absent value: a case without one, or an error without details.
 * @type {Type<void, []>}
 */
const none = new Type({
  kind: "_",
  read(json, mode) {
    if (json !== null && mode !== "answer") throw mismatch("null", json);
  },
  write(value) {
    if (value !== undefined && value !== null) throw mismatch("no value, since none is declared", value);
    return "null";
  },
});

/**
 * A type whose values are the same in JavaScript and in JSON.
 * @template T
 * @param {string} kind
 * @param {(value: unknown) => value is T} accepts
 * @returns {Type<T>}
 */
function plain(kind, accepts) {
  /** @param {unknown} value */
  const read = (value) => {
    if (accepts(value)) return value;
    const isBroken = typeof value === "string" && !isText(value);
    throw mismatch(isBroken ? `${kind} without lone surrogates` : kind, value);
  };
  return new Type({ kind, read, write: (value) => JSON.stringify(read(value)) });
}

/**
 * @param {unknown} value
 * @returns {value is string}
 */
export function isText(value) {
  return typeof value === "string" && /** @type {any} */ (value).isWellFormed();
}

/**
 * @param {unknown} value
 * @returns {value is string}
 */
function isChar(value) {
  return isText(value) && value.length <= 2 && Array.from(value).length === 1;
}

/**
 * @param {string} kind
 * @param {number} min
 * @param {number} max
 * @returns {Type<number>}
 */
function integer(kind, min, max) {
  const expected = `${kind} (${min} to ${max})`;
  return new Type({
    kind,
    read(json) {
      if (typeof json === "number" && json % 1 === 0 && json >= min && json <= max) return json;
      throw mismatch(expected, json);
    },
    write(value) {
      if (typeof value === "number" && value % 1 === 0 && value >= min && value <= max) return `${value}`;
      throw mismatch(expected, value);
    },
  });
}

/**
 * @param {string} kind
 * @param {bigint} min
 * @param {bigint} max
 * @returns {Type<bigint>}
 */
function bigInteger(kind, min, max) {
  const expected = `${kind} (${min} to ${max})`;
  return new Type({
    kind,
    read(json) {
      const text = typeof json === "string" ? json : numberText(json);
      const value = text !== undefined && INTEGER.test(text) ? BigInt(text) : undefined;
      if (value !== undefined && value >= min && value <= max) return value;
      throw mismatch(expected, json);
    },
    write(value) {
      const isExact = typeof value === "bigint" || (typeof value === "number" && Number.isSafeInteger(value));
      if (isExact && value >= min && value <= max) return `"${value}"`;
      throw mismatch(`${expected} as a bigint`, value);
    },
  });
}

/**
 * @param {string} kind
 * @param {(text: string) => number} fromText
 * @param {(value: number) => number} round
 * @param {(value: number) => string} format
 * @returns {Type<number>}
 */
function float(kind, fromText, round, format) {
  return new Type({
    kind,
    read(json) {
      if (json === "NaN" || json === "Infinity" || json === "-Infinity") return Number(json);
      const text = numberText(json);
      if (text === undefined) throw mismatch(kind, json);
      const value = fromText(text);
      if (!Number.isFinite(value)) throw mismatch(`a number within the range of ${kind}`, json);
      return value;
    },
    write(value) {
      if (typeof value !== "number") throw mismatch(kind, value);
      if (!Number.isFinite(value)) return `"${value}"`;
      const rounded = round(value);
      if (!Number.isFinite(rounded)) throw mismatch(`a number within the range of ${kind}`, value);
      if (rounded === 0) return Object.is(rounded, -0) ? "-0.0" : "0";
      return format(rounded);
    },
  });
}

/** @type {Type<Uint8Array>} */
const bytes = new Type({
  kind: "bytes",
  read(json) {
    const value = typeof json === "string" ? fromBase64(json) : undefined;
    if (value === undefined) throw mismatch("list<u8> as padded base64", json);
    return value;
  },
  write(value) {
    if (!(value instanceof Uint8Array)) throw mismatch("list<u8> as a Uint8Array", value);
    return `"${btoa(toBinary(value))}"`;
  },
});

/**
 * An array.
 * @template T
 * @param {Type<T, any>} item
 * @returns {Type<T[]>}
 */
function list(item) {
  if (checkType(item, "t.list").kind === "u8") throw new TypeError("t.list(t.u8): use t.bytes");
  const expected = `list<${item.wit()}>`;
  return new Type({
    kind: "list",
    children: [item],
    read(json, mode) {
      if (!Array.isArray(json)) throw mismatch(expected, json);
      const { read } = item;
      const { length } = json;
      const items = [];
      let at = 0;
      try {
        for (; at < length; at++) items[at] = read(json[at], mode);
      } catch (error) {
        throw within(`[${at}]`, error);
      }
      return items;
    },
    write(value) {
      if (!Array.isArray(value)) throw mismatch(expected, value);
      const { write } = item;
      const { length } = value;
      if (isWritingRow || length === 0) refuseProperty(value, Array, length, "use `push`, or a t.map");
      const items = [];
      let at = 0;
      try {
        for (; at < length; at++) items[at] = write(value[at]);
      } catch (error) {
        throw within(`[${at}]`, error);
      }
      return `[${items.join(",")}]`;
    },
  });
}

/**
 * A value or `undefined`.
 * @template T
 * @param {Type<T, any>} some
 * @param {never} [extra]
 * @returns {Type<T | undefined>}
 */
function option(some, extra) {
  if (extra !== undefined)
    throw surplus("t.option(type)", extra, "give a default with `??` where it is read");
  if (checkType(some, "t.option").kind === "option") {
    throw new TypeError(`t.option of ${some.wit()}: JSON has only one null, so use a variant`);
  }
  return new Type({
    kind: "option",
    children: [some],
    read: (json, mode) => (json === null ? undefined : some.read(json, mode)),
    write: (value) => (value === undefined || value === null ? "null" : some.write(value)),
  });
}

/**
 * An array with a type for each position.
 * @template {AnyType[]} S
 * @param {S} items
 * @returns {Type<{[K in keyof S]: Infer<S[K]>}>}
 */
function tuple(...items) {
  if (items.length === 0) throw new TypeError("t.tuple is empty: WIT needs at least one member");
  const expected = `tuple<${items.map((item) => checkType(item, "t.tuple").wit()).join(", ")}>`;
  return new Type({
    kind: "tuple",
    children: items,
    read(json, mode) {
      if (!Array.isArray(json) || json.length !== items.length) throw mismatch(expected, json);
      return /** @type {any} */ (items.map((item, at) => readAt(at, item, json[at] ?? null, mode)));
    },
    write(value) {
      if (!Array.isArray(value) || value.length !== items.length) throw mismatch(expected, value);
      if (isWritingRow) refuseProperty(value, Array, items.length, "use an index, or a t.record");
      return `[${items.map((item, at) => writeAt(at, item, value[at])).join(",")}]`;
    },
  });
}

/**
 * A `Map` whose keys are strings or integers.
 * @template {string | number | bigint} K
 * @template V
 * @param {Type<K, any>} keys
 * @param {Type<V, any>} values
 * @returns {Type<Map<K, V>>}
 */
function map(keys, values) {
  const expected = `map<${checkType(keys, "t.map").wit()}, ${checkType(values, "t.map").wit()}>`;
  if (!/^(string|[us]\d+)$/.test(keys.kind)) throw new TypeError(`${expected}: keys are strings or integers`);
  return new Type({
    kind: "map",
    children: [keys, values],
    read(json, mode) {
      const result = new Map();
      const object = objectOf(json, expected);
      for (const key of ((mode === "row" || mode === "edit") && object[ORDER]) || Object.keys(object)) {
        try {
          const keyJson = keys.kind === "string" ? key : numberOf(key);
          result.set(keys.read(keyJson, mode), values.read(object[key], mode));
        } catch (error) {
          throw within(`[${show(key)}]`, error);
        }
      }
      return result;
    },
    write(value) {
      if (!(value instanceof Map)) throw mismatch(`${expected} as a Map`, value);
      refuseProperty(value, Map, 0, "use `set(key, value)`");
      /** @type {Map<string, string>} */
      const members = new Map();
      for (const [key, each] of value) {
        try {
          keys.write(key);
          const order = textToBinary(String(key));
          if (members.has(order)) throw new CodecError("duplicate key");
          members.set(order, `${JSON.stringify(String(key))}:${values.write(each)}`);
        } catch (error) {
          throw within(`[${show(key)}]`, error);
        }
      }
      if (isWritingRow) {
        // Without the space, integer keys are read in ascending order, as suits the sorted rows of other libraries.
        const isKept =
          JSON.stringify(Object.keys(Object.fromEntries(members))) === JSON.stringify([...members.keys()]);
        return `{${isKept ? "" : " "}${[...members.values()].join(",")}}`;
      }
      return `{${[...members.keys()]
        .sort()
        .map((order) => members.get(order))
        .join(",")}}`;
    },
  });
}

/**
 * Returns the JSON of a field that is absent under its present name.
 * @param {AnyType} type
 * @param {Record<string, Json>} object
 */
function substitute({ formerNames, defaultJson }, object) {
  for (let at = formerNames.length; at-- > 0; ) {
    const name = /** @type {string} */ (formerNames[at]);
    if (Object.hasOwn(object, name)) return object[name];
  }
  return defaultJson === undefined ? undefined : parse(defaultJson);
}

/**
 * The codec of records and of arguments.
 * @param {Member[]} members
 * @param {string} expected
 * @param {string} noun
 * @returns {Pick<Parts<any>, "read" | "write">}
 */
export function objectCodec(members, expected, noun) {
  const { byKey, byName } = index(members);
  const fields = members.map(({ key, name, type }) => {
    // Such as `constructor`, which every object seems to have.
    const isInherited = key in Object.prototype;
    return { key, name, type, isInherited, read: type.read, write: type.write, label: `"${name}":` };
  });
  const { length } = fields;
  for (const { key, type } of members) if (type.kind === "option") optionalKeys.add(key);
  const byAnyName = new Map(byName);
  for (const member of members) for (const name of member.type.formerNames) byAnyName.set(name, member);
  /** @type {(object: object, known: Map<unknown, Member>) => void} */
  const refuseUnknown = (object, known) => {
    const keys = Object.keys(object);
    for (let at = 0; at < keys.length; at++) {
      if (known.has(keys[at]) || (isWritingOutput && optionalKeys.has(keys[at]))) continue;
      // Unlike an answer, a row may be the only copy of the value.
      const isSpread = isWritingRow && optionalKeys.has(keys[at]);
      const remedy = ". A spread brings this optional field once it has a value: declare it, or leave it out";
      throw unknown(noun, keys[at], known, isSpread ? remedy : "");
    }
  };
  return {
    read(json, mode) {
      const object = objectOf(json, expected);
      if (mode !== "row" && mode !== "answer") refuseUnknown(object, mode === "task" ? byAnyName : byName);
      /** @type {Record<string, unknown>} */
      const result = {};
      for (let at = 0; at < length; at++) {
        const { key, name, type, isInherited, read } = /** @type {(typeof fields)[0]} */ (fields[at]);
        let member = isInherited && !Object.hasOwn(object, name) ? undefined : object[name];
        if (member === undefined && mode !== "strict") member = substitute(type, object);
        try {
          if (member === undefined && type.kind !== "option") {
            throw new CodecError(`missing ${noun}: expected ${type.wit()}`);
          }
          const value = read(member ?? null, mode);
          if (value !== undefined || isInherited) result[key] = value;
        } catch (error) {
          throw within(`.${name}`, error);
        }
      }
      return result;
    },
    write(value) {
      if (!isObject(value)) throw mismatch(expected, value);
      refuseUnknown(value, byKey);
      let text = "";
      for (let at = 0; at < length; at++) {
        const { key, isInherited, write, label } = /** @type {(typeof fields)[0]} */ (fields[at]);
        try {
          const json = write(isInherited && !Object.hasOwn(value, key) ? undefined : value[key]);
          if (json !== "null") text += (text === "" ? "" : ",") + label + json;
        } catch (error) {
          throw within(`.${key}`, error);
        }
      }
      // A `Map` or a promise has no properties, so it would pass for a record whose fields are all optional.
      if (text === "" && length > 0 && Symbol.toStringTag in value)
        throw mismatch(`${expected} as a plain object`, value);
      return `{${text}}`;
    },
  };
}

/**
 * An object with fixed fields.
 * @template {Fields} F
 * @param {string} name
 * @param {F} fields
 * @param {string} [description]
 * @returns {Type<RecordOf<F>>}
 */
function record(name, fields, description) {
  const definition = define("record", name, fields, description);
  const codec = objectCodec(definition.members, `record ${definition.name}`, "field");
  return new Type({ kind: "record", definition, ...codec });
}

/**
 * The codec of variants and of results.
 * @param {Member[]} members
 * @param {string} expected
 * @param {boolean} isResult A result is an object even without a value, and never gains cases.
 * @returns {Pick<Parts<any>, "read" | "write">}
 */
function caseCodec(members, expected, isResult) {
  const { byKey, byName } = index(members);
  return {
    read(json, mode) {
      const isBare = typeof json === "string";
      const object = isBare ? undefined : objectOf(json, expected);
      const names = object ? Object.keys(object) : [String(json)];
      const name = names[0];
      if (name === undefined || names.length > 1) throw mismatch(`${expected} with one case`, json);
      const payload = object ? object[name] : null;
      const member = byName.get(name);
      if (!member && mode === "answer" && !isResult) return { tag: UNKNOWN, name };
      if (!member) throw unknown("case", name, byName);
      if (isBare !== (member.type.kind === "_" && !isResult)) {
        throw mismatch(isBare ? `{"${name}": ${member.type.wit()}}` : `"${name}" without a value`, json);
      }
      return caseOf(member.key, readAt(name, member.type, payload, mode));
    },
    write(value) {
      if (!isObject(value)) throw mismatch(`${expected} as { tag, value }`, value);
      const member = byKey.get(value["tag"]);
      if (!member) throw unknown("tag", value["tag"], byKey);
      const json = writeAt(member.key, member.type, value["value"]);
      const other =
        (isWritingRow || (json === "null" && member.type.kind === "option" && !("value" in value))) &&
        Object.keys(value).find((key) => key !== "tag" && key !== "value");
      if (other)
        throw new CodecError(`unknown property ${show(other)}: expected ${expected} as { tag, value }`);
      return member.type.kind === "_" && !isResult ? `"${member.name}"` : `{"${member.name}":${json}}`;
    },
  };
}

/**
 * One of several cases, as `{ tag, value }`. A case without a value has the type `t.none`.
 * @template {Fields} F
 * @param {string} name
 * @param {F} cases
 * @param {string} [description]
 * @returns {Type<VariantOf<F>, CaseOf<F>>}
 */
function variant(name, cases, description) {
  const definition = define("variant", name, cases, description);
  const codec = caseCodec(definition.members, `variant ${definition.name}`, false);
  return new Type({ kind: "variant", definition, ...codec });
}

/**
 * `{ tag: "ok", value }` or `{ tag: "err", value }`, inside another type. Either side may be `t.none`.
 * @template {AnyType} O
 * @template {AnyType} E
 * @param {O} ok
 * @param {E} err
 * @returns {Type<VariantOf<{ok: O, err: E}>>}
 */
function result(ok, err) {
  const members = checkMembers({ ok, err }, "t.result", true);
  return new Type({ kind: "result", children: [ok, err], ...caseCodec(members, "result", true) });
}

/**
 * One of several names, as a string.
 * @template {string} const N
 * @param {string} name
 * @param {Names<N>} cases
 * @param {string} [description]
 * @returns {Type<N>}
 */
function enumeration(name, cases, description) {
  const definition = defineNames("enum", name, cases, description);
  const { byKey, byName } = index(definition.members);
  const codec = caseCodec(definition.members, `enum ${definition.name}`, false);
  return new Type({
    kind: "enum",
    definition,
    read: (json, mode) => byName.get(json)?.key ?? codec.read(json, mode).tag,
    write(value) {
      const member = byKey.get(value);
      if (!member) throw unknown("case", value, byKey);
      return `"${member.name}"`;
    },
  });
}

/**
 * A `Set` of names, out of at most 32.
 * @template {string} const N
 * @param {string} name
 * @param {Names<N>} names
 * @param {string} [description]
 * @returns {Type<Set<N>>}
 */
function flags(name, names, description) {
  const definition = defineNames("flags", name, names, description);
  const { members } = definition;
  if (members.length > FLAGS_MAX) {
    throw new TypeError(`flags ${name} has ${members.length} names, and WIT allows ${FLAGS_MAX}`);
  }
  const { byKey, byName } = index(members);
  return new Type({
    kind: "flags",
    definition,
    read(json, mode) {
      if (!Array.isArray(json)) throw mismatch(`flags ${definition.name}`, json);
      const set = new Set();
      for (const each of json) {
        const member = byName.get(each);
        const mayBeUnknown = (mode === "row" || mode === "answer") && typeof each === "string";
        if (!member && !mayBeUnknown) throw unknown("flag", each, byName);
        if (member && set.has(member.key)) throw new CodecError(`duplicate flag ${show(each)}`);
        if (member) set.add(member.key);
      }
      return set;
    },
    write(value) {
      if (!(value instanceof Set)) throw mismatch(`flags ${definition.name} as a Set`, value);
      refuseProperty(value, Set, 0, "use `add(flag)`");
      for (const key of value) if (!byKey.has(key)) throw unknown("flag", key, byKey);
      return JSON.stringify(members.filter((member) => value.has(member.key)).map((member) => member.name));
    },
  });
}

/**
 * A type that WIT lacks, and declares as an alias of `string`.
 * @template T
 * @param {Parts<T>} parts
 * @returns {Type<T>}
 */
function alias(parts) {
  const name = `statehouse-${parts.kind}`;
  return new Type({
    ...parts,
    definition: { kind: "type", name, description: "", members: [], order: definitions++ },
  });
}

/** The types. */
export const t = {
  none,
  bool: plain("bool", (value) => typeof value === "boolean"),
  u8: integer("u8", 0, 2 ** 8 - 1),
  u16: integer("u16", 0, 2 ** 16 - 1),
  u32: integer("u32", 0, 2 ** 32 - 1),
  u64: bigInteger("u64", 0n, 2n ** 64n - 1n),
  s8: integer("s8", -(2 ** 7), 2 ** 7 - 1),
  s16: integer("s16", -(2 ** 15), 2 ** 15 - 1),
  s32: integer("s32", -(2 ** 31), 2 ** 31 - 1),
  s64: bigInteger("s64", -(2n ** 63n), 2n ** 63n - 1n),
  f32: float("f32", parseF32, Math.fround, formatF32),
  f64: float("f64", Number, Number, String),
  char: plain("char", isChar),
  string: plain("string", isText),
  bytes,
  timestamp: alias(everyday.timestamp),
  date: alias(everyday.date),
  decimal: alias(everyday.decimal),
  uuid: alias(everyday.uuid),
  list,
  option,
  tuple,
  map,
  result,
  record,
  variant,
  enum: enumeration,
  flags,
};

/**
 * Checks an id or a time for the host.
 * @param {bigint | number} value
 * @param {string} name
 */
export function u64(value, name) {
  t.u64.encode(/** @type {bigint} */ (value), name);
  return BigInt(value);
}
