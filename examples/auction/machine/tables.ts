// The state. Callers see only what queries answer.

import { t, table } from "./statehouse/guest.js";

const Person = t.record("person", { user: t.string, name: t.string });
export const facts = { title: t.string, opening: t.u32, price: t.u32, ends: t.timestamp, isOpen: t.bool };
export const Lot = t.record("lot", { ...facts, seller: Person, leader: t.option(Person) });
export const lots = table("lots", t.u32, Lot).index("isOpen", "ends");

/** The last bid of each user for each lot. */
const Bid = t.record("bid", { maximum: t.u32, placed: t.timestamp });
export const bids = table("bids", t.tuple(t.string, t.u32), Bid);

/** The sold lots. `intent` is the payment's id at the service, and `asked` the time of the last request or news. */
export const Payment = t.enum("payment", ["due", "paid", "declined", "unknown"]);
export const Sale = t.record("sale", {
  buyer: t.string,
  euros: t.u32,
  sold: t.timestamp,
  payment: Payment,
  intent: t.option(t.string),
  asked: t.timestamp,
});
export const sales = table("sales", t.u32, Sale).index("payment", "asked");
