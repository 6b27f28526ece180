// The machine of benches/notes.py.

import { command, query, t, table } from "./statehouse/guest.js";

const Note = t.record("note", {
  owner: t.string,
  title: t.string,
  body: t.string,
  done: t.bool,
  created: t.timestamp,
});

export const notes = table("notes", t.u32, Note).index("owner", "created");

export const add = command(
  { args: { title: t.string, body: t.string }, returns: t.u32 },
  ({ title, body }, { user, time }) =>
    notes.insert({ owner: user ?? "", title, body, done: false, created: new Date(time) }),
);

export const newest = query(
  { args: { limit: t.u32, before: t.option(t.timestamp) }, returns: t.list(Note) },
  ({ limit, before }, { user }) => [
    ...notes.by("owner", "created").values({ prefix: [user ?? ""], end: before, reverse: true, limit }),
  ],
);
