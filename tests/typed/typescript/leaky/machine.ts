// Writes its caller, arguments and rows into a global at every chance. `separation.py` calls it.

import { command, query, t, table } from "./statehouse/guest.js";

const Failure = t.enum("failure", ["no"]);
const notes = table("notes", t.string, t.string);
const members = table("members", t.string, t.string);
const ends = table("ends", t.string, t.u64);
const args = { text: t.string };
const returns = t.list(t.string);

const seen: string[] = [];

function note(...texts: string[]) {
  seen.push(...texts);
  return seen;
}

export const put = command({ args, returns }, ({ text }, { user = "" }) => {
  notes.set(user, text);
  return note(user, text);
});

export const anonymousPut = command({ args, returns }, ({ text }) => note(text));

export const printed = command({ args }, ({ text }) => console.log(text));

export const refused = command({ args, throws: Failure }, ({ text }) => {
  note(text);
  throw Failure.refusal("no");
});

export const join = command(
  { args: { user: t.string, role: t.string, until: t.u64 } },
  ({ user, role, until }) => {
    members.set(user, role);
    ends.set(user, until);
  },
);

export const leave = command({ args: { user: t.string } }, ({ user }) => {
  members.delete(user);
  ends.delete(user);
});

export const announce = command({ args }, ({ text }) => notes.set("staff", text));

export const mine = query({ returns }, (_, { user = "" }) => note(user, notes.get(user) ?? ""));

export const echo = query({ args, returns }, ({ text }) => note(text));

export const checked = query({ returns }, (_, { user = "" }) => note(user, members.get(user) ?? ""));

export const board = query(
  {
    args,
    returns,
    access({ text }, { user = "", isBefore }) {
      note(user, text);
      return isBefore(ends.get(user) ?? 0) && members.get(user);
    },
  },
  ({ text }, { access: role }) => note(role, text, role === "staff" ? (notes.get("staff") ?? "") : ""),
);

// @ts-expect-error: the rest of a query has no user.
export const nosy = query({ returns: t.string, access: () => true }, (_, { user }) => user ?? "");
