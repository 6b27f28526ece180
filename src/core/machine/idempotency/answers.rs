//! Drops the old answers of a stranger's keys to make room for new answers. From cluster version 10 on.
//!
//! A client repeats a command within its time limit, long before it has received megabytes of later answers.
//! So no client needs to acknowledge an answer. The key itself stays until it expires: a late repetition gets
//! `NumberPassed` at the first index, and is never applied again.
//!
//! | row | meaning |
//! | --- | --- |
//! | `Ah` name | the `AnswerList` of a user |
//! | `Aq` name 0 place | the position of the entry that has the answer |

use prost::Message;

use super::KeyLimits;
use super::rows::{KeyRecord, KeyRows, OpenEntry, QueueEntry, damaged, decode, entry_key, record_key};
use crate::error::Fault;
use crate::machine::outcome::{HostCode, Outcome, OutcomeAt, OutcomeRow};
use crate::machine::prefixes;

/// An answer up to this size stays as long as its key. Listing it would take about as much.
const SMALL_BYTES_MAX: u64 = 200;
/// The most answers that one command drops.
const DROPPED_ANSWERS_MAX: usize = 256;

/// The large answers of a user, from the oldest to the newest.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct AnswerList {
    /// Every place from here to the end has an answer. Answers before it have expired.
    #[prost(uint64, tag = "1")]
    front: u64,
    #[prost(uint64, tag = "2")]
    end: u64,
    #[prost(uint64, tag = "3")]
    bytes: u64,
}

/// The place and the size of a large answer.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct ListedAnswer {
    #[prost(uint64, tag = "1")]
    place: u64,
    #[prost(uint64, tag = "2")]
    bytes: u64,
}

impl KeyRows<'_> {
    /// Lists the answer of the key that was just inserted, if it is large. The entry then takes no more keys.
    pub(super) fn list_answer(&mut self, open: &mut OpenEntry, bytes: u64) -> Result<(), Fault> {
        if bytes <= SMALL_BYTES_MAX {
            return Ok(());
        }
        let user = &open.entry.user;
        let list: AnswerList = self.read(&list_key(user))?.unwrap_or_default();
        self.write(place_key(user, list.end), Some(open.queue.end));
        self.write(list_key(user), Some(AnswerList { end: list.end + 1, bytes: list.bytes + bytes, ..list }));
        (open.entry.answer, open.commands_left) = (Some(ListedAnswer { place: list.end, bytes }), 0);
        Ok(())
    }

    /// Removes the answer of an entry from its list, if it is there.
    pub(super) fn unlist_answer(&mut self, entry: &QueueEntry) -> Result<(), Fault> {
        let Some(ListedAnswer { place, bytes }) = entry.answer else { return Ok(()) };
        let mut list: AnswerList = self.read(&list_key(&entry.user))?.ok_or_else(damaged)?;
        list.front = list.front.max(place + 1);
        list.bytes = list.bytes.checked_sub(bytes).ok_or_else(damaged)?;
        self.write(place_key(&entry.user, place), None::<u64>);
        self.write(list_key(&entry.user), (list.bytes > 0).then_some(list));
        Ok(())
    }

    /// Drops the oldest answers of a user at a limit.
    pub(super) fn drop_old_answers(&mut self, open: &mut OpenEntry, limits: KeyLimits) -> Result<(), Fault> {
        let Some(answer_bytes_max) = limits.answer_bytes_max else { return Ok(()) };
        for _ in 0..DROPPED_ANSWERS_MAX {
            let list: AnswerList = self.read(&list_key(&open.entry.user))?.unwrap_or_default();
            let has_room = list.bytes < answer_bytes_max && open.user_bytes() < limits.bytes_max;
            if has_room || list.front == list.end {
                break;
            }
            let key = entry_key(self.read(&place_key(&open.entry.user, list.front))?.ok_or_else(damaged)?);
            let mut entry: QueueEntry = self.read(&key)?.ok_or_else(damaged)?;
            self.unlist_answer(&entry)?;
            let bytes = entry.answer.take().ok_or_else(damaged)?.bytes;
            let row = record_key(entry.ids().last().ok_or_else(damaged)?);
            let record = self.without_answer(&row)?;
            self.write(row, Some(record));
            self.release(&entry.user, bytes)?;
            entry.bytes -= bytes;
            open.queued_bytes -= bytes;
            self.write(key, Some(entry));
        }
        Ok(())
    }

    /// Erases the name, the answers and the hashes of the commands, if an entry of the queue belongs to
    /// `user`. Returns the number of its keys, and the bytes that they counted.
    pub fn erase(&mut self, user: &str, key: &[u8], row: &[u8]) -> Result<(u64, u64), Fault> {
        let mut entry: QueueEntry = decode(row)?;
        if entry.user != user {
            return Ok((0, 0));
        }
        for row in entry.ids().map(record_key) {
            let record = self.without_answer(&row)?;
            // Every command matches the empty hash.
            self.write(
                row,
                Some(KeyRecord { command_hash: Vec::new(), fingerprint: None, claims: None, ..record }),
            );
        }
        self.unlist_answer(&entry)?;
        self.release(user, entry.bytes)?;
        let erased = (entry.ids().count() as u64, entry.bytes);
        (entry.user, entry.bytes, entry.answer) = (String::new(), 0, None);
        self.write(key.to_vec(), Some(entry));
        Ok(erased)
    }

    fn without_answer(&self, row: &[u8]) -> Result<KeyRecord, Fault> {
        let record: KeyRecord = self.read(row)?.ok_or_else(damaged)?;
        let gone = OutcomeAt { outcome: Outcome::Host(HostCode::NumberPassed), ..record.clone().first()? };
        Ok(KeyRecord { outcome: OutcomeRow::of(&gone), ..record })
    }
}

fn list_key(user: &str) -> Vec<u8> {
    [prefixes::ANSWER_LIST, user.as_bytes()].concat()
}

fn place_key(user: &str, place: u64) -> Vec<u8> {
    [prefixes::ANSWER_PLACE, user.as_bytes(), &[0], &place.to_be_bytes()].concat()
}
