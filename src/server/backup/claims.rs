//! The claims in a location, which say which cluster continues a history.
//!
//! A *history* begins with a new cluster, and has that cluster's id. A cluster that is restored or recovered
//! from it has the same history. Each claim has a higher generation than those before it, and is a *fence*
//! for their clusters. The first cluster has the generation 0, which needs no object.
//!
//! A contender writes its claim and then lists all of them, so of two contenders at least one sees the other.
//! This needs neither conditional writes nor clocks. No claim is ever deleted, so no generation is used
//! twice.

use bytes::Bytes;
use prost::Message;

use super::repository::Repository;
use crate::error::Error;
use crate::messages::backup::{Coverage, Fence};
use crate::time;

const FOLDER: &str = "fences";

/// What an object says of a claim. Of two objects of one claim, the later kind counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ClaimKind {
    /// A restored or recovered cluster is about to take over, unless the present one objects.
    Announced,
    /// The cluster continues the history, and archives it in this location.
    Settled,
    /// A standby continues the history, and archives it elsewhere.
    Promoted,
    /// The fenced cluster has stopped. The object has the time of that.
    Obeyed,
    Withdrawn,
}

const EXTENSIONS: [(ClaimKind, &str); 5] = [
    (ClaimKind::Announced, "announced"),
    (ClaimKind::Settled, "settled"),
    (ClaimKind::Promoted, "promoted"),
    (ClaimKind::Obeyed, "obeyed"),
    (ClaimKind::Withdrawn, "withdrawn"),
];

/// The name of an object. Among those of one history, a later claim is the greater one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Claim {
    pub history: u64,
    pub generation: u64,
    pub kind: ClaimKind,
    pub cluster: u64,
}

impl Claim {
    fn of_founder(history: u64) -> Claim {
        Claim { history, generation: 0, kind: ClaimKind::Settled, cluster: history }
    }

    pub fn with_kind(self, kind: ClaimKind) -> Claim {
        Claim { kind, ..self }
    }

    pub fn fence(self) -> Fence {
        Fence { generation: self.generation, successor: self.cluster }
    }

    fn object(self) -> String {
        let Claim { history, generation, kind, cluster } = self;
        let (_, extension) = EXTENSIONS.into_iter().find(|(it, _)| *it == kind).expect("each kind has one");
        format!("{FOLDER}/{history:016x}-{generation:010}-{cluster:016x}.{extension}")
    }

    fn parse(object: &str) -> Option<Claim> {
        let parts = Vec::from_iter(object.split(['/', '-', '.']));
        let [_, history, generation, cluster, extension] = parts[..] else { return None };
        let claim = Claim {
            history: u64::from_str_radix(history, 16).ok()?,
            generation: generation.parse().ok()?,
            kind: EXTENSIONS.into_iter().find(|(_, it)| *it == extension)?.0,
            cluster: u64::from_str_radix(cluster, 16).ok()?,
        };
        (claim.object() == object).then_some(claim)
    }
}

/// The objects of all claims in a location, in the order in which they were last written.
pub(crate) struct Claims(Vec<Claim>);

impl Claims {
    pub fn has(&self, claim: Claim) -> bool {
        self.0.contains(&claim)
    }

    /// The claims to a history that were not withdrawn.
    pub fn standing(&self, history: u64) -> impl Iterator<Item = Claim> {
        let stands = move |claim: &Claim| {
            claim.history == history
                && claim.kind <= ClaimKind::Promoted
                && !self.has(claim.with_kind(ClaimKind::Withdrawn))
        };
        self.0.iter().copied().filter(stands).chain([Claim::of_founder(history)])
    }

    /// The last claim to a history that is more than an announcement.
    pub fn holder(&self, history: u64) -> Claim {
        let firm = self.standing(history).filter(|claim| claim.kind != ClaimKind::Announced);
        firm.fold(Claim::of_founder(history), Claim::max)
    }

