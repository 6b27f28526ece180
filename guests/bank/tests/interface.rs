//! Checks that the committed component gets the interface that the bank describes.

#[path = "../../templates/typed/rust/lib.rs"]
mod source;

#[test]
fn the_committed_interface_is_current() {
    let described = source::bank::Machine::interface();
    assert!(described == include_str!("../interface.wit"), "write this to interface.wit:\n{described}");
}
