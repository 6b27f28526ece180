// Notices when a command changes a row's value in place and does not store it, which would lose the change.
//
// Only a value that differs from its snapshot is encoded again. The engine has its own form of the class
// `Changes` (`guests/quickjs/tables/changes.c`), which asks a row's `Source` about unusual values, and for
// the messages.

import { Decimal } from "./decimal.js";
import { fromMicroseconds, microsecondsOf } from "./everyday.js";
import { binaryOf, nativeChanges, planOf } from "./native.js";
import { snapshotsOf } from "./snapshots.js";

/** @import { Call } from "./call.js" */
/** @import { AnyType } from "./codec.js" */
/** @import { Bytes } from "./native.js" */
/** @import { Snapshots } from "./snapshots.js" */

/**
 * A value that the machine's code holds.
 * @typedef {object} Held
 * @property {Source} source
 * @property {string} key The store's key, with a character for each byte.
 * @property {object | undefined} value Absent once it is no longer followed.
 * @property {Bytes} row The stored form.
 * @property {unknown} snapshot
 * @property {boolean} isOpen False once the row is stored or deleted.
 * @property {number} number Counts the values of the input.
 * @property {number} clears The number of ranges that were cleared before.
 */

/** @typedef {{encode(value: unknown): Bytes, decode(row: Bytes, key: string): unknown}} RowCodec */

/** Beyond this many bytes of rows in one input, the earliest values are checked and then no longer followed. */
const HELD_BYTES_MAX = 2 << 20;
const ROW_OVERHEAD_BYTES = 64;

/** The table of some rows whose values can be changed in place. */
export class Source {
  /**
   * @param {AnyType} type
   * @param {Snapshots} snapshots
   * @param {RowCodec} codec
   * @param {(key: string) => string} nameRow
   */
  constructor(type, snapshots, codec, nameRow) {
    this.plan = planOf(type);
    this.fields = (type.kind === "record" && type.definition?.members) || [];
    this.take = snapshots.take;
    this.matches = snapshots.matches;
    this.codec = codec;
    this.nameRow = nameRow;
  }

  /**
   * @param {string} key
   * @param {object} value
   * @param {Bytes} row
   * @param {unknown} snapshot Absent if the engine has compared its own.
   */
  isChanged(key, value, row, snapshot) {
    const { codec } = this;
    try {
      if (snapshot !== undefined && this.matches(value, snapshot)) return false;
      return binaryOf(codec.encode(value)) !== binaryOf(codec.encode(codec.decode(row, key)));
    } catch {
      // The change has made the value invalid.
      return true;
    }
  }

  /**
   * Marks the changed values of a row that a `set` leaves out, because its value comes from a later read.
   * @param {any} value
   * @param {any[]} copies From the latest to the earliest.
   * @param {boolean[]} areChanged
   * @returns {boolean[]}
   */
  bypassed(value, copies, areChanged) {
    const { fields } = this;
    /** @type {(other: any) => boolean} */
    const comesFrom = (other) =>
      other === value ||
      fields.some(({ key, type }) => value[key] && snapshotsOf(type) && value[key] === other[key]);
    const base = copies.map(comesFrom).lastIndexOf(true);
    if (base < 0 || areChanged[base]) return [];
    /** @type {(other: any) => boolean} */
    const isMerged = (other) =>
      fields.some(({ key, type }) => {
        const former = type.write(copies[base][key]);
        return type.write(value[key]) !== former && type.write(other[key]) !== former;
      });
    try {
      return copies.map((other, at) => at > base && Boolean(areChanged[at]) && !isMerged(other));
    } catch {
      // A field is invalid in the changed value, and may have been corrected in the stored one.
      return [];
    }
  }

  /** @param {string} key */
  lostChange(key) {
    const remedy = "call `set(key, value)` after the change, or change a `copy(value)` instead";
    return new Error(`${this.nameRow(key)} was changed in place but not stored: ${remedy}`);
  }

  /** @param {string} key */
  overwrittenChange(key) {
    const problem = "was read twice, and this `set` would lose a change to the other value";
    return new Error(`${this.nameRow(key)} ${problem}: store one value before reading the next`);
  }
}

/** @param {Held} held */
function isChanged({ source, key, value, row, snapshot }) {
  // An open value that is no longer followed was changed at its last check.
  return value === undefined || source.isChanged(key, value, row, snapshot);
}

/**
 * Returns the record of an input's values.
 * @param {Call} call
 */
export function changesOf(call) {
  call.changes ??= nativeChanges ?? new Changes();
  return call.changes;
}

/** The values of rows that one input has read or stored. */
export class Changes {
  /** @type {Held[]} */
  #held = [];
  #count = 0;
  #bytes = 0;
  /**
   * The open values of each key, from the earliest on.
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
   * @type {Map<unknown, Held>}
   */
  #outdated = new Map();
  /** @type {[start: string, end: string][]} */
  #cleared = [];
  /**
   * An inner call has overwritten a change, which matters unless the call is undone.
   * @type {Error[]}
   */
  #conflicts = [];
  /**
   * During an inner call: functions that undo its steps.
   * @type {(() => unknown)[] | undefined}
   */
  #undo;

