//! Tests an access check in the test host, and the committed interface.

#[path = "../src/lib.rs"]
mod source;

use source::rooms::{Machine, TestHost};

#[test]
fn only_members_read_a_room() {
    let mut host = TestHost::new();
    host.join(0, "ann".into(), None);
    for (line, is_allowed) in [("user ann", true), ("user bob", false), ("user bob --role moderator", true)] {
        host.play(line);
        assert_eq!(host.private(0, 1).is_ok(), is_allowed, "{line}");
    }
}

#[test]
fn the_committed_interface_is_current() {
    let described = Machine::interface();
    assert!(described == include_str!("../interface.wit"), "write this to interface.wit:\n{described}");
}
