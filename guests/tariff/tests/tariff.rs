//! Tests the first version's fee, and the committed interface.

#[path = "../src/lib.rs"]
mod source;

use source::tariff::{Machine, TestHost};

#[test]
fn the_fee_is_rounded_down() {
    let mut tariff = TestHost::new();
    tariff.open("ann", "ann@example.com".into());
    tariff.deposit("ann", 1_000).unwrap();
    assert_eq!((tariff.charge("ann", 100), tariff.balance("ann")), (Ok(1), Some(899)));
}

#[test]
fn the_committed_interface_is_current() {
    let described = Machine::interface();
    assert!(described == include_str!("../interface.wit"), "write this to interface.wit:\n{described}");
}
