//! Identifiers and other small values: nodes, groups, replicas, log positions, revisions, log times, digests.
//!
//! Each has its own type, so that the compiler distinguishes a group from a node. All are plain values: no
//! clock, no randomness, no allocation.

use std::fmt;
use std::str::FromStr;

/// Declares a newtype over `u64` that prints as its number.
macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

number! {
    /// Identifies a node: a `statehouse` process with its data directory. Chosen at random when the directory
    /// is created.
    NodeId
}
number! {
    /// Identifies the Raft group that orders one machine's inputs. Assigned by the catalog, from 1, never
    /// reused.
    GroupId
}
number! {
    /// Identifies a replica of a group on one node. A replica that lost its data returns under a new id.
    ReplicaId
}
number! {
    /// A position in a group's log, from 1; 0 is "before the first entry".
    Index
}
number! {
    /// A Raft term.
    Term
}
number! {
    /// The version of the formats and rules that all nodes of a cluster use. After an upgrade it is held for
    /// some days, or until the upgrade is finalized. Until then, every node can go back to its former
    /// release.
    ClusterVersion
}
number! {
    /// A machine's revision: increases with each input that emits events. Starts at 1, so the first event has
    /// revision 2.
    Revision
}
number! {
    /// A time on the log's clock: milliseconds since the Unix epoch, stamped by the leader, never going back.
    LogTime
}

impl GroupId {
    /// The group that orders the catalog.
    pub const CATALOG: GroupId = GroupId(0);
}

impl Index {
    /// The position after this one.
    pub fn next(self) -> Index {
        Index(self.0 + 1)
    }
}