  /**
   * Follows the value of a row.
   * @param {Source} source
   * @param {string} key
   * @param {unknown} value
   * @param {Bytes} row
   */
  follow(source, key, value, row) {
    if (!this.#undo) this.#dropClosed();
    if (typeof value !== "object" || value === null) return undefined;
    if (this.#bytes > HELD_BYTES_MAX) this.#forgetEarliest();
    const snapshot = source.take(value);
    const clears = this.#cleared.length;
    /** @type {Held} */
    const held = { source, key, value, row, snapshot, isOpen: false, number: this.#count++, clears };
    this.#bytes += ROW_OVERHEAD_BYTES + key.length + row.length;
    this.#held.push(held);
    this.#setOpen(held, true);
    this.#undo?.push(() => this.#setOpen(held, false));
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
    const copies = this.#byKey.get(key)?.slice() ?? [];
    if (this.#overwritesChange(key, value, copies)) {
      if (!this.#undo) throw source.overwrittenChange(key);
      this.#conflicts.push(source.overwrittenChange(key));
      this.#undo.push(() => this.#conflicts.pop());
    }
    const followed = copies.length > 1 ? copies.filter((held) => held.value).reverse() : [];
    const values = followed.map((held) => held.value);
    const bypassed = values.length > 1 ? source.bypassed(value, values, followed.map(isChanged)) : [];
    const kept = new Set(followed.filter((_, at) => bypassed[at]));
    for (const held of copies.reverse()) if (!kept.has(held)) this.#close(held);
    // One object may be filled and stored under one key after another.
    const former = this.#stored.get(value);
    if (former?.source === source) this.#close(former);
    if (former) this.#put(this.#stored, value, undefined);
    const held = this.follow(source, key, value, row);
    if (held) this.#put(this.#stored, value, held);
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
        held.snapshot = held.source.take(held.value);
      } catch {
        // An invalid value remains a changed one.
      }
    }
  }

  /** @param {string} key */
  noteDelete(key) {
    for (const held of this.#byKey.get(key)?.slice().reverse() ?? []) this.#close(held);
  }

  /**
   * @param {string} start
   * @param {string} end
   */
  noteClear(start, end) {
    this.#cleared.push([start, end]);
    this.#undo?.push(() => this.#cleared.pop());
  }

  /** Begins an inner call, and returns the argument for `undo`. */
  mark() {
    this.#undo ??= [];
    return this.#undo.length;
  }

  /** @param {number} mark */
  undo(mark) {
    for (const step of this.#undo?.splice(mark).reverse() ?? []) step();
  }

  /** Ends the outermost inner call. */
  commit() {
    this.#undo = undefined;
  }

  /** Throws if a change is lost. */
  check() {
    if (this.#conflicts[0]) throw this.#conflicts[0];
    const lost = this.#held.find((held) => this.#isLost(held));
    if (lost) throw lost.source.lostChange(lost.key);
  }

  /**
   * In a `Map`, two reads of a key give one object, as in a transfer from an account to itself.
   * @param {string} key
   * @param {unknown} value
   * @param {Held[]} copies
   */
  #overwritesChange(key, value, copies) {
    const outdated = this.#outdated.get(value);
    if (outdated?.key === key) {
      if (!outdated.isOpen && isChanged(outdated)) return true;
      this.#put(this.#outdated, value, undefined);
    }
    const own = copies.length > 1 && copies.find((held) => held.value && held.value === value);
    if (!own || !isChanged(own)) return false;
    const others = copies.filter(
      (held) => held.value && this.#stored.get(held.value) !== held && held.value !== value,
    );
    for (const held of others) this.#put(this.#outdated, held.value, held);
    return others.some((held) => this.#isLost(held));
  }

  /** @param {Held} held */
  #isLost(held) {
    if (!held.isOpen || !isChanged(held)) return false;
    return !this.#cleared.some(
      ([start, end], at) => at >= held.clears && start <= held.key && held.key < end,
    );
  }

  /**
   * Sets or removes the row of a value.
   * @param {Map<unknown, Held>} map
   * @param {unknown} value
   * @param {Held | undefined} held
   */
  #put(map, value, held) {
    const former = map.get(value);
    if (held) map.set(value, held);
    else map.delete(value);
    this.#undo?.push(() => (former?.value ? map.set(value, former) : map.delete(value)));
  }

  /**
   * @param {Held} held
   * @param {boolean} isOpen
   */
  #setOpen(held, isOpen) {
    if (held.isOpen === isOpen) return;
    held.isOpen = isOpen;
    const copies = this.#byKey.get(held.key) ?? [];
    let at = copies.length;
    while ((copies[at - 1]?.number ?? -1) >= held.number) at--;
    if (isOpen) copies.splice(at, 0, held);
    else copies.splice(at, 1);
    if (copies.length > 0) this.#byKey.set(held.key, copies);
    else this.#byKey.delete(held.key);
  }

  /** @param {Held} held */
  #close(held) {
    if (!held.isOpen) return;
    this.#setOpen(held, false);
    this.#undo?.push(() => this.#setOpen(held, held.value !== undefined));
  }

  /** Releases the latest values that can no longer matter, such as the one whose row is now stored. */
  #dropClosed() {
    for (let held = this.#held.at(-1); held?.value && !held.isOpen; held = this.#held.at(-1)) {
      if (this.#stored.get(held.value) === held || this.#outdated.get(held.value) === held) return;
      this.#bytes -= ROW_OVERHEAD_BYTES + held.key.length + held.row.length;
      this.#held.pop();
    }
  }

  /** Releases the earlier half of the bytes. Of a changed value only the key stays, since it may still be stored. */
  #forgetEarliest() {
    for (const held of this.#held) {
      if (this.#bytes <= HELD_BYTES_MAX / 2) break;
      if (held.value === undefined) continue;
      this.#bytes -= ROW_OVERHEAD_BYTES + held.key.length + held.row.length;
      this.#setOpen(held, this.#isLost(held));
      for (const map of [this.#stored, this.#outdated])
        if (map.get(held.value) === held) map.delete(held.value);
      Object.assign(held, { value: undefined, row: "", snapshot: undefined });
    }
    this.#held = this.#held.filter((held) => held.isOpen || held.value !== undefined);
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
