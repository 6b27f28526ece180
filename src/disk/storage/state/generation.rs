//! Key prefixes: under which prefix the state database stores a machine's rows.
//!
//! Rows of a machine that was created on this node have its group's number as their prefix. Each replacement
//! writes a new generation of rows beside the replaced ones, under a prefix greater than all others: so whole
//! files of sorted rows can be ingested at the lowest level, without a merge. Replaced generations stay for
//! the views that read them. Then their files are dropped.
//!
//! Promises: a prefix never belongs to two generations at the same time, and replaced generations are
//! recorded until their rows are gone, also across a crash.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use parking_lot::RwLock;

use super::gaps::Gaps;
use super::row_cache::Version;
use crate::error::{Error, Fault};
use crate::id::GroupId;
use crate::machine::view::Direction;
use crate::storage::db::{Changes, Db, FamilyName, Scan};
use crate::storage::db::{FileError, FileReader};

/// The column family with the key prefixes of the machines.
///
/// `[PRESENT, group]` contains the prefix of a machine's current generation, unless that is its first;
/// `[FORMER, prefix]` exists as long as there may be replaced rows with that prefix.
pub const FAMILY: FamilyName = FamilyName::DEFAULT;

const PRESENT: u8 = b'p';
const FORMER: u8 = b'f';

/// Bits of a prefix that contain the group's number.
const GROUP_BITS: u32 = 40;

/// The key prefix of one generation of a machine's rows. Above the group's number it contains the number of
/// the replacement, counted over all groups of this node; 0 for rows that were created here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Generation([u8; 8]);

impl Generation {
    pub fn first(group: GroupId) -> Generation {
        Generation(group.0.to_be_bytes())
    }

    fn read(key: &[u8]) -> Option<Generation> {
        key.first_chunk().copied().map(Generation)
    }

    fn number(self) -> u64 {
        u64::from_be_bytes(self.0) >> GROUP_BITS
    }

    pub fn group(self) -> GroupId {
        GroupId(u64::from_be_bytes(self.0) & ((1 << GROUP_BITS) - 1))
    }

    /// The first possible key, with which all others begin.
    pub fn start(&self) -> &[u8; 8] {
        &self.0
    }

    /// The first prefix after this one. There always is one: the catalog numbers groups from 1, and none has
    /// the last number.
    pub fn end(&self) -> [u8; 8] {
        u64::from_be_bytes(self.0).saturating_add(1).to_be_bytes()
    }

    pub fn key(&self, row: &[u8]) -> Vec<u8> {
        [&self.0, row].concat()
    }

    /// Sets `key` to the key of a row.
    pub fn set_key(&self, key: &mut Vec<u8>, row: &[u8]) {
        key.clear();
        key.extend_from_slice(&self.0);
        key.extend_from_slice(row);
    }
}

/// The current key prefix of one machine.
pub struct KeyPrefix {
    /// Each snapshot holds a clone of the inner `Arc`, which shows whether a generation has readers.
    pub generation: RwLock<Arc<Generation>>,
    /// Locked for writing while the machine's rows change. Must be locked before `generation`.
    pub version: RwLock<Version>,
    pub gaps: Gaps,
}

impl KeyPrefix {
    fn new(generation: Generation) -> Arc<KeyPrefix> {
        Arc::new(KeyPrefix {
            generation: RwLock::new(Arc::new(generation)),
            version: RwLock::default(),
            gaps: Gaps::default(),
        })
    }

    /// Changes the machine's rows in a way that the row cache does not follow.
    pub fn change_uncached<T>(&self, change: impl FnOnce() -> T) -> T {
        let mut version = self.version.write();
        version.epoch += 1;
        change()
    }

    pub fn now(&self) -> Generation {
        **self.generation.read()
    }
}

/// The current key prefixes of all machines, and those of replaced rows.
#[derive(Default)]
pub struct KeyPrefixes {
    places: BTreeMap<GroupId, Arc<KeyPrefix>>,
    former: Vec<Arc<Generation>>,
    /// The greatest number of a replacement so far.
    last: u64,
}

