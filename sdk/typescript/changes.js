// Notices when a command changes a row's value in place and does not store it, which would lose the change.
//
// Encoding each value again would take much fuel. So a snapshot keeps its members, and only a value
// that differs from its snapshot is encoded. Most inputs hold a few values of different rows, for which a list
// suffices; the class `Changes` takes over for all others.

import { encodeRow } from "./codec.js";
import { Decimal } from "./decimal.js";
import { fromMicroseconds, microsecondsOf } from "./everyday.js";

/** @import { Call } from "./call.js" */
/** @import { AnyType } from "./codec.js" */
/** @import { Bytes } from "./native.js" */

/** @typedef {{take(value: any): any, matches(value: any, snapshot: any): boolean}} Snapshots Those of one type. */

/**
 * The table of a row.
 * @typedef {{type: AnyType, snapshots: Snapshots, nameRow(key: string): string,
 *   decode(row: Bytes, key: string): unknown}} Source
 */

/**
 * A value that the machine's code holds.
 * @typedef {object} Held
 * @property {Source} source
 * @property {string} key The store's key, with a character for each byte.
 * @property {object | undefined} value Absent once it is no longer followed.
 * @property {Bytes} row The stored form.
 * @property {unknown} snapshot
 * @property {boolean} [isOpen] False once the row is stored or deleted. Absent in a call's list.
 * @property {number} [clears] The number of ranges that were cleared before.
 * @property {boolean} [isStored] In a call's list: whether the value comes from a `set`.
 */

/** Beyond this many bytes of rows in one input, the earliest values are checked and then no longer followed. */
const HELD_BYTES_MAX = 2 << 20;
const ROW_OVERHEAD_BYTES = 64;
/** The most values in a call's list. */
const LISTED_MAX = 8;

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
            value && snapshot ? some.matches(value, snapshot) : value === snapshot,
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

/** @param {Held} held */
function isChanged(held) {
  const { source, value } = held;
  // An open value that is no longer followed was changed at its last check.
  if (value === undefined) return true;
  try {
    if (source.snapshots.matches(value, held.snapshot)) return false;
    const { type } = source;
    return encodeRow(type, value, "") !== encodeRow(type, source.decode(held.row, held.key), "");
  } catch {
    // The change has made the value invalid.
    return true;
  }
}

/**
 * Returns the changed values of a row that a `set` leaves out, because its value comes from a later read.
 * @param {any} value
 * @param {Held[]} copies
 */
function bypassedBy(value, copies) {
  const open = copies.filter((held) => held.isOpen && held.value);
  const type = open[0]?.source.type;
  const fields = (type?.kind === "record" && type.definition?.members) || [];
  /** @type {(other: any) => boolean} */
  const comesFrom = (other) =>
    other === value ||
    fields.some(({ key, type }) => value[key] && snapshotsOf(type) && value[key] === other[key]);
  const at = open.findIndex((held) => comesFrom(held.value));
  const base = open[at];
  if (at < 1 || !base || isChanged(base)) return undefined;
  /** @type {(other: any) => boolean} */
  const isMerged = (other) =>
    fields.some(({ key, type }) => {
      const former = type.write(Object(base.value)[key]);
      return type.write(value[key]) !== former && type.write(other[key]) !== former;
    });
  try {
    return new Set(
      open.slice(0, at).filter((held) => held.value !== value && isChanged(held) && !isMerged(held.value)),
    );
  } catch {
    // A field is invalid in the changed value, and may have been corrected in the stored one.
    return undefined;
  }
}

/** @param {Held} held */
function lostChange({ source, key }) {
  const remedy = "call `set(key, value)` after the change, or change a `copy(value)` instead";
  return new Error(`${source.nameRow(key)} was changed in place but not stored: ${remedy}`);
}

/**
 * Follows a value that was read, or is about to be stored.
 * @param {Call} call
 * @param {Source} source
 * @param {string} key
 * @param {unknown} value
 * @param {Bytes} row
 * @param {boolean} isStored
 */
export function hold(call, source, key, value, row, isStored) {
  const { listed } = call;
  const count = listed ? listed.length : 0;
  let isSimple = !call.changes && !call.journal && count < LISTED_MAX && typeof value === "object" && !!value;
  let position = count;
  for (let at = 0; at < count; at++) {
    const other = /** @type {Held} */ (/** @type {Held[]} */ (listed)[at]);
    if (other.key === key) position = at;
    if (other.key === key ? !isStored : other.value === value) isSimple = false;
  }
  if (!isSimple) {
    const changes = call.changes ?? changesOf(call);
    if (isStored) changes.noteSet(source, key, value, row);
    else changes.follow(source, key, value, row);
    return;
  }
  const snapshot = source.snapshots.take(value);
  const held = /** @type {Held} */ ({ source, key, value, row, snapshot, isStored });
  if (listed) listed[position] = held;
  else call.listed = [held];
}

