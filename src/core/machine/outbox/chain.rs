//! Counts the hops of chains of messages, in which each message or its reply causes the next one.
//!
//! Leaders slow down long chains, so that an endless exchange of messages does not delay other machines. The
//! count is in the operations that deliver and end messages. It is not part of any state, so it changes no
//! outcome, and begins again under a new leader.

use super::Step;
use crate::machine::batch::{Act, Operation};

/// The hops of the messages that a batch sends. That is the least of all its operations, so that a message is
/// never taken for a later link of a chain than it is.
pub fn hops_after(operations: &[Operation]) -> u32 {
    let hops = operations.iter().filter_map(|operation| match &operation.act {
        Some(Act::Deliver(delivery)) => Some(delivery.hops.saturating_add(1)),
        Some(Act::Outbox(outbox)) if let Some(Step::Settle(receipts)) = &outbox.step => {
            Some(receipts.hops.saturating_add(1))
        }
        // It runs no guest.
        Some(Act::Beacon(_)) => None,
        _ => Some(0),
    });
    hops.min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::batch::HashCheck;
    use crate::machine::outbox::{Delivery, Ids, Receipts};

    #[test]
    fn messages_and_replies_continue_a_chain_and_clients_and_timers_begin_one() {
        let message = |hops| Operation::from(Act::Deliver(Delivery { hops, ..Delivery::default() }));
        let reply = |hops| Operation::from(Step::Settle(Receipts { hops, ..Receipts::default() }));
        assert_eq!(hops_after(&[message(7), Act::Beacon(HashCheck::default()).into()]), 8);
        assert_eq!(hops_after(&[message(7), reply(3)]), 4);
        assert_eq!(hops_after(&[reply(u32::MAX)]), u32::MAX);
        assert_eq!(hops_after(&[message(7), Operation::command("add 1".into())]), 0);
        assert_eq!(hops_after(&[message(7), Step::Fire(Ids::default()).into()]), 0);
    }
}