impl ClusterVersion {
    /// The version of the first release, and of clusters that never recorded one.
    pub const FIRST: ClusterVersion = ClusterVersion(1);
    /// From this one on, replicas agree in the log on inputs that run out of fuel or stack, clients may
    /// choose any lease id, and machines record their memory limit.
    pub const AGREED_ENDINGS: ClusterVersion = ClusterVersion(2);
    /// From this one on, the catalog has users and roles.
    pub const USERS: ClusterVersion = ClusterVersion(3);
    /// From this one on, machines and users can have limits on their commands and watches.
    pub const LIMITS: ClusterVersion = ClusterVersion(4);
    /// From this one on, machines can ask for the user of a request, and can have a limit on their state.
    pub const IDENTITY: ClusterVersion = ClusterVersion(5);
    /// From this one on, machines can be backed up, restored and recovered, and users can have limits on
    /// leases and state.
    pub const BACKUPS: ClusterVersion = ClusterVersion(6);
    /// From this one on, sessions belong to their users, and a new leader gives leases their full time to
    /// live.
    #[doc(hidden)]
    pub const OWNERS: ClusterVersion = ClusterVersion(7);
    /// From this one on, commands can have an idempotency key.
    #[doc(hidden)]
    pub const IDEMPOTENCY_KEYS: ClusterVersion = ClusterVersion(8);
    /// From this one on, the input after one that the host has undone runs in a fresh instance.
    pub(crate) const FRESH_AFTER_UNDO: ClusterVersion = ClusterVersion(8);
    /// From this one on, machines have outboxes, and the catalog has destinations of webhooks.
    #[doc(hidden)]
    pub const MESSAGES: ClusterVersion = ClusterVersion(8);
    /// From this one on, machines record their upgrades and can be rolled back, rehearsed and replayed.
    #[doc(hidden)]
    pub const ROLLBACKS: ClusterVersion = ClusterVersion(8);
    /// From this one on, nodes have zones, and replicas and leaders move by themselves.
    #[doc(hidden)]
    pub const BALANCING: ClusterVersion = ClusterVersion(8);
    /// From this one on, the input after a refusal that undid changes runs in a fresh instance, and a machine
    /// can have a fresh instance for every call.
    #[doc(hidden)]
    pub const ISOLATION: ClusterVersion = ClusterVersion(9);
    /// From this one on, machines have secret seeds for their random numbers.
    #[doc(hidden)]
    pub const SECRET_SEEDS: ClusterVersion = ClusterVersion(9);
    /// From this one on, an idempotency key recognizes its command after a compatible upgrade, and takes
    /// less space. A stored machine has room for more keys.
    #[doc(hidden)]
    pub const STABLE_KEYS: ClusterVersion = ClusterVersion(9);
    /// From this one on, a new node gets no vote before its zone is known, and the catalog ignores outdated
    /// reports that a replica has left.
    #[doc(hidden)]
    pub const SAFE_MOVES: ClusterVersion = ClusterVersion(9);
    /// From this one on, timers, messages and replies have the limits of their users and of their batch, and
    /// refused ticks are counted.
    pub(crate) const DEFERRED_LIMITS: ClusterVersion = ClusterVersion(9);
    /// From this one on, a repeated upgrade has no effect, and a rollback keeps the host's counters.
    #[doc(hidden)]
    pub const REPETITIONS: ClusterVersion = ClusterVersion(9);
    /// From this one on, a guard also counts crashed queries and unconverted rows, and the refused end of a
    /// lease with keys is a crash.
    #[doc(hidden)]
    pub const GUARDED_QUERIES: ClusterVersion = ClusterVersion(9);
    /// From this one on, machines keep accounts of their messages, and a backup is a consistent cut.
    #[doc(hidden)]
    pub const ACCOUNTS: ClusterVersion = ClusterVersion(9);
    /// From this one on, tables have indexes, managers edit rows, and a change of module has conditions.
    #[doc(hidden)]
    pub const TABLES: ClusterVersion = ClusterVersion(9);
    /// From this one on, a stranger's old answers make room for new answers, and a stranger pays only for
    /// the growth of a row.
    #[doc(hidden)]
    pub const STRANGER_ROOM: ClusterVersion = ClusterVersion(10);
    /// From this one on, end users can be banned and erased.
    #[doc(hidden)]
    pub const ERASURE: ClusterVersion = ClusterVersion(10);
    /// From this one on, a cluster can have end users, anonymous callers and the right `call`.
    #[doc(hidden)]
    pub const END_USERS: ClusterVersion = ClusterVersion(9);
    /// From this one on, issuers have rules for tokens, and the catalog remembers removed issuers.
    #[doc(hidden)]
    pub const TOKEN_RULES: ClusterVersion = ClusterVersion(10);
    /// From this one on, the host looks for globals that carry a stranger's identity into other inputs.
    pub(crate) const LEAK_CHECKS: ClusterVersion = ClusterVersion(10);
    /// From this one on, names can have an environment, and the catalog records applications.
    #[doc(hidden)]
    pub const ENVIRONMENTS: ClusterVersion = ClusterVersion(10);
    /// From this one on, a cluster can have hooks, schedules, sites and reserved functions.
    #[doc(hidden)]
    pub const BINDINGS: ClusterVersion = ClusterVersion(10);
    /// From this one on, machines can send requests, and a destination can allow them and lack a secret.
    #[doc(hidden)]
    pub const REQUESTS: ClusterVersion = ClusterVersion(10);
    /// From this one on, nodes exchange their clocks and the speed of their disks, and a machine's time can
    /// be moved.
    #[doc(hidden)]
    pub const AGREED_TIME: ClusterVersion = ClusterVersion(10);
    /// From this one on, a tripwire tests the written values, a guard that cannot return tries again, and a
    /// resumed outbox gets back the lost timers of indexes and migrations.
    #[doc(hidden)]
    pub const TESTED_WRITES: ClusterVersion = ClusterVersion(10);
    /// From this one on, nodes check each other's copies before they give up their own.
    #[doc(hidden)]
    pub const CHECKED_COPIES: ClusterVersion = ClusterVersion(11);
    /// From this one on, keys, history and kept states age by elapsed time, whatever the clocks show.
    #[doc(hidden)]
    pub const ELAPSED_TIME: ClusterVersion = ClusterVersion(11);
    /// From this one on, a corrected module can stand in for one that cannot save or restore its state.
    #[doc(hidden)]
    pub const STAND_INS: ClusterVersion = ClusterVersion(11);
    /// From this one on, no instance serves two strangers, and a query can have an access function.
    #[doc(hidden)]
    pub const SEPARATION: ClusterVersion = ClusterVersion(11);
    /// From this one on, an application can have routes, and a hook can describe its scheme.
    #[doc(hidden)]
    pub const ROUTES: ClusterVersion = ClusterVersion(11);
    /// From this one on, a machine or the cluster can prefer zones for its leaders.
    #[doc(hidden)]
    pub const PREFERRED_ZONES: ClusterVersion = ClusterVersion(11);
    /// From this one on, a cluster can be the standby of another.
    #[doc(hidden)]
    pub const STANDBYS: ClusterVersion = ClusterVersion(11);
    /// From this one on, every node obeys the fence that a promotion writes into a backup location.
    #[doc(hidden)]
    pub const FENCES: ClusterVersion = ClusterVersion(12);
    /// From this one on, the keys of webhooks and requests derive from the command that has caused them.
    #[doc(hidden)]
    pub const LINEAGES: ClusterVersion = ClusterVersion(12);
    /// From this one on, settings that leave a risk open count as the safe choice.
    #[doc(hidden)]
    pub const SAFE_DEFAULTS: ClusterVersion = ClusterVersion(12);
    /// From this one on, a stored machine can have the host seal its cursors.
    #[doc(hidden)]
    pub const SEALED_CURSORS: ClusterVersion = ClusterVersion(12);
    /// From this one on, every input of a stored machine begins pristine, unless the machine shares its
    /// instances.
    #[doc(hidden)]
    pub const PRISTINE: ClusterVersion = ClusterVersion(12);
    /// From this one on, the host undoes a resident machine's refusals, its snapshots have an image of its
    /// memory, and a machine's memory can be raised.
    #[doc(hidden)]
    pub const IMAGES: ClusterVersion = ClusterVersion(12);
    /// The oldest one at which a cluster runs: that of the previous release. Older data rises to it at the
    /// start, so only the rules for stored batches and records compare a version with an earlier one.
    #[doc(hidden)]
    pub const OLDEST: ClusterVersion = ClusterVersion(11);
    /// The newest one that this build supports.
    pub const NEWEST: ClusterVersion = ClusterVersion(12);

