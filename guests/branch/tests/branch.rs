//! Tests the committed descriptions.

#[path = "../../tools/committed.rs"]
mod committed;
#[path = "../src/lib.rs"]
mod source;

#[test]
fn the_committed_descriptions_are_current() {
    committed::check(&source::branch::TestHost::new(0, 0));
}