/**
 * Returns the general record of a call's values, which replaces its list.
 * @param {Call} call
 */
function changesOf(call) {
  call.changes ??= new Changes(call, call.listed ?? []);
  call.listed = undefined;
  return call.changes;
}

/**
 * The same, unless the call holds no value.
 * @param {Call} call
 */
export function heldBy(call) {
  return call.listed ? changesOf(call) : call.changes;
}

/**
 * Throws if a call has lost a change.
 * @param {Call} call
 */
export function checkChanges({ changes, listed }) {
  if (!listed) return changes?.check();
  for (let at = 0, count = listed.length; at < count; at++) {
    const held = /** @type {Held} */ (listed[at]);
    if (isChanged(held)) throw lostChange(held);
  }
}

/** The values of rows that one input has read or stored. */
export class Changes {
  #call;
  /** @type {Held[]} */
  #held = [];
  #bytes = 0;
  /**
   * The values of each key since it was last written.
   * @type {Map<string, Held[]>}
   */
  #byKey = new Map();
  /**
   * The last row that each value was stored in.
   * @type {Map<unknown, Held>}
   */
  #stored = new Map();
  /**
   * The values whose row was since changed and stored through another value.
   * @type {WeakMap<any, Held> | undefined}
   */
  #outdated;
  /** @type {[start: string, end: string][]} */
  #cleared = [];
  /**
   * An inner call has overwritten a change, which matters unless the call is undone.
   * @type {Error[]}
   */
  #conflicts = [];

  /**
   * @param {Call} call
   * @param {Held[]} listed
   */
  constructor(call, listed) {
    this.#call = call;
    for (let at = 0; at < listed.length; at++) {
      const held = /** @type {Held} */ (listed[at]);
      held.isOpen = true;
      this.#add(held);
      if (held.isStored) this.#stored.set(held.value, held);
    }
  }

