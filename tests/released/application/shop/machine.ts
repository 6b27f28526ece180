import { command, type QueryContext, query, t, table, task } from "./statehouse/guest.js";

const Failure = t.variant("failure", { unverified: t.string, foreign: t.string });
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

// The invariant that the template's statehouse.toml names.
export const audit = query({ returns: t.list(t.string) }, () =>
  [...lots.values()].filter((lot) => lot.seller === "").map((lot) => lot.code),
);

// The latest call of the hook, of the schedule and of the request's reply.
export const notes = table("notes", t.string, t.string);

export const note = query(
  { args: { name: t.string }, returns: t.string },
  ({ name }) => notes.get(name) ?? "",
);

export const receive = command({ args: { body: t.string } }, ({ body }, { user }) => {
  notes.set("hook", `${user} ${body}`);
});

export const tick = command({}, (_, { user }) => {
  notes.set("schedule", `${user} with ${lots.count()} lots`);
});

export const charged = task({ args: { code: t.string } }, ({ code }, { outcome }) => {
  notes.set("request", `${code} ${outcome?.status} ${outcome?.text}`);
});

export const charge = command({ args: { code: t.string } }, ({ code }, context) => {
  context.request(
    "billing",
    { method: "GET", path: ["charges", code], deadlineMs: 3_600_000 },
    charged.with({ code }),
  );
});

const isSeller = (code: string, { user }: QueryContext) =>
  [...lots.values()].some((lot) => lot.code === code && lot.seller === user);

export const price = query(
  { args: { code: t.string }, returns: t.u32, throws: Failure },
  ({ code }, context) => {
    if (!isSeller(code, context)) throw Failure.refusal("foreign", code);
    return [...lots.values()].find((lot) => lot.code === code)?.price ?? 0;
  },
);

// Only sellers see all codes, and they share a run.
export const codes = query(
  {
    returns: t.list(t.string),
    access: (_, { user }) => ([...lots.values()].some((lot) => lot.seller === user) ? "seller" : undefined),
  },
  (_, { access }) => [...lots.values()].map((lot) => `${lot.code} for a ${access}`),
);
