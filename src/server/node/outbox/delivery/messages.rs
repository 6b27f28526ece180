//! Delivers messages: proposes them to the receiver's log, and their outcomes to the sender's.

use std::time::Duration;

use prost::Message;

use super::{Deliveries, Sender, check_room};
use crate::access::{Right, UserIdentity};
use crate::error::Error;
use crate::id::GroupId;
use crate::machine::batch::Act;
use crate::machine::outbox::{self, Delivery, Receipt, Receipts, Status, Step};
use crate::machine::outcome::Outcome;
use crate::node::requester::Requester;

/// The pause after denied messages, so that a machine without rights cannot keep a receiver's log busy.
const DENIED_PAUSE: Duration = Duration::from_millis(100);

impl Deliveries {
    /// Takes one round of messages to `receiver`. After an error, the same messages can be sent again.
    pub(super) async fn deliver(
        &self,
        sender: &Sender,
        receiver: String,
        mut delivery: Delivery,
    ) -> Result<(), Error> {
        check_room(sender)?;
        let user = outbox::user_of(&sender.record.name);
        if !self.may_command(&user, &receiver) {
            // The right may just have been granted through another node.
            self.router.confirm_catalog().await?;
            if !self.may_command(&user, &receiver) {
                delivery.deny();
            }
        }
        let index = sender.replica.read_state().applied.index;
        delivery.source = Some(self.router.log_point(sender.replica.group, index));
        let Delivery { is_denied, hops, .. } = delivery;
        let receipts = self.receipts_of(sender, user, &receiver, delivery).await?;
        if receipts.receipts.is_empty() {
            return Err(Error::Unavailable(format!(
                "the machine {receiver:?} takes no messages until an index is ready, or until its guard has \
                 rolled it back"
            )));
        }
        self.propose(sender, Step::Settle(Receipts { hops, ..receipts })).await?;
        if is_denied {
            tokio::time::sleep(DENIED_PAUSE).await;
        }
        Ok(())
    }

    /// Confirms that this node still leads the sender, before its first delivery to a receiver. Otherwise a
    /// later leader may have ended the same messages as `unknown-receiver`, just before the receiver was
    /// created.
    async fn confirm_leadership(&self, sender: &Sender, receiver: GroupId) -> Result<(), Error> {
        if sender.receivers.lock().contains(&receiver) {
            return Ok(());
        }
        self.router.read_point(sender.replica.group, false).await?;
        if !sender.is_leading() {
            return Err(Error::NotLeader { leader: None });
        }
        sender.receivers.lock().insert(receiver);
        Ok(())
    }

    fn may_command(&self, user: &str, machine: &str) -> bool {
        let (rules, identity) =
            (self.catalog.rules(), UserIdentity { user: user.into(), token_revision: None });
        !rules.settings.enabled || rules.user(&identity).is_ok_and(|user| user.has(Right::Command, machine))
    }

    async fn receipts_of(
        &self,
        sender: &Sender,
        user: String,
        receiver: &str,
        delivery: Delivery,
    ) -> Result<Receipts, Error> {
        let group = match self.router.find_ready(receiver).await {
            Ok(machine) => machine.record.group(),
            Err(Error::NotFound(_)) if !self.catalog.load().machines.contains_key(receiver) => {
                // A sender without the right does not learn whether the machine exists.
                if !delivery.is_denied {
                    check_sent_after_fork(sender, receiver, &delivery)?;
                }
                let receipt = |id| match delivery.is_denied {
                    true => delivery.denial(id),
                    false => Receipt::new(
                        id,
                        Status::UnknownReceiver,
                        format!("no machine is called {receiver:?}"),
                    ),
                };
                return Ok(Vec::from_iter(delivery.messages.iter().map(|message| receipt(message.id))).into());
            }
            Err(why) => return Err(why),
        };
        self.confirm_leadership(sender, group).await?;
        let requester =
            if self.catalog.has_rules() { &Requester::user(user.into()) } else { Requester::NONE };
        let applied = self.router.propose(requester, group, Act::Deliver(delivery).into()).await?;
        let source = Some(self.router.log_point(group, applied.index));
        match applied.outcome {
            Outcome::Ok(answer) => Receipts::decode(answer).map_err(|why| why.to_string()),
            other => Err(format!("{other:?}")),
        }
        .map(|receipts| Receipts { source, ..receipts })
        .map_err(|why| {
            Error::Unavailable(format!("the machine {receiver:?} did not take the messages: {why}"))
        })
    }
}

/// Keeps messages from before a fork waiting for a missing receiver. It may have applied them in the sender's
/// lost history, and may be restored next.
fn check_sent_after_fork(sender: &Sender, receiver: &str, delivery: &Delivery) -> Result<(), Error> {
    let fork_id = outbox::summary(&*sender.replica.read_state().view)?.map_or(0, |summary| summary.fork_id);
    let Some(message) = delivery.messages.first().filter(|it| it.id <= fork_id) else { return Ok(()) };
    Err(Error::Unavailable(format!(
        "no machine is called {receiver:?}, but it may have applied message {id} before the sender was \
         restored or rolled back: restore it too, or run `statehouse outbox drop {name} {id}`",
        id = message.id,
        name = sender.record.name
    )))
}
