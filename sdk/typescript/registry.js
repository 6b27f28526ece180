// The tables of one machine. Refuses the declarations that would share rows, or write past an index.

import { compareTexts } from "./json.js";

/** @import { Rows } from "./rows.js" */

const EXPORT = "write `export const` before it";

/**
 * Returns the fullest form of each table: each method of a declaration returns a new one.
 * @param {Rows[]} tables
 */
function fullest(tables) {
  /** @type {(rows: Rows) => number} */
  const steps = ({ schema }) =>
    schema.indexes.length +
    schema.removed.length +
    Number(schema.isCounted) +
    Number(schema.storedName !== schema.name);
  const ascending = [...tables].sort((a, b) => a.version - b.version || steps(a) - steps(b));
  const byOrigin = new Map(ascending.map((rows) => [rows.schema.origin, rows]));
  return [...byOrigin.values()].sort((a, b) => compareTexts(a.storedName, b.storedName));
}

export class Registry {
  /** @type {Map<string, Rows>} */
  byName = new Map();
  /**
   * The tables that have several versions, by stored name and in that order.
   * @type {Map<string, Rows>}
   */
  versioned = new Map();
  /**
   * The same for those with an index or a count.
   * @type {Map<string, Rows>}
   */
  indexed = new Map();
  /** @type {Map<string, Rows>} */
  #byAnyName = new Map();

  /** @param {Rows[]} exported */
  constructor(exported) {
    for (const rows of fullest(exported)) {
      if (rows.version > 1) this.versioned.set(rows.storedName, rows);
      if (rows.isIndexed) this.indexed.set(rows.storedName, rows);
      this.use(rows);
    }
  }

  /**
   * Adds the tables that are not exported. Only the build knows that all declared ones are this machine's.
   * @param {Rows[]} declared
   */
  complete(declared) {
    for (const rows of fullest(declared)) {
      const { name, storedName, version } = rows;
      if (version > (this.versioned.get(storedName)?.version ?? 1)) {
        throw new TypeError(
          `the machine declares version ${version} of the table ${name} but does not export it: ${EXPORT}`,
        );
      }
      this.use(rows);
      rows.accept(this);
    }
  }

  /**
   * Checks a table before its first use, and adds it unless a call has declared it.
   * @param {Rows} rows
   */
  use(rows) {
    const { name, storedName, origin } = rows.schema;
    for (const each of origin ? [name, storedName] : []) {
      if ((this.#byAnyName.get(each) ?? rows).schema.origin === origin) continue;
      const remedy = "rename one, or declare the table once and import it";
      throw new TypeError(`two tables are named ${each}, and would share their rows: ${remedy}`);
    }
    const indexed = this.indexed.get(storedName);
    if (rows.isIndexed && !indexed) {
      const remedy = `declare it at the top level of a module, and ${EXPORT}`;
      throw new TypeError(
        `the table ${name} has an index or a count, so the machine must export it: ${remedy}`,
      );
    }
    const known = this.byName.get(name);
    if ((indexed ?? rows) !== rows || (known ?? rows).storedName !== storedName) {
      const remedy =
        "chain `formerly`, `index`, `unique` and `counted` in one declaration, and use only its result";
      throw new TypeError(`the table ${name} is declared in two ways: ${remedy}`);
    }
    if (!origin || known) return;
    this.byName.set(name, rows);
    this.#byAnyName.set(name, rows).set(storedName, rows);
  }
}