  /**
   * Follows the value of a row.
   * @param {Source} source
   * @param {string} key
   * @param {unknown} value
   * @param {Bytes} row
   */
  follow(source, key, value, row) {
    if (typeof value !== "object" || value === null) return undefined;
    if (this.#bytes > HELD_BYTES_MAX) this.#forgetEarliest();
    const snapshot = source.snapshots.take(value);
    /** @type {Held} */
    const held = { source, key, value, row, snapshot, isOpen: true, clears: this.#cleared.length };
    this.#add(held);
    this.#call.journal?.undo.push(() => Object.assign(held, { isOpen: false }));
    return held;
  }

  /**
   * Notes that a value is about to be stored. Throws if that would overwrite a change to another copy of its row.
   * @param {Source} source
   * @param {string} key
   * @param {unknown} value
   * @param {Bytes} row
   */
  noteSet(source, key, value, row) {
    const undo = this.#call.journal?.undo;
    if (this.#overwritesChange(key, value)) {
      const problem = "was read twice, and this `set` would lose a change to the other value";
      const error = new Error(`${source.nameRow(key)} ${problem}: store one value before reading the next`);
      if (!undo) throw error;
      this.#conflicts.push(error);
      undo.push(() => this.#conflicts.pop());
    }
    const copies = this.#byKey.get(key);
    const bypassed = copies && copies.length > 1 ? bypassedBy(value, copies) : undefined;
    if (copies && bypassed?.size) {
      for (const held of copies) if (!bypassed.has(held)) this.#close(held);
      this.#byKey.set(key, [...bypassed]);
    } else {
      this.noteDelete(key);
    }
    // One object may be filled and stored under one key after another.
    const former = this.#stored.get(value);
    if (former?.source === source) this.#close(former);
    const held = this.follow(source, key, value, row);
    if (held) this.#stored.set(value, held);
    undo?.push(() => (former?.value ? this.#stored.set(value, former) : this.#stored.delete(value)));
  }

  /**
   * Notes that an index has refused a value. The caller learns of that, so the change is not lost in silence.
   * @param {string} key
   * @param {unknown} value
   */
  noteRefused(key, value) {
    const copies = this.#byKey.get(key) ?? [];
    const own = copies.filter((held) => held.value === value);
    for (const held of own.length > 0 ? own : copies) {
      try {
        // Later changes count again.
        Object.assign(held, { snapshot: held.source.snapshots.take(held.value) });
      } catch {
        // An invalid value remains a changed one.
      }
    }
  }

  /** @param {string} key */
  noteDelete(key) {
    const copies = this.#byKey.get(key);
    while (copies?.length) this.#close(/** @type {Held} */ (copies.pop()));
  }

  /**
   * @param {string} start
   * @param {string} end
   */
  noteClear(start, end) {
    this.#cleared.push([start, end]);
    this.#call.journal?.undo.push(() => this.#cleared.pop());
  }

  /** Throws if a change is lost. */
  check() {
    if (this.#conflicts[0]) throw this.#conflicts[0];
    const lost = this.#held.find((held) => this.#isLost(held));
    if (lost) throw lostChange(lost);
  }

  /**
   * In a `Map`, two reads of a key give one object, as in a transfer from an account to itself.
   * @param {string} key
   * @param {unknown} value
   */
  #overwritesChange(key, value) {
    const outdated = this.#outdated?.get(value);
    if (outdated?.key === key) {
      if (outdated.value && !outdated.isOpen && isChanged(outdated)) return true;
      this.#outdated?.delete(value);
      this.#call.journal?.undo.push(() => this.#outdated?.set(value, outdated));
    }
    const copies = this.#byKey.get(key);
    const own = copies && copies.length > 1 && copies.find((held) => held.isOpen && held.value === value);
    if (!own || !isChanged(own)) return false;
    const others = copies.filter(
      (held) => held.isOpen && held.value && this.#stored.get(held.value) !== held && held.value !== value,
    );
    this.#outdated ??= new WeakMap();
    for (const held of others) {
      this.#outdated.set(held.value, held);
      this.#call.journal?.undo.push(() => this.#outdated?.delete(held.value));
    }
    return others.some((held) => this.#isLost(held));
  }

  /** @param {Held} held */
  #isLost(held) {
    if (!held.isOpen || !isChanged(held)) return false;
    return !this.#cleared.some(
      ([start, end], at) => at >= (held.clears ?? 0) && start <= held.key && held.key < end,
    );
  }

  /** @param {Held} held */
  #add(held) {
    this.#bytes += ROW_OVERHEAD_BYTES + held.key.length + held.row.length;
    this.#held.push(held);
    this.#index(held);
  }

  /** @param {Held} held */
  #index(held) {
    const copies = this.#byKey.get(held.key);
    if (copies) copies.push(held);
    else this.#byKey.set(held.key, [held]);
  }

  /** @param {Held} held */
  #close(held) {
    if (!held.isOpen) return;
    held.isOpen = false;
    this.#call.journal?.undo.push(() => {
      held.isOpen = held.value !== undefined;
      this.#index(held);
    });
  }

  /** Releases the earlier half of the bytes. Of a changed value only the key stays, since it may still be stored. */
  #forgetEarliest() {
    for (const held of this.#held) {
      if (this.#bytes <= HELD_BYTES_MAX / 2) break;
      if (held.value === undefined) continue;
      this.#bytes -= ROW_OVERHEAD_BYTES + held.key.length + held.row.length;
      const isOpen = this.#isLost(held);
      if (this.#stored.get(held.value) === held) this.#stored.delete(held.value);
      Object.assign(held, { isOpen, value: undefined, row: "", snapshot: undefined });
    }
    this.#held = this.#held.filter((held) => held.isOpen || held.value !== undefined);
    this.#byKey.clear();
    for (const held of this.#held) if (held.isOpen) this.#index(held);
  }
}

/**
 * Returns a deep copy of a row's value, or of a part of it. A command may change the copy without storing it.
 * @template T
 * @param {T} value
 * @returns {T}
 */
export function copy(value) {
  return /** @type {T} */ (copyOf(value));
}

/**
 * @param {unknown} value
 * @param {boolean} [keepsInstances] Returns an instance of a class as it is, instead of throwing.
 * @returns {unknown}
 */
export function copyOf(value, keepsInstances) {
  if (typeof value !== "object" || value === null) return value;
  if (Array.isArray(value)) return value.map((each) => copyOf(each, keepsInstances));
  if (value instanceof Uint8Array) return new Uint8Array(value);
  if (value instanceof Decimal) return value;
  if (value instanceof Date)
    return Number.isNaN(value.getTime()) ? new Date(NaN) : fromMicroseconds(microsecondsOf(value));
  if (value instanceof Set) return new Set(value);
  if (value instanceof Map)
    return new Map(Array.from(value, ([key, each]) => [key, copyOf(each, keepsInstances)]));
  if ((Object.getPrototypeOf(value) ?? Object.prototype) !== Object.prototype) {
    if (keepsInstances) return value;
    throw new TypeError(
      `copy takes the value of a row, not a ${value.constructor.name}: use structuredClone`,
    );
  }
  return Object.fromEntries(Object.entries(value).map(([key, each]) => [key, copyOf(each, keepsInstances)]));
}
