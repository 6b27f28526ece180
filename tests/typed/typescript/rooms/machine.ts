import { accessCheck, command, type QueryContext, query, t, table } from "./statehouse/guest.js";

const Failure = t.enum("failure", ["membersOnly"]);
const messages = table("messages", t.tuple(t.u32, t.u32), t.string);
const members = table("members", t.tuple(t.u32, t.string), t.bool);
const membership = { args: { room: t.u32, user: t.string } };
const page = { args: { room: t.u32, limit: t.u32 }, returns: t.list(t.string), throws: Failure };

const isMember = (room: number, { user }: QueryContext) => members.has([room, user ?? ""]);
const mayRead = accessCheck(isMember);

export const post = command(
  { args: { room: t.u32, number: t.u32, text: t.string } },
  ({ room, number, text }) => messages.set([room, number], text),
);
export const join = command(membership, ({ room, user }) => members.set([room, user], true));
export const leave = command(membership, ({ room, user }) => members.delete([room, user]));

const latest = query(page, ({ room, limit }) => [
  ...messages.values({ prefix: [room], reverse: true, limit }),
]);

const forMembers = (check: typeof isMember) =>
  query(page, (args, context) => {
    if (!check(args.room, context)) throw Failure.refusal("membersOnly");
    return latest.run(args, context);
  });
const checked = forMembers(mayRead);
export const unshared = forMembers(isMember);
export { checked as private, latest as public };

let checks = 0;
const counted = accessCheck(() => ++checks > 0);
export const impure = query({ returns: t.bool }, () => counted() && checks > 0);

const narrowed = accessCheck((filter: { room?: number }, { user }: QueryContext) => {
  if (members.has([9, user ?? ""])) filter.room = 9;
  return true;
});
export const filtered = query({ returns: t.bool }, (_, context) => {
  const filter = {};
  return narrowed(filter, context) && "room" in filter;
});

let isFlagged = false;
const settings = { flags: [false], bytes: new Uint8Array(1), users: new Set<string>() };
class Session {
  #isFlagged = false;
  flag = () => {
    this.#isFlagged = true;
  };
  get isFlagged() {
    return this.#isFlagged;
  }
}
const session = new Session();
const flag = () => {
  isFlagged = true;
};
const parameters = new URLSearchParams();
const MARK = Symbol("mark");
const flagging = accessCheck((place: string, report: () => void, own: Session, context: QueryContext) => {
  if (!members.has([9, ""])) return true;
  if (place === "variable") flag();
  if (place === "item") settings.flags[0] = true;
  if (place === "bytes") settings.bytes[0] = 1;
  if (place === "set") settings.users.add("");
  if (place === "object") session.flag();
  if (place === "process") Reflect.set(globalThis, "flag", true);
  if (place === "callback") report();
  if (place === "argument") own.flag();
  if (place === "hidden") Reflect.set(context, MARK, true);
  if (place === "library") parameters.set("flag", "");
  return true;
});
export const flagged = query({ args: { place: t.string }, returns: t.bool }, ({ place }, context) => {
  let isReported = false;
  const report = () => {
    isReported = true;
  };
  const own = new Session();
  flagging(place, report, own, context);
  const { flags, bytes, users } = settings;
  const marks = [isFlagged, flags[0], bytes[0], users.size, session.isFlagged, "flag" in globalThis];
  return [...marks, isReported, own.isFlagged, MARK in context, parameters.has("flag")].some(Boolean);
});

export const volatile = query({ args: { source: t.string }, returns: t.f64 }, ({ source }, context) => {
  if (source === "time") return context.time;
  if (source === "index") return Number(context.index);
  if (source === "revision") return Number({ ...context }.revision);
  if (source === "clock") return Date.now();
  return source === "elapsed" ? performance.now() : Math.random();
});