    /// The claim of the last cluster that has archived a history in this location.
    pub fn archiver(&self, history: u64) -> Claim {
        let settled = self.standing(history).filter(|claim| claim.kind == ClaimKind::Settled);
        settled.fold(Claim::of_founder(history), Claim::max)
    }

    /// Another cluster's claim that is not earlier than this one.
    pub fn rival_of(&self, own: Claim) -> Option<Claim> {
        self.standing(own.history)
            .filter(|it| it.cluster != own.cluster && it.generation >= own.generation)
            .max()
    }

    pub fn history_of(&self, cluster: u64) -> u64 {
        let settled = self.0.iter().rfind(|it| it.cluster == cluster && it.kind == ClaimKind::Settled);
        settled.map_or(cluster, |claim| claim.history)
    }

    /// Whether a cluster was restored or recovered, and has not taken over.
    pub fn is_copy(&self, cluster: u64) -> bool {
        let has = |kind| self.0.iter().any(|it| it.cluster == cluster && it.kind == kind);
        has(ClaimKind::Announced) && !has(ClaimKind::Settled)
    }

    /// A claim after all that the history has had.
    pub fn next(&self, history: u64, cluster: u64, kind: ClaimKind) -> Claim {
        let last = self.0.iter().filter(|it| it.history == history).map(|it| it.generation).max();
        Claim { history, generation: last.unwrap_or(0).saturating_add(1), kind, cluster }
    }
}

impl Repository {
    pub(crate) async fn claims(&self) -> Result<Claims, Error> {
        let mut listed = self.objects.list(FOLDER).await?;
        listed.sort_by_key(|(_, written_ms)| *written_ms);
        Ok(Claims(listed.iter().filter_map(|(name, _)| Claim::parse(name)).collect()))
    }

    pub(crate) async fn write_claim(&self, claim: Claim) -> Result<(), Error> {
        self.objects.check_owner().await?;
        self.objects.put(&claim.object(), Bytes::new()).await.map(drop)
    }

    /// Writes a claim, and withdraws it if another cluster has made one meanwhile. Returns that one.
    pub(crate) async fn contend(&self, claim: Claim, before: &Claims) -> Result<Option<Claim>, Error> {
        self.write_claim(claim).await?;

        let after = self.claims().await?;
        let is_new = |it: &Claim| it.generation > 0 && it.cluster != claim.cluster && !before.has(*it);
        let rival = after.standing(claim.history).filter(is_new).max();
        if rival.is_some() {
            self.write_claim(claim.with_kind(ClaimKind::Withdrawn)).await?;
        }
        Ok(rival)
    }

    /// Fails unless a claim's object is intact. In an encrypted location, its writer then had the key.
    pub(crate) async fn authenticate_claim(&self, claim: Claim) -> Result<(), Error> {
        if claim.generation == 0 {
            return Ok(());
        }
        self.objects.get(&claim.object()).await.map(drop)
    }

    /// Records that the cluster behind a fence has acknowledged no command after this time of its clock.
    pub(super) async fn write_stop(&self, claim: Claim, until_ms: u64) -> Result<(), Error> {
        let content = Coverage { until_ms, ..Coverage::default() }.encode_to_vec();
        self.objects.put(&claim.with_kind(ClaimKind::Obeyed).object(), content.into()).await.map(drop)
    }

    /// The time that [`write_stop`](Self::write_stop) has recorded, if any.
    pub(crate) async fn read_stop(&self, claim: Claim) -> Result<Option<u64>, Error> {
        match self.message(claim.with_kind(ClaimKind::Obeyed).object(), Coverage::decode).await {
            Err(Error::NotFound(_)) => Ok(None),
            read => read.map(|coverage| Some(coverage.until_ms)),
        }
    }

    /// Fails unless this program may write claims.
    pub(crate) async fn probe_claims(&self) -> Result<(), Error> {
        let name = format!("{FOLDER}/{:016x}.probe", time::seed());
        self.objects.check_owner().await?;
        self.objects.put_mark(&name).await?;
        self.objects.delete(&name).await
    }
}
