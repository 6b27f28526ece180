//! Keeps the objects that a backup shares with earlier ones young.
//!
//! A lifecycle rule of S3, or a job that cleans a directory, deletes each object by its own age. The chunks
//! of a module never change, so they would go first, and take all backups along.
//!
//! Promises: no chunk or tail of a backup is over a day older than the backup. An interim backup must be
//! quick, and renews nothing: its objects are those of the last whole backup, or later ones.

use std::collections::HashSet;

use super::cut::Cut;
use super::lock;
use super::repository::{Repository, SegmentName, TAILS};
use crate::error::Error;

/// Lifecycle rules count in days.
const AGE_MS_MAX: i64 = 86_400_000;

/// Decides which objects a backup renews before it relies on them.
#[derive(Clone, Copy)]
pub(super) struct Renewal {
    /// Objects that were written before this time are due, by the store's clock.
    before_ms: i64,
}

impl Renewal {
    pub const NONE: Renewal = Renewal { before_ms: i64::MIN };

    /// The renewal of a whole backup that begins now. The caller has the write lock.
    pub async fn now(repository: &Repository) -> Result<Renewal, Error> {
        Ok(Renewal { before_ms: lock::now_ms(&repository.objects).await? - AGE_MS_MAX })
    }

    pub fn is_due(self, written_ms: i64) -> bool {
        written_ms < self.before_ms
    }

    /// Renews the tails that a cut has taken over from earlier backups.
    pub async fn renew_tails(self, repository: &Repository, cut: &Cut) -> Result<(), Error> {
        if cut.tails.is_empty() {
            return Ok(());
        }

        let needed: HashSet<String> = cut.tails.iter().map(SegmentName::object).collect();
        for (name, written_ms) in repository.objects.list(TAILS).await? {
            if !needed.contains(&name) || !self.is_due(written_ms) {
                continue;
            }
            match repository.objects.get(&name).await {
                Ok(content) => repository.objects.renew(&name, content).await?,
                // Only a machine that cannot be read keeps such a tail, and the others must still be saved.
                Err(why @ Error::Damaged(_)) => tracing::warn!("{why}"),
                Err(why) => return Err(why),
            }
        }
        Ok(())
    }
}
