// Saves the members of a value, to see later whether it was changed in place. Encoding it would cost more.

/** @import { AnyType } from "./codec.js" */

/** @typedef {{take(value: any): any, matches(value: any, snapshot: any): boolean}} Snapshots Those of one type. */

/** @type {WeakMap<AnyType, Snapshots | undefined>} */
const snapshotsByType = new WeakMap();

/**
 * Returns the snapshots of a type, or `undefined` if its values cannot be changed in place.
 * @param {AnyType} type
 * @returns {Snapshots | undefined}
 */
export function snapshotsOf(type) {
  if (!snapshotsByType.has(type)) snapshotsByType.set(type, makeSnapshots(type));
  return snapshotsByType.get(type);
}

/**
 * @param {AnyType} type
 * @returns {Snapshots | undefined}
 */
function makeSnapshots({ kind, children, definition, write }) {
  const members = definition?.members ?? [];
  const parts = (definition ? members.map(({ type }) => type) : children).map(snapshotsOf);
  const keys = members.map(({ key }) => key);
  switch (kind) {
    case "record":
      return ofFields(keys, parts);
    case "tuple":
      return ofFields([...parts.keys()], parts);
    case "variant":
    case "result": {
      const tags = kind === "result" ? ["ok", "err"] : keys;
      const cases = Object.fromEntries(
        tags.map((tag, at) => [tag, ofFields(["tag", "value"], [undefined, parts[at]])]),
      );
      return {
        take: (value) => cases[value.tag]?.take(value),
        matches: (value, snapshot) => cases[snapshot[0]]?.matches(value, snapshot) ?? false,
      };
    }
    case "option": {
      const [some] = parts;
      return (
        some && {
          take: (value) => (value ? some.take(value) : undefined),
          matches: (value, snapshot) =>
            value && snapshot ? some.matches(value, snapshot) : (value ?? undefined) === snapshot,
        }
      );
    }
    case "timestamp":
      return { take: (time) => time.getTime(), matches: (time, snapshot) => time.getTime() === snapshot };
    case "list":
      return ofList(parts[0]);
    case "map":
      return through(
        (map) => [[...map.keys()], [...map.values()], Object.keys(map).length],
        ofFields([0, 1, 2], parts.map(ofList)),
      );
    case "bytes":
    case "flags":
      return through((value) => [value.toBase64?.() ?? write(value)], ofList(undefined));
    default:
      return undefined;
  }
}

/**
 * Generates the functions for fixed members, which take a fraction of the fuel of a loop.
 * @param {(string | number)[]} keys
 * @param {(Snapshots | undefined)[]} parts
 * @returns {Snapshots}
 */
function ofFields(keys, parts) {
  const members = keys.map((key) => {
    const member = /^[a-z]\w*$/.test(`${key}`) ? `value.${key}` : `value[${JSON.stringify(key)}]`;
    return key in Object.prototype ? `(Object.hasOwn(value, "${key}") ? ${member} : undefined)` : member;
  });
  const taken = members.map((member, at) => (parts[at] ? `parts[${at}].take(${member})` : member));
  const same = members.map((member, at) =>
    parts[at] ? `parts[${at}].matches(${member}, snapshot[${at}])` : `${member} === snapshot[${at}]`,
  );
  const code = `return { take: (value) => [${taken}], matches: (value, snapshot) => ${same.join(" && ") || true} }`;
  return new Function("parts", code)(parts);
}

/**
 * @param {Snapshots | undefined} item
 * @returns {Snapshots}
 */
function ofList(item) {
  return {
    take: (list) => (item ? list.map(item.take) : list.slice()),
    matches(list, snapshot) {
      if (list.length !== snapshot.length) return false;
      for (let at = list.length; at-- > 0; ) {
        if (item ? !item.matches(list[at], snapshot[at]) : list[at] !== snapshot[at]) return false;
      }
      return true;
    },
  };
}

/**
 * @param {(value: any) => unknown} convert
 * @param {Snapshots} converted
 * @returns {Snapshots}
 */
function through(convert, { take, matches }) {
  return {
    take: (value) => take(convert(value)),
    matches: (value, snapshot) => matches(convert(value), snapshot),
  };
}
