//! The shopper's run, in the test host.

use super::shopper::TestHost;

#[test]
fn the_shopper_sends_three_messages_and_keeps_their_answers() {
    let mut shopper = TestHost::new();
    shopper.start("stock").unwrap();
    shopper.advance(1_000);
    assert_eq!(Vec::from_iter(shopper.outbox().iter().map(|entry| entry.id)), [2, 3, 4]);
    shopper.answer(2, &Err::<(), u64>(1));
    assert_eq!(shopper.answers(), [Err(1)]);
}
