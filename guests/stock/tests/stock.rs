//! Tests the stock's reservations, and its committed interface.

#[path = "../src/lib.rs"]
mod source;

use source::stock::{Machine, TestHost};

#[test]
fn a_reservation_is_released_once() {
    let mut stock = TestHost::new();
    stock.add("tea", 5);
    assert_eq!(stock.reserve("a", "tea".into(), 3), Ok(()));
    assert_eq!(stock.reserve("b", "tea".into(), 3), Err(2));
    for order in ["a", "a", "b"] {
        stock.release(order);
        assert_eq!(stock.available("tea"), 5);
    }
}

#[test]
fn a_second_reservation_replaces_the_first_unless_it_is_refused() {
    let mut stock = TestHost::new();
    stock.add("tea", 5);
    stock.reserve("a", "tea".into(), 3).unwrap();
    assert_eq!((stock.reserve("a", "tea".into(), 4), stock.available("tea")), (Ok(()), 1));
    assert_eq!((stock.reserve("a", "tea".into(), 6), stock.available("tea")), (Err(5), 1));
}

#[test]
fn the_committed_interface_is_current() {
    let described = Machine::interface();
    assert!(described == include_str!("../interface.wit"), "write this to interface.wit:\n{described}");
}
