import { command, query, t, table } from "./statehouse/guest.js";

const Failure = t.variant("failure", { unverified: t.string });
const Lot = t.record("lot", { code: t.string, seller: t.string, price: t.u32 });

export const lots = table("lots", t.u32, Lot).index("seller", "price").unique("code").counted();

export const offer = command(
  { args: { code: t.string, price: t.u32 }, returns: t.u32, throws: Failure },
  ({ code, price }, context) => {
    if (context.claims.verified !== true) throw Failure.refusal("unverified", String(context.claims.email));
    return lots.insert({ code, seller: context.user ?? "", price });
  },
);

export const myLots = query({ returns: t.list(t.string) }, (_, context) =>
  [...lots.by("seller", "price").values({ prefix: [context.user ?? ""] })].map((lot) => lot.code),
);

export const count = query({ returns: t.u32 }, () => Number(lots.count()));
