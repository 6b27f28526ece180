import { command, type QueryContext, query, t, table } from "./statehouse/guest.js";

const Failure = t.enum("failure", ["membersOnly"]);
const messages = table("messages", t.tuple(t.u32, t.u32), t.string);
const members = table("members", t.tuple(t.u32, t.string), t.bool);
const membership = { args: { room: t.u32, user: t.string } };
const page = { args: { room: t.u32, limit: t.u32 }, returns: t.list(t.string), throws: Failure };

const isMember = (room: number, { user }: QueryContext) => members.has([room, user ?? ""]);

export const post = command(
  { args: { room: t.u32, number: t.u32, text: t.string } },
  ({ room, number, text }) => messages.set([room, number], text),
);
export const join = command(membership, ({ room, user }) => members.set([room, user], true));
export const leave = command(membership, ({ room, user }) => members.delete([room, user]));

const latest = ({ room, limit }: { room: number; limit: number }) => [
  ...messages.values({ prefix: [room], reverse: true, limit }),
];

const forAll = query(page, latest);
const forMembers = query(
  {
    ...page,
    access({ room }, context) {
      if (!isMember(room, context)) throw Failure.refusal("membersOnly");
      return true;
    },
  },
  latest,
);
export { forAll as public, forMembers as private };

export const unshared = query(page, (args, context) => {
  if (!isMember(args.room, context)) throw Failure.refusal("membersOnly");
  return latest(args);
});

let checks = 0;
export const impure = query({ returns: t.bool }, () => ++checks > 0);

export const filtered = query({ returns: t.bool }, (_, context) => isMember(9, context));

export const volatile = query({ args: { source: t.string }, returns: t.f64 }, ({ source }, context) => {
  if (source === "time") return context.time;
  if (source === "index") return Number(context.index);
  if (source === "revision") return Number({ ...context }.revision);
  if (source === "clock") return Date.now();
  return source === "elapsed" ? performance.now() : Math.random();
});
