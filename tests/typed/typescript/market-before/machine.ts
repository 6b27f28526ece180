// The machine that is upgraded to that of tests/typed/market.

import { metadata, query, t, table } from "./statehouse/guest.js";

export const about = metadata({ package: "tests:market" });

const Item = t.record("item", {
  seller: t.string,
  code: t.option(t.string),
  price: t.decimal,
  ends: t.timestamp,
});

export const items = table("items", t.u64, Item).index("seller", "ends").index("code").index("price");
export const bids = table("bids", t.tuple(t.date, t.uuid), t.record("bid", { euros: t.s32 }))
  .index("euros")
  .counted();
export const notes = table("notes", t.decimal, t.string).counted();

export const countBids = query({ returns: t.u64 }, () => BigInt(bids.count()));
