// A machine with one fault of each kind. A test excludes the functions of all the others.

import { command, onLeaseEnded, onUpgrade, query, t, table, task } from "./statehouse/guest.js";

const NAMES = t.list(t.string);
export const tickets = table("tickets", t.string, t.u32);
export const marks = table("marks", t.string, t.u64);

/** @param {unknown} isWrong */
function crashIf(isWrong) {
  if (isWrong) throw new Error("a planted fault");
}

export const audit = query({ returns: NAMES }, () =>
  Array.from(tickets.entries()).flatMap(([name, uses]) => (uses > 1 ? `${name} was used twice` : [])),
);

export const issue = command({ returns: t.string }, () => {
  const ticket = Math.random().toString(36);
  tickets.set(ticket, 0);
  return ticket;
});

export const redeem = command({ args: { ticket: t.string } }, ({ ticket }) => {
  const uses = tickets.get(ticket);
  if (uses !== undefined) tickets.set(ticket, uses + 1);
});

export const upgrade = onUpgrade({ args: { spoil: t.option(t.string) } }, ({ spoil }) => {
  if (spoil) tickets.set(spoil, 2);
});

export const start = command({}, (_, { time, after }) => {
  marks.set("end", BigInt(time + 5000));
  after(5000, stop.with({}));
});
export const stop = task({}, () => void marks.delete("end"));
export const poke = command({}, (_, { time }) => crashIf((marks.get("end") ?? time) < time));

export const hold = command({}, (_, { leases }) => void leases.grant(1000));
export const ended = onLeaseEnded(() => crashIf(true));

export const ask = command({}, (_, { post }) => void post("rates", {}, answered.with({})));
export const answered = task({}, (_, { outcome }) => crashIf(outcome?.text === "closed"));

export const unlock = command({ args: { code: t.string } }, ({ code }, { roles }) =>
  crashIf(code === "sesame" && roles.includes("staff")),
);

export const report = command({ args: { body: t.string } }, ({ body }, { user }) => {
  crashIf(user !== "hook:bank" || marks.has(body) || (body === "sent" && marks.has("returned")));
  marks.set(body, 0n);
});

export const sweep = command({ args: { at: t.timestamp } }, ({ at }) => crashIf(at.getUTCDate() === 2));

export const order = command({}, (_, { request }) => {
  request("shop", { method: "POST", path: ["orders"] }, ordered.with({}));
});
export const ordered = task({}, (_, { outcome, response }) => {
  crashIf(
    outcome?.status === "unknown" && outcome.code === 404 && response?.headers.get("x-attempt") === "2",
  );
});

export const fetch = command({}, (_, { request }) => void request("rates", { path: [] }, fetched.with({})));
export const fetched = task({}, (_, { outcome }) => void (outcome?.code === 200 && JSON.parse(outcome.text)));

// As a stand-in, it refuses the repetition of a request, and reports the events of a parcel.
const Fields = t.map(t.string, t.string);
const Response = t.record("response", { status: t.u16, body: t.string, headers: Fields });
export const respond = command({ args: { headers: Fields }, returns: Response }, ({ headers }) => {
  const key = String(headers.get("idempotency-key"));
  const attempt = (marks.get(key) ?? 0n) + 1n;
  marks.set(key, attempt);
  return { status: attempt > 1n ? 404 : 200, body: "", headers: new Map([["X-Attempt", `${attempt}`]]) };
});
export const ship = command({}, (_, { postRaw }) => {
  for (const event of ["sent", "returned"]) postRaw("bank", new TextEncoder().encode(event));
});

export const spin = command({}, () => {
  for (;;);
});

const Failure = t.enum("failure", ["never"]);
export const refuse = command({ throws: Failure }, () => {
  throw Failure.refusal("never");
});