impl KeyPrefixes {
    pub fn read(db: &Db) -> Result<KeyPrefixes, Error> {
        let mut places = KeyPrefixes::default();
        let mut strange = false;
        let all =
            Scan { family: FAMILY, start: &[], end: &[0xff], direction: Direction::Forward, cache: false };
        db.scan(all, &mut |key, value| {
            match (key.split_first(), Generation::read(value)) {
                (Some((&PRESENT, group)), Some(now)) if *group == now.group().0.to_be_bytes() => {
                    places.last = places.last.max(now.number());
                    places.places.insert(now.group(), KeyPrefix::new(now));
                }
                (Some((&FORMER, prefix)), None) if prefix.len() == 8 => {
                    let former = Generation::read(prefix).map(Arc::new);
                    places.last = former.iter().map(|former| former.number()).fold(places.last, u64::max);
                    places.former.extend(former);
                }
                _ => strange = true,
            }
            ControlFlow::Continue(())
        })?;
        if strange {
            return Err(db.damaged("the record of a key prefix is invalid"));
        }
        Ok(places)
    }

    pub fn of(&mut self, group: GroupId) -> Arc<KeyPrefix> {
        self.places.entry(group).or_insert_with(|| KeyPrefix::new(Generation::first(group))).clone()
    }

    /// The machine that `key` belongs to, if it is of the machine's current generation.
    pub fn group_of(&self, key: &[u8]) -> Option<GroupId> {
        let generation = Generation::read(key)?;
        let group = generation.group();
        let now = self.places.get(&group).map_or(Generation::first(group), |place| place.now());
        (now == generation).then_some(group)
    }

    /// Creates a generation for a machine, with a prefix greater than all others.
    pub fn next(&mut self, group: GroupId) -> Result<Generation, Fault> {
        let number = self.last + 1;
        if number >> (u64::BITS - GROUP_BITS) != 0 || group.0 >> GROUP_BITS != 0 {
            let most = u64::MAX >> GROUP_BITS;
            return Err(Fault::new(format!(
                "group {group} cannot be replaced: this node has done {} replacements of at most {most}, and \
                 numbers groups up to {}. Remove it from the cluster, and let it join again with an empty \
                 data directory",
                number - 1,
                (1_u64 << GROUP_BITS) - 1
            )));
        }
        self.last = number;
        Ok(Generation((number << GROUP_BITS | group.0).to_be_bytes()))
    }

    /// Records that a generation was replaced.
    pub fn add_former(&mut self, former: Arc<Generation>) {
        self.former.push(former);
    }

    /// Returns a replaced generation without readers. It can get no new ones.
    pub fn take_unused(&self) -> Option<Generation> {
        self.former.iter().find(|former| Arc::strong_count(former) == 1).map(|former| **former)
    }

    /// Forgets a replaced generation whose rows are gone.
    pub fn forget_former(&mut self, gone: &Generation) {
        self.former.retain(|former| **former != *gone);
    }

    /// Forgets a machine. Returns all its generations, whose rows the caller must delete with the same
    /// `changes`.
    pub fn drop_group(&mut self, group: GroupId, changes: &mut Changes) -> Vec<Generation> {
        let place = self.of(group);
        let mut now = place.generation.write();
        let former = self.former.extract_if(.., |former| former.group() == group).map(|former| *former);
        let mut all: Vec<_> = former.collect();
        for former in &all {
            note_dropped(changes, former);
        }
        all.push(**now);
        changes.delete(FAMILY, &present_key(group));
        *now = Arc::new(Generation::first(group));
        all
    }
}

/// Reads the current generation of a machine from the files.
pub fn read_present(reader: &FileReader, group: GroupId) -> Result<Generation, FileError> {
    let (key, mut found) = (present_key(group), Some(Generation::first(group)));
    reader.scan(FAMILY, (&key, &[&key[..], &[0]].concat()), Direction::Forward, &mut |_, value| {
        found = Generation::read(value);
        ControlFlow::Break(())
    })?;
    found.ok_or_else(|| FileError::Damaged("the record of a key prefix is invalid".into()))
}

/// Records the current generation of a machine in a new database.
pub fn note_present(changes: &mut Changes, generation: &Generation) {
    if generation.number() > 0 {
        changes.put(FAMILY, &present_key(generation.group()), generation.start());
    }
}

/// Records that `next` replaces `former`.
pub fn note_next(changes: &mut Changes, former: &Generation, next: &Generation) {
    changes.put(FAMILY, &former_key(former), &[]);
    changes.put(FAMILY, &present_key(next.group()), next.start());
}

/// Records that the rows of `former` are gone.
pub fn note_dropped(changes: &mut Changes, former: &Generation) {
    changes.delete(FAMILY, &former_key(former));
}

fn present_key(group: GroupId) -> Vec<u8> {
    [&[PRESENT][..], &group.0.to_be_bytes()].concat()
}

fn former_key(former: &Generation) -> Vec<u8> {
    [&[FORMER][..], former.start()].concat()
}
