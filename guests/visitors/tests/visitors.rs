//! Tests roles and claims in the test host, and the committed interface.

#[path = "../src/lib.rs"]
mod source;

use source::visitors::{Machine, TestHost};

#[test]
fn only_a_verified_moderator_moderates() {
    let mut host = TestHost::new();
    for (line, is_allowed) in [
        (r#"user ann --role moderator,bidder --claims {"a":[{"verified":0}],"verified":true}"#, true),
        (r#"user ann --role bidder --claims {"verified":true}"#, false),
        (r#"user ann --role moderator --claims {"verified":null}"#, false),
        ("user ann --role moderator", false),
    ] {
        host.play(line);
        assert_eq!(host.moderate().is_ok(), is_allowed, "{line}");
    }
}

#[test]
#[should_panic(expected = "cannot read the claim \"verified\"")]
fn a_claim_of_another_type_fails_by_name() {
    let mut host = TestHost::new();
    host.play(r#"user ann --role moderator --claims {"verified":"yes"}"#);
    _ = host.moderate();
}

#[test]
fn the_committed_interface_is_current() {
    let described = Machine::interface();
    assert!(described == include_str!("../interface.wit"), "write this to interface.wit:\n{described}");
}
