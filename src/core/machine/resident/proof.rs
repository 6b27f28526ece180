//! Tests whether a resident guest gets its state back from a snapshot, before anything relies on that.
//!
//! A fresh instance restores the snapshot and saves again. Equal bytes show that `restore` has lost nothing.
//! Other bytes alone show no fault, because a hash table may have another order now. No comparison of bytes
//! shows what `save` has left out. So the latest commands run once more, in the instance that saved and in
//! the restored one, and must give the same results.

use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{BatchFailure, BudgetFactors, Halt, History, Replayed, Resident, Saved, alone, check_transfer};
use crate::error::Fault;
use crate::id::{ClusterVersion, StateHash};
use crate::machine::batch::{Act, Batch, Operation, Upgrade};
use crate::machine::call::CallState;
use crate::machine::failed_inputs::FailedInputs;

/// The most commands that run once more.
const PROBES_MAX: usize = 8;

/// Another order or encoding of the same state changes its size by less than this fraction.
const SHRINKAGE_DIVISOR: u64 = 10;

/// The longest unread end that is compared with that of the second save.
const TRAILER_BYTES_MAX: usize = 64 << 10;

/// What a restore and a second save have shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoundTrip {
    /// The size of the snapshot.
    pub bytes: u64,
    /// The bytes at its end that `restore` did not ask for.
    pub unread_bytes: u64,
    /// The size of the second save.
    pub second_bytes: u64,
    /// Whether the second save has the same bytes as the first.
    pub is_stable: bool,
    /// Whether the second save is no shorter, and ends with the unread bytes, as with a constant trailer.
    pub has_same_end: bool,
    /// Whether a command has another result after the restore.
    pub answers_differ: bool,
}

impl RoundTrip {
    /// Why the snapshot must not count, if there is a reason.
    pub fn loss(&self) -> Option<String> {
        let RoundTrip { bytes, second_bytes, .. } = *self;
        if let Some(loss) = self.dropped_end() {
            return Some(loss);
        }
        if self.has_shrunk() {
            return Some(format!(
                "`restore` drops a part of the state: after it, `save` writes {second_bytes} bytes instead \
                 of {bytes}"
            ));
        }
        self.answers_differ.then(|| {
            format!(
                "a command has another result after a restore, so the snapshot of {bytes} bytes lacks a part \
                 of the state, or `restore` changes it"
            )
        })
    }

    /// An oddity of a snapshot that counts.
    pub fn warning(&self) -> Option<String> {
        let RoundTrip { bytes, unread_bytes, second_bytes, .. } = *self;
        if unread_bytes > 0 {
            return Some(format!("`restore` leaves the last {unread_bytes} of {bytes} bytes unread"));
        }
        (!self.is_stable).then(|| {
            format!("`save` writes other bytes after a restore ({second_bytes}) than before it ({bytes})")
        })
    }

    /// Whether `restore` is known to lose data, whatever `save` does.
    pub fn blames_restore(&self) -> bool {
        self.dropped_end().is_some() || self.has_shrunk()
    }

    /// Unread bytes are harmless only if the second save has them too.
    pub(super) fn dropped_end(&self) -> Option<String> {
        let RoundTrip { bytes, unread_bytes, is_stable, has_same_end, .. } = *self;
        (unread_bytes > 0 && !is_stable && !has_same_end).then(|| {
            format!(
                "`restore` stops early: it reads {} of the snapshot's {bytes} bytes",
                bytes - unread_bytes
            )
        })
    }

    fn has_shrunk(&self) -> bool {
        self.second_bytes < self.bytes - self.bytes / SHRINKAGE_DIVISOR
    }
}

/// Some of the latest commands of a replay, each in a batch of its own.
#[derive(Default)]
pub(super) struct RecentCommands(Vec<Batch>);

