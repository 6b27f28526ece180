//! Describes the effects of a rollback or a deletion on other machines, destinations and clients.

use super::Versions;
use crate::error::Error;
use crate::machine::versions;
use crate::messages::{ExternalEffects, OutboxEffects};
use crate::node::rpc::{EffectsOf, LocalEffects, VersionsQuery};

impl Versions {
    /// The effects that the deletion of a machine would have.
    pub async fn preview_deletion(&self, name: &str) -> Result<ExternalEffects, Error> {
        let found = self.router.find_in_catalog(name).await?;
        if !found.record.ready {
            return Ok(ExternalEffects::default());
        }
        self.effects(name, EffectsOf::Deletion)
            .await?
            .ok_or_else(|| Error::Unknown("a replica has not counted the effects".into()))
    }

    /// The effects that the rollback of a machine's state has had.
    pub async fn describe_rollback(&self, name: &str) -> Result<ExternalEffects, Error> {
        self.effects(name, EffectsOf::LastRollback).await?.ok_or_else(|| {
            Error::FailedPrecondition(format!(
                "the last change of {name:?} is no rollback of the state under cluster version 9 or later: \
                 see `statehouse machine history {name}`"
            ))
        })
    }

    async fn effects(&self, name: &str, step: EffectsOf) -> Result<Option<ExternalEffects>, Error> {
        let query = VersionsQuery { effects_of: step as i32, ..VersionsQuery::default() };
        let answer = self.read(&*self.find(name).await?, query).await?;
        if answer.status.rolling_back {
            return Err(versions::rolling_back());
        }
        Ok(self.compare(answer.effects).await)
    }

    /// Completes a machine's own counts by a comparison with its senders and receivers.
    pub(super) async fn compare(&self, local: Option<Box<LocalEffects>>) -> Option<ExternalEffects> {
        let LocalEffects { counts, present, after } = *local?;
        let messages = self.router.compare_messages(present, after).await;
        let outbox = counts.entries.iter().map(|entries| OutboxEffects {
            kind: entries.kind().name().into(),
            target: entries.target.clone(),
            sent: entries.sent(),
            repeated: entries.repeated,
            discarded: entries.discarded,
        });
        let outbox = outbox.collect();
        Some(ExternalEffects { messages, outbox, idempotency_keys: counts.keys, partial: counts.is_partial })
    }
}
