"""Sells numbered seats."""

from dataclasses import dataclass

from statehouse import U32, Context, Event, Refusal, Table, command, on_create, on_lease_end, query

WIT_PACKAGE = "example:seats"


@dataclass
class Booking:
    """A seat that is held or sold."""

    seat: U32
    customer: str
    sold: bool


class UnknownSeat(Refusal):
    """The hall has no seat with this number."""

    seat: U32


class Taken(Refusal):
    """This customer holds the seat or has bought it."""

    customer: str


class Held(Event):
    booking: Booking


class Sold(Event):
    booking: Booking


class Released(Event):
    seat: U32


booked = Table("bookings", key=U32, value=Booking)
counts = Table("counts", key=str, value=U32)


@on_create
def create(seats: U32) -> None:
    """Seats are numbered from 1."""
    counts["seats"] = seats
    counts["sold"] = 0


@command
def hold(ctx: Context, seat: U32, customer: str, seconds: U32) -> None:
    """Holds a free seat for some seconds."""
    if booking := booking_of(seat):
        raise Taken(booking.customer)
    booked[seat] = booking = Booking(seat, customer, sold=False)
    ctx.attach(ctx.grant(seconds), key=str(seat))
    ctx.emit(Held(booking), key=str(seat))


@command
def buy(ctx: Context, seat: U32, customer: str) -> U32:
    """Sells a seat that is free or held by this customer. Returns the number of seats sold so far."""
    booking = booking_of(seat)
    if booking and (booking.sold or booking.customer != customer):
        raise Taken(booking.customer)
    booked[seat] = booking = Booking(seat, customer, sold=True)
    counts["sold"] += 1
    ctx.emit(Sold(booking), key=str(seat))
    return counts["sold"]


@query
def bookings(after: U32 | None, limit: U32) -> list[Booking]:
    """Lists up to `limit` bookings after a seat, in order."""
    return list(booked.values(after=after, limit=limit))


@on_lease_end
def release(ctx: Context, lease: int, keys: list[str]) -> None:
    for seat in map(int, keys):
        if not booked[seat].sold:
            del booked[seat]
            ctx.emit(Released(seat), key=str(seat))


def booking_of(seat: int) -> Booking | None:
    if not 1 <= seat <= counts["seats"]:
        raise UnknownSeat(seat)
    return booked.get(seat)
