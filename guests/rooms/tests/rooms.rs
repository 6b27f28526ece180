//! Tests access functions and checks in the test host, and the committed interface.

#[path = "../src/lib.rs"]
mod source;

use source::rooms::{Machine, TestHost};
use statehouse_guest::typed::AccessDenied;

#[test]
fn only_members_read_a_room() {
    let mut host = TestHost::new();
    host.join(0, "ann".into(), None);
    for (line, is_allowed) in [("user ann", true), ("user bob", false), ("user bob --role moderator", true)] {
        host.play(line);
        let expected = if is_allowed { Ok(vec![]) } else { Err("members only".to_owned()) };
        assert_eq!(host.checked(0, 1), expected, "{line}");
        assert_eq!(host.timed(0, 1), Ok(expected.clone()), "{line}");
        assert_eq!(host.private(0, 1), Ok(expected), "{line}");
    }
}

#[test]
fn a_tier_comes_before_the_messages() {
    let mut host = TestHost::new();
    host.post(0, 1, "hello".into());
    host.join(9, "ann".into(), None);
    host.join(0, "bob".into(), None);
    for (user, tier) in [("ann", Ok("staff")), ("bob", Ok("guest")), ("eve", Err(AccessDenied))] {
        host.set_user(Some(user));
        assert_eq!(host.tiered(0, 1), tier.map(|tier| vec![tier.to_owned(), "hello".to_owned()]));
    }
}

#[test]
fn the_committed_interface_is_current() {
    let described = Machine::interface();
    assert!(described == include_str!("../interface.wit"), "write this to interface.wit:\n{described}");
}
