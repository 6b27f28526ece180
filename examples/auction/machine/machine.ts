// An auction. Each bidder names a secret maximum, and the winner pays one euro more than the second highest.

import { sell } from "./payments.js";
import { type Context, type Infer, command, query, t, task } from "./statehouse/guest.js";
import { type Lot, Payment, bids, facts, lots, sales } from "./tables.js";

export { auditBids, auditSales } from "./invariants.js";
export { answered, paymentEvent, reconcile } from "./payments.js";
export { bids, lots, sales };

const WEEK_SECONDS = 7 * 24 * 3600;

const Failure = t.variant("failure", { tooLow: t.u64, closed: t.none, ownLot: t.none, invalid: t.string });
const Listing = t.record("listing", { id: t.u32, ...facts, seller: t.string, leader: t.option(t.string) });
const Page = t.record("page", { rows: t.list(Listing), next: t.option(t.string) });
const MyBid = t.record("my-bid", {
  lot: Listing,
  maximum: t.u32,
  isLeading: t.bool,
  payment: t.option(Payment),
});

export const endingSoon = query({ args: { cursor: t.option(t.string) }, returns: Page }, ({ cursor }) => {
  const { rows, next } = lots.by("isOpen", "ends").page(cursor, 12, { prefix: [true] });
  return { rows: rows.map(listing), next };
});

export const results = query({ returns: t.list(Listing) }, () =>
  Array.from(lots.by("isOpen", "ends").entries({ prefix: [false], reverse: true, limit: 5 }), listing),
);

export const myBids = query({ returns: t.list(MyBid) }, (_, { user = "" }) =>
  bids.page(undefined, 50, { prefix: [user], reverse: true }).flatMap(([[, id], { maximum }]) => {
    const lot = lots.get(id);
    const isLeading = lot?.leader?.user === user;
    const payment = isLeading ? sales.get(id)?.payment : undefined;
    return lot ? { lot: listing([id, lot]), maximum, isLeading, payment } : [];
  }),
);

export const offer = command(
  { args: { title: t.string, price: t.u32, seconds: t.u32 }, returns: t.u32, throws: Failure },
  ({ title, price, seconds }, context) => {
    if (!title.trim() || title.length > 80) throw invalid("A title has 1 to 80 characters.");
    if (seconds > WEEK_SECONDS) throw invalid("An auction lasts at most a week.");
    const ends = new Date(context.time + seconds * 1000);
    const id = lots.insert({ title, opening: price, price, ends, isOpen: true, seller: caller(context) });
    context.after(seconds * 1000, close.with({ id }));
    return id;
  },
);

export const bid = command(
  { args: { id: t.u32, maximum: t.u32 }, throws: Failure },
  ({ id, maximum }, context) => {
    const [lot, bidder] = [lots.get(id), caller(context)];
    if (!lot?.isOpen || context.time >= lot.ends.getTime()) throw Failure.refusal("closed");
    if (lot.seller.user === bidder.user) throw Failure.refusal("ownLot");
    const best = lot.leader && bids.get([lot.leader.user, id]);
    const isLeading = lot.leader?.user === bidder.user;
    const least = best ? (isLeading ? best.maximum : lot.price) + 1 : lot.price;
    if (maximum < least) throw Failure.refusal("tooLow", BigInt(least));

    bids.set([bidder.user, id], { maximum, placed: new Date(context.time) });
    if (!best || isLeading) lots.set(id, { ...lot, leader: bidder });
    else if (maximum > best.maximum) lots.set(id, { ...lot, leader: bidder, price: best.maximum + 1 });
    else lots.set(id, { ...lot, price: Math.min(maximum + 1, best.maximum) });
  },
);

export const close = task({ args: { id: t.u32 } }, ({ id }, context) => {
  const lot = lots.get(id);
  if (lot) lots.set(id, { ...lot, isOpen: false });
  if (lot?.leader) sell(id, lot.leader.user, lot.price, context);
});

function listing([id, lot]: [number, Infer<typeof Lot>]) {
  return { ...lot, id, seller: lot.seller.name, leader: lot.leader?.name };
}

function caller({ user, claims }: Context) {
  if (user === undefined) throw invalid("Sign in first.");
  return { user, name: String(claims["name"] ?? "Somebody") };
}

function invalid(reason: string) {
  return Failure.refusal("invalid", reason);
}