    /// The remedy in each refusal of a feature that needs a higher version.
    #[doc(hidden)]
    pub const REMEDY: &str = "upgrade all nodes, and run `statehouse cluster finalize`, which ends the way \
        back to their former release";

    /// Says that `features` need this version, in a cluster that has `present`.
    #[doc(hidden)]
    pub fn missing(self, features: &str, present: ClusterVersion) -> String {
        format!(
            "{features} need the cluster version {self}, and this cluster has {present}: {}",
            ClusterVersion::REMEDY
        )
    }

    /// Fails if a cluster of this version is too old for this program's requests.
    #[doc(hidden)]
    pub fn check_served(self) -> Result<(), String> {
        if self >= ClusterVersion::OLDEST {
            return Ok(());
        }
        Err(format!(
            "the cluster has version {self}, and this program needs at least {}: use the program of the \
             nodes' release, or upgrade the cluster as the manual's page on operations describes",
            ClusterVersion::OLDEST
        ))
    }

    /// The version that another node reports as the newest that it supports. The first release reports none.
    pub fn reported(number: u64) -> ClusterVersion {
        ClusterVersion(number).max(ClusterVersion::FIRST)
    }
}

impl Revision {
    /// The revision of a machine that has emitted nothing yet.
    pub const FIRST: Revision = Revision(1);

    /// The revision after this one.
    pub fn next(self) -> Revision {
        Revision(self.0 + 1)
    }
}

/// The sha256 of a module's bytes, which identifies the module. Written as 64 lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub [u8; 32]);

impl Digest {
    /// The digest of `bytes`.
    pub fn of(bytes: &[u8]) -> Digest {
        use sha2::Digest as _;
        Digest(sha2::Sha256::digest(bytes).into())
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The error for text that is not a [`Digest`].
#[derive(Debug, thiserror::Error)]
#[error(
    "{text:?} is not a module digest: 64 hexadecimal digits are expected, as printed by `statehouse module \
     list`"
)]
pub struct NotADigest {
    text: String,
}

impl FromStr for Digest {
    type Err = NotADigest;

    fn from_str(text: &str) -> Result<Digest, NotADigest> {
        let mut bytes = [0; 32];
        match hex::decode_to_slice(text, &mut bytes) {
            Ok(()) => Ok(Digest(bytes)),
            Err(_) => Err(NotADigest { text: text.chars().take(80).collect() }),
        }
    }
}

/// The rolling blake3 hash over everything a machine's batches did, in order.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct StateHash(pub [u8; 32]);

impl fmt::Display for StateHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for StateHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_digest_parses_back() {
        let digest = Digest::of(b"module");
        assert_eq!(digest.to_string().parse::<Digest>().unwrap(), digest);
    }

    #[test]
    fn a_wrong_digest_is_named_in_the_error() {
        let error = "abc".parse::<Digest>().unwrap_err().to_string();
        assert!(error.contains("\"abc\"") && error.contains("64"), "{error}");
    }
}
