//! Tests of the seat reservations.

use super::seats::TestHost;
use super::{Booking, Event, Failure};

#[test]
fn a_seat_is_sold_once() {
    let mut hall = TestHost::new(3);
    assert_eq!(hall.buy(2, "ann".into()), Ok(1));
    assert_eq!(hall.buy(2, "ann".into()), Err(Failure::Taken("ann".into())));
    assert_eq!(hall.buy(4, "ann".into()), Err(Failure::UnknownSeat(4)));
}

#[test]
fn a_hold_expires_unless_the_seat_is_bought() {
    let mut hall = TestHost::new(3);
    hall.hold(1, "ann".into(), 60).unwrap();
    hall.hold(2, "ann".into(), 60).unwrap();
    hall.advance(59_999);
    assert_eq!(hall.buy(1, "bob".into()), Err(Failure::Taken("ann".into())));
    assert_eq!(hall.buy(2, "ann".into()), Ok(1));
    hall.advance(1);
    assert_eq!(hall.bookings(None, 10), [Booking { seat: 2, customer: "ann".into(), sold: true }]);
    assert_eq!(hall.keyed_events().last(), Some(&("1".into(), Event::Released(1))));
}
