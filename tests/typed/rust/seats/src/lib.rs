//! Seat reservations, with the interface of `tests/typed/seats/interface.wit`.

use std::time::Duration;

use statehouse_guest::typed::{Context, EndedLease, Table, Type, View, machine};

const BOOKINGS: Table<u32, Booking> = Table::new("bookings");
const COUNTS: Table<String, u32> = Table::new("counts");

/// A seat that is held or sold.
#[derive(Debug, PartialEq, Type)]
struct Booking {
    seat: u32,
    customer: String,
    sold: bool,
}

#[derive(Debug, PartialEq, Type)]
enum Failure {
    /// The hall has no seat with this number.
    UnknownSeat(u32),
    /// This customer holds the seat or has bought it.
    Taken(String),
}

#[derive(Debug, PartialEq, Type)]
enum Event {
    Held(Booking),
    Sold(Booking),
    Released(u32),
}

/// Sells numbered seats.
#[machine(package = "example:seats")]
mod seats {
    use super::*;

    /// Seats are numbered from 1.
    #[init]
    fn init(ctx: &Context, seats: u32) {
        COUNTS.set(ctx, "seats", seats);
    }

    /// Holds a free seat for some seconds.
    #[command]
    fn hold(ctx: &Context<Event>, seat: u32, customer: String, seconds: u32) -> Result<(), Failure> {
        if let Some(booking) = booking_of(ctx, seat)? {
            return Err(Failure::Taken(booking.customer));
        }
        let lease = ctx.grant(Duration::from_secs(seconds.into())).expect(
            "there are fewer seats than \
            leases",
        );
        ctx.attach(lease, &seat.to_string()).expect("the lease is new");
        let booking = Booking { seat, customer, sold: false };
        BOOKINGS.set(ctx, seat, &booking);
        ctx.emit_keyed(&seat.to_string(), Event::Held(booking));
        Ok(())
    }

    /// Sells a seat that is free or held by this customer. Returns the number of seats sold so far.
    #[command]
    fn buy(ctx: &Context<Event>, seat: u32, customer: String) -> Result<u32, Failure> {
        if let Some(other) = booking_of(ctx, seat)?.filter(|other| other.sold || other.customer != customer) {
            return Err(Failure::Taken(other.customer));
        }
        let booking = Booking { seat, customer, sold: true };
        BOOKINGS.set(ctx, seat, &booking);
        ctx.emit_keyed(&seat.to_string(), Event::Sold(booking));
        let sold = COUNTS.get(ctx, "sold").unwrap_or(0) + 1;
        COUNTS.set(ctx, "sold", sold);
        Ok(sold)
    }

    /// Lists up to `limit` bookings after a seat, in order.
    #[query]
    fn bookings(view: &View, after: Option<u32>, limit: u32) -> Vec<Booking> {
        BOOKINGS.page(view, after, limit).into_iter().map(|(_, booking)| booking).collect()
    }

    #[lease_ended]
    fn release(ctx: &Context<Event>, lease: EndedLease) {
        for seat in lease.keys.iter().filter_map(|key| key.parse::<u32>().ok()) {
            if BOOKINGS.get(ctx, seat).is_some_and(|booking| !booking.sold) {
                BOOKINGS.delete(ctx, seat);
                ctx.emit_keyed(&seat.to_string(), Event::Released(seat));
            }
        }
    }

    fn booking_of(view: &View, seat: u32) -> Result<Option<Booking>, Failure> {
        if !(1..=COUNTS.get(view, "seats").unwrap_or(0)).contains(&seat) {
            return Err(Failure::UnknownSeat(seat));
        }
        Ok(BOOKINGS.get(view, seat))
    }
}

#[cfg(test)]
mod tests;
