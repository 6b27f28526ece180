//! Exactly-once commands by an idempotency key that the caller chooses.

use bytes::Bytes;

use super::Client;
use super::session::retry::Retry;
use crate::error::Error;
use crate::machine::outcome::Outcome;
use crate::messages::Applied;
use crate::proto::v1;

/// Idempotency keys.
impl Client {
    /// Sends a command with an idempotency key of 1 to 255 bytes, until it has the outcome or the client's
    /// time limit is over, if necessary to other nodes.
    ///
    /// The command is applied once. Whatever the result, it may be sent again with the same key, also by
    /// another process of the same user: the answer then has the first outcome, index and revision. The
    /// machine keeps the key for the time of its setting `idempotency_ttl`, 24 hours by default.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(client: statehouse::Client) -> Result<(), statehouse::Error> {
    /// let first = client.apply_idempotent("sum", "5", "order-1042").await?;
    /// let again = client.apply_idempotent("sum", "5", "order-1042").await?;
    /// assert_eq!(first, again);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Unknown` and `DeadlineExceeded`: this call may have applied the command, or an earlier call whose
    /// answer is gone. All others: this call has not.
    /// Among them are `KeyReused` if the key was used for another command, `LimitReached` if the user's keys
    /// have no more room, and `FailedPrecondition` while a node runs a release without keys.
    pub async fn apply_idempotent(
        &self,
        machine: &str,
        command: impl Into<Bytes>,
        key: &str,
    ) -> Result<Applied, Error> {
        Ok(self.apply_idempotent_explained(machine, command.into(), key).await?.0)
    }

    /// Like [`apply_idempotent`](Client::apply_idempotent), but also returns why the host ended the command.
    #[doc(hidden)]
    pub async fn apply_idempotent_explained(
        &self,
        machine: &str,
        command: Bytes,
        key: &str,
    ) -> Result<(Applied, Option<String>), Error> {
        let idempotency_key = Some(key.to_owned());
        let message = v1::ApplyRequest { machine: machine.into(), command, numbered: None, idempotency_key };
        let (request, mut tries) = ("the command with an idempotency key", Retry::within(self.timeout));
        let caller = self.keeping_claims().into_owned();
        tries.await_upload(&message.command);
        loop {
            let client = caller.clone().with_timeout(tries.next());
            match tokio::time::timeout(tries.left(), client.apply_message(message.clone())).await {
                Ok(Ok(mut answer)) => {
                    let reason = Some(std::mem::take(&mut answer.reason)).filter(|reason| !reason.is_empty());
                    let applied = Applied::try_from(answer)?;
                    match &applied.outcome {
                        Outcome::Refused(refusal) if tries.wait_for_index(refusal).await => {}
                        _ => return Ok((applied, reason)),
                    }
                }
                Ok(Err(Error::AnswerGone(why))) => return Err(Error::Unknown(why)),
                Ok(Err(why)) => tries.again(request, why).await?,
                Err(_) => return Err(tries.late_under_way(request)),
            }
        }
    }
}
