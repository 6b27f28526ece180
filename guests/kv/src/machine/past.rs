//! Finds the versions that keys had at a past revision, and that have been replaced or deleted since.
//!
//! A key's history rows are sorted by the revision that ended them, so one seek finds its version. The keys
//! themselves are found by a walk that skips from one key's rows to the next. But usually few keys have
//! changed since the revision, and the events name them. So the walk ends as soon as it has cost as much as
//! reading those events.
//!
//! Promises: the cost depends on the keys up to the last one that is asked for, and never on the number of
//! their versions.

use std::collections::BTreeSet;

use super::host::Read;
use super::protocol::Refusal;
use super::rows::{self, Cursor, Keys};
use super::wire::Version;

/// A page has this many rows for each key that the last page has served. So pages grow while histories are
/// short, and stay small where most of their rows would be skipped.
const ROWS_PER_KEY: u32 = 4;

/// The walk past one key costs about as much as reading this many events.
const EVENTS_PER_KEY: usize = 16;

/// A large event counts once more for each so many bytes.
const EVENT_BYTES: usize = 512;

/// The events are tried after the walk has passed this many keys, and again whenever that number has doubled.
const KEYS_BEFORE_EVENTS: usize = 4;

/// The row of the version that one key had at `revision`.
pub(super) fn version_at<R: Read>(host: &R, key: &[u8], revision: i64) -> Result<Option<Vec<u8>>, Refusal> {
    // A longer key has no row, and asking for it would trap.
    if rows::check_key(key).is_err() {
        return Ok(None);
    }

    let mut history = Keys::One(key).history_rows().by(1);
    history.seek(rows::history(key, revision + 1));
    let row = history.next(host).map(|(_, row)| row).or_else(|| host.get(&rows::current(key)));
    row.map_or(Ok(None), |row| if_written_by(row, revision))
}

/// Drops a version that was written after `revision`: its key did not exist then.
fn if_written_by(row: Vec<u8>, revision: i64) -> Result<Option<Vec<u8>>, Refusal> {
    let written = Version::parse(&row).ok_or(Refusal::DAMAGED)?.mod_revision;
    Ok((written <= revision).then_some(row))
}

/// The versions of a range at a past revision that are no longer current, in key order.
pub(super) struct Past<'a, R> {
    host: &'a R,
    keys: Keys<'a>,
    revision: i64,
    /// The store's revision.
    now: i64,
    history: Cursor,
    /// The next key to look up, once it is known.
    upcoming: Option<Vec<u8>>,
    /// The changed keys after that one, once the events have named them.
    changed: Option<BTreeSet<Vec<u8>>>,
    keys_passed: usize,
    keys_in_page: u32,
}

impl<'a, R: Read> Past<'a, R> {
    pub fn new(host: &'a R, keys: Keys<'a>, revision: i64, now: i64) -> Past<'a, R> {
        let history = keys.history_rows();
        Past {
            host,
            keys,
            revision,
            now,
            history,
            upcoming: None,
            changed: None,
            keys_passed: 0,
            keys_in_page: 0,
        }
    }

    /// The row of the next version, unless its key follows `last`.
    pub fn next_through(&mut self, last: Option<&[u8]>) -> Result<Option<Vec<u8>>, Refusal> {
        while let Some(key) = self.next_key_through(last)? {
            let row = self.look_up(&key)?;

            self.keys_passed += 1;
            let is_due = self.keys_passed >= KEYS_BEFORE_EVENTS && self.keys_passed.is_power_of_two();
            if is_due && self.changed.is_none() {
                self.changed = self.changed_after(&key);
            }

            if row.is_some() {
                return Ok(row);
            }
        }
        Ok(None)
    }

    /// The next key that may have changed since the revision, unless it follows `last`.
    fn next_key_through(&mut self, last: Option<&[u8]>) -> Result<Option<Vec<u8>>, Refusal> {
        if self.upcoming.is_none() {
            self.upcoming = match &mut self.changed {
                Some(changed) => changed.pop_first(),
                None => self.peek_key()?.map(<[u8]>::to_vec),
            };
        }
        Ok(self.upcoming.take_if(|key| last.is_none_or(|last| key[..] <= *last)))
    }

    /// Reads the version that a key had at the revision from its history rows, and moves past them.
    fn look_up(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, Refusal> {
        self.keys_in_page += 1;
        self.history.seek(rows::history(key, self.revision + 1));
        if self.peek_key()? != Some(key) {
            return Ok(None);
        }

        let (_, row) = self.history.next(self.host).ok_or(Refusal::DAMAGED)?;
        self.history.seek(rows::history(key, i64::MAX));
        if_written_by(row, self.revision)
    }

    /// The key of the next history row.
    fn peek_key(&mut self) -> Result<Option<&[u8]>, Refusal> {
        if self.history.is_between_pages() {
            self.history.set_page_rows(ROWS_PER_KEY * std::mem::take(&mut self.keys_in_page).max(1));
        }
        let Some((_, row)) = self.history.peek(self.host) else { return Ok(None) };
        Ok(Some(Version::parse(row).ok_or(Refusal::DAMAGED)?.key))
    }

    /// The range's keys after `passed` that have changed since the revision. `None` if the events cost more
    /// than the walk so far, or if the host lacks those of a revision.
    fn changed_after(&self, passed: &[u8]) -> Option<BTreeSet<Vec<u8>>> {
        let budget = self.keys_passed * EVENTS_PER_KEY;
        if self.now - self.revision > budget as i64 {
            return None;
        }

        let mut changed = BTreeSet::new();
        let mut cost = 0;
        let mut reached = self.revision;
        let mut is_whole = true;
        let are_kept = self.host.events_after(self.revision, &mut |_, value| {
            cost += 1 + value.len() / EVENT_BYTES;
            match Version::parse(value) {
                Some(event) if cost <= budget && event.mod_revision <= reached + 1 => {
                    reached = event.mod_revision;
                    if event.key > passed && self.keys.contains(event.key) {
                        changed.insert(event.key.to_vec());
                    }
                }
                _ => is_whole = false,
            }
            is_whole
        });
        (are_kept && is_whole && reached == self.now).then_some(changed)
    }
}