impl RecentCommands {
    pub fn note(&mut self, batch: &Batch) {
        for command in batch.operations.iter().filter(|it| matches!(it.act, Some(Act::Command(_)))) {
            if self.0.len() == PROBES_MAX {
                // A frequent kind of command must not displace all others.
                let alike = self.0.iter().position(|kept| kind(&kept.operations[0]) == kind(command));
                self.0.remove(alike.unwrap_or(0));
            }
            // Without its key and its sequence number, which would keep it from running again.
            let operation =
                Operation { act: command.act.clone(), user: command.user.clone(), ..Operation::default() };
            self.0.push(Batch { operations: vec![operation], begins_term: false, ..*batch });
        }
    }
}

/// The first bytes of a command, which in most encodings name its function.
fn kind(operation: &Operation) -> &[u8] {
    match &operation.act {
        Some(Act::Command(command)) => &command[..command.len().min(4)],
        _ => &[],
    }
}

/// Commands, with the hashes that they gave in the instance that has saved a snapshot.
#[derive(Default)]
pub struct Probes {
    batches: Vec<Batch>,
    hashes: Vec<StateHash>,
}

/// The bytes of a snapshot, and how far `restore` has read them.
pub(super) struct ReadExtent {
    fingerprint: Fingerprint,
    pub unread_bytes: u64,
    /// The last of the unread bytes.
    end: LastBytes,
}

impl Resident {
    /// Has an instance save its state, and uses it up for the probes of [`prove`](Self::prove).
    pub fn save(&mut self, mut at: Replayed, sink: Box<dyn Write + Send>) -> Result<Probes, Halt> {
        at.save(sink)?;
        let batches = std::mem::take(&mut at.recent).0;
        Ok(Probes { hashes: self.probe(at, &batches)?, batches })
    }

    /// Restores a snapshot in a fresh instance, within the usual time, saves again, and runs the probes.
    ///
    /// # Errors
    /// `CannotRestore` and `CannotSave`, if the guest fails.
    pub fn prove(&mut self, saved: Saved, probes: &Probes) -> Result<RoundTrip, Halt> {
        let (restored, reading) = self.restore_from(saved, BudgetFactors::USUAL)?;
        let (round_trip, restored) = self.save_again(restored, reading)?;
        Ok(RoundTrip { answers_differ: self.answers_differ(restored, probes)?, ..round_trip })
    }

    /// Proves the last snapshot, without probes. Without a snapshot, and with an image that loads, there is
    /// nothing to lose.
    pub fn round_trip(&mut self, history: &dyn History) -> Result<RoundTrip, Halt> {
        self.stand_ins.extend(history.stand_ins()?);
        let lossless = RoundTrip { is_stable: true, ..RoundTrip::default() };
        match history.saved()? {
            Some(saved) if self.has_usable_image(&saved) => {
                self.load_image(saved, BudgetFactors::USUAL).map(|_| lossless)
            }
            Some(saved) => self.prove(saved, &Probes::default()),
            None => Ok(lossless),
        }
    }

    /// Tests whether the [assumed](Self::assume) module keeps all of a state that another one has saved.
    /// Returns the loss, if there is one.
    ///
    /// It may skip the same `trailer_bytes` as the other module. A much shorter format looks like a loss too.
    ///
    /// # Errors
    /// `CannotRestore`, if `restore` fails.
    pub fn try_handover(&mut self, saved: Saved, trailer_bytes: u64) -> Result<Option<String>, Halt> {
        let (restored, reading) = self.restore_from(saved, BudgetFactors::USUAL)?;
        let unread_bytes = if reading.unread_bytes > trailer_bytes { reading.unread_bytes } else { 0 };
        let read = RoundTrip { bytes: reading.fingerprint.bytes, unread_bytes, ..RoundTrip::default() };
        match self.save_again(restored, reading) {
            Ok((round_trip, _)) => Ok(RoundTrip { unread_bytes, ..round_trip }.loss()),
            // A faulty `save` loses nothing, and is reported at the next snapshot.
            Err(Halt::CannotRestore(_)) => Ok(read.dropped_end()),
            Err(halt) => Err(halt),
        }
    }

