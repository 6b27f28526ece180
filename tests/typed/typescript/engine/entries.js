// Compares the engine's reader of index entries with the general code, for each type of field.

import { t } from "../../../../sdk/typescript/codec.js";
import { hostOf } from "../../../../sdk/typescript/native.js";
import { Rows } from "../../../../sdk/typescript/rows.js";

const CASES = [
  [t.string, ["", "a", "\0", "\0\x01", "süß\0"]],
  [t.bytes, ["", "AA==", "AAE=", "/wD/"]],
  [t.enum("state", ["open", "sold"]), ["open", "sold"]],
  [t.s32, [-1, 0, 1, 256]],
  [t.f64, [-1.5, 0, 2]],
  [t.bool, [false, true]],
  [t.timestamp, ["1969-12-31T23:59:59.999999Z", "2027-01-01T00:00:00Z"]],
  [t.date, ["0001-01-01", "2027-01-01"]],
  [t.decimal, ["-12.5", "-0.001", "0", "0.001", "100"]],
  [t.uuid, ["00000000-0000-0000-0000-000000000001", "67e55044-10b1-426f-9247-bb680e5fe0c8"]],
  [t.option(t.string), [null, "", "a"]],
];

/** Returns the number of entries that were read, and throws at a difference. */
export function compareEntries() {
  const { store } = hostOf({});
  let count = 0;
  for (const [type, samples] of CASES) {
    const values = t.record("row", { first: type, second: type });
    const indexes = [{ fields: ["first", "second"], isUnique: false }];
    const rows = new Rows({ name: "rows", storedName: "rows", keys: t.string, values, former: [], indexes });
    const [index, key] = [rows.indexes[0], rows.encodeKey("k\0")];
    const all = samples.flatMap((first) =>
      samples.map((second) => values.decode(JSON.stringify({ first, second }))),
    );
    for (const stored of all) {
      store.set(key, rows.encode(stored));
      // The entries of the other values are stale.
      for (const value of all) {
        const found = index.readEntry(index.entryOf(key, value));
        const expected = value === stored ? values.encode(stored) : null;
        if ((found && values.encode(found)) !== expected) throw new Error(`misread ${values.encode(value)}`);
      }
      if (index.readEntry(index.entryOf(rows.encodeKey("absent"), stored))) throw new Error("read no row");
      count++;
    }
  }
  return count;
}
