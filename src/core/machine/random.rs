//! The secret seed of a machine's random numbers, and the keys that are derived from it.
//!
//! The seed is the row `Vr` of `Table::Leases`, so snapshots and backups have it, and a rollback of the state
//! keeps it. A machine from before cluster version 9 has none: its numbers follow from the id of its group.
//!
//! Guests and replay files get only derived keys, which tell nothing about other batches. The key of a batch
//! depends on its time too, because a restored machine uses the indexes of its lost history again.

use bytes::Bytes;
use prost::Message;

use super::apply::{Abort, BatchRun, done};
use super::batch::{Act, Create, Operation};
use super::outcome::{HostCode, Outcome};
use super::overlay::Overlay;
use super::prefixes;
use super::versions::{VersionAct, VersionStep};
use super::view::{Table, View};
use crate::error::{Fault, REPAIR};

/// The key of the seed's row.
pub const SEED_ROW: &[u8] = prefixes::SEED;

/// The key from which the random bytes of one batch or query are derived.
pub type RandomKey = [u8; 32];

/// The keys for a copy of a machine that must repeat its results, and may lack its seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecordedKeys {
    pub random: Option<RandomKey>,
    pub cursors: Option<[u8; 32]>,
}

/// A machine's secret seed.
pub struct SecretSeed([u8; 32]);

/// The parameters of [`VersionAct::Create`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SeededCreate {
    #[prost(message, required, tag = "1")]
    pub create: Create,
    #[prost(bytes = "vec", tag = "2")]
    pub seed: Vec<u8>,
}

impl SecretSeed {
    pub fn read(view: &dyn View) -> Result<Option<SecretSeed>, Fault> {
        view.get(Table::Leases, SEED_ROW)?.as_deref().map(SecretSeed::decode).transpose()
    }

    pub(super) fn of_call(overlay: &Overlay) -> Result<Option<SecretSeed>, Fault> {
        overlay.get(Table::Leases, SEED_ROW)?.as_deref().map(SecretSeed::decode).transpose()
    }

    fn decode(row: &[u8]) -> Result<SecretSeed, Fault> {
        let damaged = |_| Fault::new(format!("the row of a machine's random seed is damaged. {REPAIR}"));
        row.try_into().map(SecretSeed).map_err(damaged)
    }

    pub fn batch_key(&self, index: u64, time_ms: u64) -> RandomKey {
        self.derive(b"batch", index, &time_ms.to_be_bytes())
    }

    /// The key with which the host seals the machine's cursors.
    pub fn cursor_key(&self) -> [u8; 32] {
        self.derive(b"cursr", 0, &[])
    }

    /// The idempotency key of a webhook or request with this lineage. Nobody else can predict it.
    pub fn outgoing_key(&self, lineage: &[u8]) -> [u8; 32] {
        self.derive(b"outgo", 0, lineage)
    }

    fn derive(&self, purpose: &[u8; 5], index: u64, detail: &[u8]) -> RandomKey {
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        hasher.update(purpose).update(&index.to_be_bytes()).update(detail).finalize().into()
    }
}

impl Operation {
    /// Adds a seed to the creation of a machine.
    pub fn with_seed(mut self, seed: [u8; 32]) -> Operation {
        if let Some(create) = self.creation().cloned() {
            let seeded = Box::new(SeededCreate { create, seed: seed.to_vec() });
            self.act = Operation::from(VersionAct::Create(seeded)).act;
        }
        self
    }

    /// The operation for a file that must have no seed; `None` if it only sets one.
    pub fn without_seed(self) -> Option<Operation> {
        match self.act {
            Some(Act::Version(VersionStep { step: Some(VersionAct::Seed(_)) })) => None,
            Some(Act::Version(VersionStep { step: Some(VersionAct::Create(seeded)) })) => {
                Some(Operation { act: Some(Act::Create(seeded.create)), ..self })
            }
            _ => Some(self),
        }
    }
}

impl BatchRun<'_> {
    /// Applies [`VersionAct::Create`]. A repetition keeps the first seed.
    pub(super) fn create_seeded(&mut self, seeded: &SeededCreate) -> Result<Outcome, Abort> {
        if self.module.is_some() {
            return Ok(done());
        }
        match self.set_seed(&seeded.seed) {
            Outcome::Ok(_) => self.create(&seeded.create),
            invalid => Ok(invalid),
        }
    }

    /// Applies [`VersionAct::Seed`].
    pub(super) fn set_seed(&mut self, seed: &[u8]) -> Outcome {
        if seed.len() != size_of::<SecretSeed>() {
            return Outcome::Host(HostCode::Invalid);
        }
        self.host_rows().0.put(Table::Leases, SEED_ROW.to_vec(), Some(Bytes::copy_from_slice(seed)));
        done()
    }
}
