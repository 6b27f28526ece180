//! The bank's tests. They need no cluster and no WebAssembly.

use super::bank::TestHost;
use super::{Change, Event, Failure};

#[test]
fn a_transfer_moves_money_and_tells_watchers() {
    let mut bank = TestHost::new();
    assert_eq!(bank.deposit("ann", 100), Ok(100));
    assert_eq!(bank.transfer("ann", "bob", 30), Ok(70));
    assert_eq!((bank.balance("bob"), bank.balance("eve")), (Some(30), None));
    assert_eq!(bank.events().last(), Some(&Event::Changed(Change { account: "bob".into(), balance: 30 })));
    assert_eq!(bank.transfer("ann", "ann", 5), Ok(70));
}

#[test]
fn mistakes_are_typed_errors() {
    let mut bank = TestHost::new();
    assert_eq!(bank.deposit("ann", 0), Err(Failure::BadAmount(0)));
    assert_eq!(bank.transfer("ann", "bob", 1), Err(Failure::UnknownAccount("ann".into())));
    bank.deposit("ann", 10).unwrap();
    assert_eq!(bank.transfer("ann", "bob", 11), Err(Failure::TooLittle(10)));
}

#[test]
fn an_error_undoes_the_whole_command() {
    let mut bank = TestHost::new();
    bank.deposit("ann", 10).unwrap();
    bank.deposit("bob", i64::MAX).unwrap();
    assert_eq!(bank.transfer("ann", "bob", 1), Err(Failure::BadAmount(1)));
    assert_eq!(bank.balance("ann"), Some(10));
    assert_eq!(bank.events().len(), 2);
}