    /// Tests whether the assumed module accepts the input of an `upgrade` to it, after it has restored
    /// `saved`.
    pub fn accepts_upgrade(&mut self, saved: Saved, upgrade: Upgrade) -> Result<bool, Halt> {
        let module = upgrade.module();
        let index = saved.head.index.next();
        let batch = Batch {
            time_ms: saved.head.time.0,
            operations: vec![Act::Upgrade(upgrade).into()],
            begins_term: false,
            version: ClusterVersion::NEWEST.0,
        };
        let (restored, _) = self.restore_from(saved, BudgetFactors::USUAL)?;
        match self.advance(restored, index, &batch, &FailedInputs::default(), 1) {
            Ok(upgraded) => Ok(upgraded.applied_state.module == module),
            Err(BatchFailure::Halt(halt)) => Err(halt),
            Err(BatchFailure::Died { .. } | BatchFailure::Overran { .. }) => Ok(false),
        }
    }

    fn answers_differ(&mut self, restored: Replayed, probes: &Probes) -> Result<bool, Halt> {
        let hashes = self.probe(restored, &probes.batches[..probes.hashes.len()])?;
        Ok(hashes.iter().zip(&probes.hashes).any(|(restored, saving)| restored != saving))
    }

    /// Has a fresh instance restore the bytes that the guest has saved.
    pub(super) fn restore_from(
        &mut self,
        Saved { head: applied_state, rows, state, image }: Saved,
        budget: BudgetFactors,
    ) -> Result<(Replayed, ReadExtent), Halt> {
        let may_have_image = !image.is_empty();
        drop(image);
        let mut instance = self.instance_of(&applied_state, budget)?;
        let view = Arc::new(rows);
        let mut source = Fingerprinted::new(state);
        let call_state = CallState::for_restore(view.clone(), Box::new(source.clone()));
        let (call_state, ending) = instance.restore(call_state.with_limits(&applied_state.settings));
        drop(call_state);
        check_transfer(ending, Halt::CannotRestore)?;
        let mut end = LastBytes::keeping(TRAILER_BYTES_MAX);
        let rest = io::copy(&mut source, &mut end);
        let unread_bytes = rest.map_err(|e| Fault::new(format!("cannot read a snapshot: {e}")))?;
        let reading = ReadExtent { fingerprint: source.fingerprint(), unread_bytes, end };
        Ok((
            Replayed { may_have_image, ..self.begin(instance, applied_state, alone(view)?, budget) },
            reading,
        ))
    }

    /// Compares the state of an instance that has just restored a snapshot with that snapshot.
    pub(super) fn save_again(
        &mut self,
        mut restored: Replayed,
        reading: ReadExtent,
    ) -> Result<(RoundTrip, Replayed), Halt> {
        let sink = Fingerprinted::new(LastBytes::keeping(reading.end.bytes.len()));
        restored.save(Box::new(sink.clone())).map_err(|halt| match halt {
            Halt::CannotSave(why) => Halt::CannotRestore(format!("`save` fails after it: {why}")),
            halt => halt,
        })?;
        let second = sink.fingerprint();
        let round_trip = RoundTrip {
            bytes: reading.fingerprint.bytes,
            unread_bytes: reading.unread_bytes,
            second_bytes: second.bytes,
            is_stable: second == reading.fingerprint,
            has_same_end: reading.end.bytes.len() as u64 == reading.unread_bytes
                && second.bytes >= reading.fingerprint.bytes
                && sink.lock().0.bytes == reading.end.bytes,
            answers_differ: false,
        };
        Ok((round_trip, restored))
    }

