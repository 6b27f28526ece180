//! Finds out whether any backup of a cluster could be restored now, by a program that has only the location
//! and the key.
//!
//! It goes by the manifests and the names of the objects, so that it can run often. Reading the data is the
//! job of `verify`. Must never take a location that does not answer for one without backups.

use std::collections::HashSet;

use bytes::Bytes;

use super::cut::{Cut, decode_manifest};
use super::keys::KeyState;
use super::lock::{self, locked};
use super::repository::{Repository, SegmentName, TAILS, chunk_object, ids, manifest_object};
use crate::error::Error;
use crate::id::ClusterVersion;
use crate::messages::backup::Manifest;
use crate::time;

impl Repository {
    /// The reason why no backup of a cluster can be restored, or `None` if one can. First puts the data key
    /// back, if only this program's memory has it.
    ///
    /// # Errors
    /// The answer is unknown, for example because the location or the key cannot be read.
    pub(crate) async fn why_unrestorable(
        &self,
        cluster: u64,
        version: ClusterVersion,
    ) -> Result<Option<String>, Error> {
        if self.first_obstacle(cluster, version).await?.is_none() {
            return Ok(None);
        }
        // Objects also seem to be missing while another program prunes.
        self.first_obstacle(cluster, version).await
    }

    /// The obstacle to the newest backup's restore, if all backups have one.
    async fn first_obstacle(&self, cluster: u64, version: ClusterVersion) -> Result<Option<String>, Error> {
        let listed = self.objects.list("backups").await?;
        let manifests = Vec::from_iter(ids(&listed, ".manifest").map(manifest_object));
        let no_backup = || format!("{} has no backup of this cluster", self.location());
        if manifests.is_empty() {
            return Ok(Some(no_backup()));
        }

        match self.objects.key_state(&listed).await {
            Ok(KeyState::Empty | KeyState::Sound) => {}
            Ok(KeyState::OnlyInMemory(lost)) => {
                let store = Box::pin(self.objects.store_keys(version));
                if let Err(why) = locked(&self.objects, (lock::WRITE, time::seed()), store).await {
                    return Ok(Some(format!(
                        "{lost}. Do not stop this node: it still has the data key, and tries to write it \
                         back ({why})"
                    )));
                }
            }
            Err(lost @ Error::Damaged(_)) => return Ok(Some(lost.to_string())),
            Err(why) => return Err(why),
        }

        let chunks = self.chunks().await?;
        let tails = HashSet::from_iter(self.segments_in(TAILS).await?);
        let mut first = None;
        for name in manifests.into_iter().rev() {
            let obstacle = match self.message(name, decode_manifest).await {
                Ok((backup, _)) if backup.cluster != cluster || !backup.only.is_empty() => continue,
                Ok((backup, cut)) => match missing_object(&backup, cut, &chunks, &tails) {
                    Some(object) => format!("{}/{object} is missing", self.location()),
                    None => return Ok(None),
                },
                Err(why @ (Error::Damaged(_) | Error::NotFound(_))) => why.to_string(),
                Err(why) => return Err(why),
            };
            first.get_or_insert(obstacle);
        }
        let remedy = format!("Take a new backup with `statehouse backup {}`", self.location());
        Ok(Some(format!("{}. {remedy}", first.unwrap_or_else(no_backup))))
    }
}

/// The name of an object that a backup needs, and the location lacks.
fn missing_object(
    backup: &Manifest,
    cut: Option<Cut>,
    chunks: &HashSet<Bytes>,
    tails: &HashSet<SegmentName>,
) -> Option<String> {
    let chunk = backup.contents().flat_map(|content| &content.chunks).find(|hash| !chunks.contains(*hash));
    let tail = cut.unwrap_or_default().tails.into_iter().find(|tail| !tails.contains(tail));
    chunk.map(|hash| chunk_object(hash)).or(tail.map(|tail| tail.object()))
}
