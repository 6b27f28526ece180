//! Sends commands with an idempotency key, and turns the host's codes about keys into errors.
//!
//! Must never put a key into the log before all nodes know keys: a replica of an earlier release would ignore
//! it, and apply a repetition again.

use bytes::Bytes;

use crate::error::Error;
use crate::id::ClusterVersion;
use crate::machine::batch::Operation;
use crate::machine::idempotency;
use crate::machine::outcome::HostCode;
use crate::machine::settings::InForce;
use crate::node::Node;
use crate::node::types::Applied;
use crate::trace::TraceContext;

/// The longest idempotency key.
const KEY_BYTES_MAX: usize = 255;

/// Idempotency keys.
impl Node {
    /// Sends a command with an idempotency key of 1 to 255 bytes. Sending it again with the same key, to this
    /// node or another, returns the first outcome, and the command is applied once. The node itself sends it
    /// again if the outcome is unknown. Each user has separate keys in each machine, which keeps them for the
    /// time of its setting `idempotency_ttl`.
    ///
    /// Also returns why the host ended the command, as [`apply_explained`](Node::apply_explained) does.
    ///
    /// # Errors
    /// `KeyReused` if the key was used for another command; `LimitReached` if the user's keys have no more
    /// room; `FailedPrecondition` while a node runs a release without keys; otherwise see
    /// [`apply`](Node::apply).
    pub async fn apply_idempotent(
        &self,
        machine: &str,
        command: Bytes,
        key: &str,
        trace: Option<TraceContext>,
    ) -> Result<(Applied, Option<String>), Error> {
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
            return Err(Error::Invalid(format!(
                "the idempotency key has {} bytes, and must have 1 to {KEY_BYTES_MAX}: use a UUID, for \
                 example",
                key.len()
            )));
        }
        // The catalog of a node that is starting may be behind, so the machine is found first.
        self.find_ready(machine).await?;
        self.check_version(ClusterVersion::IDEMPOTENCY_KEYS, "idempotency keys").await?;
        self.send_command(machine, command, (None, key), trace).await
    }
}

/// Returns the error for a code about the key of `operation`, `None` for other codes.
pub(super) fn error_of(
    code: HostCode,
    machine: &str,
    operation: &Operation,
    limits: &InForce,
) -> Option<Error> {
    let Operation { idempotency_key: key, user, quota, .. } = operation;
    match code {
        HostCode::KeyReused => Some(Error::KeyReused(format!(
            "the idempotency key {key:?} was used for another command to {machine:?}, so this one was not \
             applied: give each command a key of its own"
        ))),
        HostCode::TooManyKeys => {
            let owner = if user.is_empty() { String::new() } else { format!(" of the user {user:?}") };
            let limit = idempotency::bytes_max(limits, quota.as_deref());
            let raise = match limit < limits.idempotency_bytes {
                true => "raise the limit with `statehouse user limit --state-bytes`",
                false => "raise its setting `idempotency_bytes`",
            };
            Some(Error::LimitReached(format!(
                "the idempotency keys{owner} and their answers have reached the limit of {limit} bytes in \
                 {machine:?}, so the command was not applied: wait until keys expire, lower the machine's \
                 setting `idempotency_ttl`, or {raise}"
            )))
        }
        _ => None,
    }
}