    /// The hashes after each batch, up to the first crash: the memory and the fuel of two instances differ.
    fn probe(&mut self, mut at: Replayed, batches: &[Batch]) -> Result<Vec<StateHash>, Halt> {
        let mut hashes = Vec::new();
        // A snapshot's index also counts entries without a batch.
        let mut index = at.read_to;
        for batch in batches {
            index = index.next();
            at = match self.advance(at, index, batch, &FailedInputs::default(), 1) {
                Ok(at) => at,
                Err(BatchFailure::Halt(halt)) => return Err(halt),
                Err(BatchFailure::Died { .. } | BatchFailure::Overran { .. }) => break,
            };
            hashes.push(at.applied_state.hash);
        }
        Ok(hashes)
    }
}

/// Keeps the last bytes that are written to it.
struct LastBytes {
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl LastBytes {
    fn keeping(bytes_max: usize) -> LastBytes {
        LastBytes { bytes: Vec::new(), bytes_max }
    }
}

impl Write for LastBytes {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes.extend_from_slice(&bytes[bytes.len().saturating_sub(self.bytes_max)..]);
        self.bytes.drain(..self.bytes.len().saturating_sub(self.bytes_max));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The length and the hash of some bytes.
#[derive(PartialEq, Eq)]
struct Fingerprint {
    bytes: u64,
    hash: blake3::Hash,
}

/// Counts and hashes the bytes that pass through a reader or a writer. One clone goes to the guest.
struct Fingerprinted<T>(Arc<Mutex<(T, blake3::Hasher)>>);

impl<T> Clone for Fingerprinted<T> {
    fn clone(&self) -> Self {
        Fingerprinted(self.0.clone())
    }
}

impl<T> Fingerprinted<T> {
    fn new(inner: T) -> Fingerprinted<T> {
        Fingerprinted(Arc::new(Mutex::new((inner, blake3::Hasher::new()))))
    }

    fn lock(&self) -> MutexGuard<'_, (T, blake3::Hasher)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn fingerprint(&self) -> Fingerprint {
        let (_, hasher) = &*self.lock();
        Fingerprint { bytes: hasher.count(), hash: hasher.finalize() }
    }
}

impl<T: Read> Read for Fingerprinted<T> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let (inner, hasher) = &mut *self.lock();
        let read = inner.read(into)?;
        hasher.update(&into[..read]);
        Ok(read)
    }
}

impl<T: Write> Write for Fingerprinted<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (inner, hasher) = &mut *self.lock();
        let written = inner.write(bytes)?;
        hasher.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.lock().0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_evidence_of_a_loss_keeps_a_snapshot_from_counting() {
        let stable = RoundTrip { bytes: 1_000, second_bytes: 1_000, is_stable: true, ..RoundTrip::default() };
        let unstable = RoundTrip { is_stable: false, ..stable };
        for (round_trip, loss, warning) in [
            (stable, None, None),
            (unstable, None, Some("other bytes")),
            (RoundTrip { second_bytes: 900, ..unstable }, None, Some("(900)")),
            (RoundTrip { second_bytes: 5_000, ..unstable }, None, Some("(5000)")),
            (RoundTrip { unread_bytes: 4, ..stable }, None, Some("last 4 of 1000 bytes unread")),
            (RoundTrip { unread_bytes: 4, ..unstable }, Some("reads 996 of the snapshot's 1000"), None),
            (RoundTrip { unread_bytes: 4, has_same_end: true, ..unstable }, None, Some("unread")),
            (RoundTrip { second_bytes: 899, ..unstable }, Some("899 bytes instead of 1000"), None),
            (RoundTrip { answers_differ: true, ..stable }, Some("another result"), None),
        ] {
            let says = |text: Option<String>, part: Option<&str>| match (text, part) {
                (Some(text), Some(part)) => text.contains(part),
                (text, part) => text.is_none() && part.is_none(),
            };
            assert!(says(round_trip.loss(), loss), "{round_trip:?}");
            assert!(loss.is_some() || says(round_trip.warning(), warning), "{round_trip:?}");
        }
    }
}
