import { command, events, metadata, onInit, onLeaseEnded, query, t, table } from "./statehouse/guest.js";

export const about = metadata({ package: "example:seats", description: "Sells numbered seats." });

const Booking = t.record(
  "booking",
  { seat: t.u32, customer: t.string, sold: t.bool },
  "A seat that is held or sold.",
);
const Failure = t.variant("failure", {
  unknownSeat: t.u32.describe("The hall has no seat with this number."),
  taken: t.string.describe("This customer holds the seat or has bought it."),
});
const booked = table("bookings", t.u32, Booking);
const counts = table("counts", t.string, t.u32);

export const emit = events({ held: Booking, sold: Booking, released: t.u32 });

export const init = onInit(
  { description: "Seats are numbered from 1.", args: { seats: t.u32 } },
  ({ seats }) => counts.set("seats", seats),
);

export const hold = command(
  {
    description: "Holds a free seat for some seconds.",
    args: { seat: t.u32, customer: t.string, seconds: t.u32 },
    throws: Failure,
  },
  ({ seat, customer, seconds }, { leases }) => {
    const former = bookingOf(seat);
    if (former) throw Failure.refusal("taken", former.customer);
    const booking = { seat, customer, sold: false };
    booked.set(seat, booking);
    leases.attach(leases.grant(seconds * 1000), `${seat}`);
    emit("held", booking, `${seat}`);
  },
);

export const buy = command(
  {
    description:
      "Sells a seat that is free or held by this customer. Returns the number of seats sold so far.",
    args: { seat: t.u32, customer: t.string },
    returns: t.u32,
    throws: Failure,
  },
  ({ seat, customer }) => {
    const former = bookingOf(seat);
    if (former && (former.sold || former.customer !== customer))
      throw Failure.refusal("taken", former.customer);
    const booking = { seat, customer, sold: true };
    const sold = (counts.get("sold") ?? 0) + 1;
    booked.set(seat, booking);
    counts.set("sold", sold);
    emit("sold", booking, `${seat}`);
    return sold;
  },
);

export const bookings = query(
  {
    description: "Lists up to `limit` bookings after a seat, in order.",
    args: { after: t.option(t.u32), limit: t.u32 },
    returns: t.list(Booking),
  },
  ({ after, limit }) => booked.page(after, limit).map(([, booking]) => booking),
);

export const release = onLeaseEnded(({ keys }) => {
  for (const seat of keys.map(Number)) {
    if (booked.get(seat)?.sold !== false) continue;
    booked.delete(seat);
    emit("released", seat, `${seat}`);
  }
});

function bookingOf(seat: number) {
  if (seat < 1 || seat > (counts.get("seats") ?? 0)) throw Failure.refusal("unknownSeat", seat);
  return booked.get(seat);
}
