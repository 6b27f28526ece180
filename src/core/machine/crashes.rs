//! Records the crashes of inputs that no client sent, and whose outcome therefore no client sees.
//!
//! The record is the row `Oc` of `Table::Leases`, so it survives restarts and every replica has it. It is
//! written from cluster version 8 on.

use prost::{Enumeration, Message};

use super::apply::{Abort, BatchRun};
use super::guest::Input;
use super::outcome::{HostCode, Outcome};
use super::prefixes;
use super::view::{Table, View};
use crate::error::{Fault, REPAIR};
use crate::id::ClusterVersion;

/// The kinds of input that no client sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Source {
    LeaseEnd = 0,
    Timer = 1,
    Message = 2,
    Reply = 3,
}

impl Source {
    pub fn name(self) -> &'static str {
        match self {
            Source::LeaseEnd => "lease-ended",
            Source::Timer => "timer",
            Source::Message => "message",
            Source::Reply => "reply",
        }
    }
}

/// The number of such crashes in a machine's life, and the last one.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Crashes {
    #[prost(uint64, tag = "1")]
    pub count: u64,
    #[prost(enumeration = "Source", tag = "2")]
    pub source: i32,
    /// The index of its batch, by which the node's log has the guest's trace.
    #[prost(uint64, tag = "3")]
    pub index: u64,
    #[prost(uint64, tag = "4")]
    pub time_ms: u64,
    /// The digest of the module that crashed.
    #[prost(bytes = "vec", tag = "5")]
    pub module: Vec<u8>,
}

impl Crashes {
    /// The key of its row.
    pub const KEY: &[u8] = prefixes::CRASHES;

    /// The record of a machine; `None` if no such input has crashed.
    pub fn read(view: &dyn View) -> Result<Option<Crashes>, Fault> {
        view.get(Table::Leases, Self::KEY)?.map(|row| Crashes::from_row(&row)).transpose()
    }

    fn from_row(row: &[u8]) -> Result<Crashes, Fault> {
        Crashes::decode(row)
            .map_err(|_| Fault::new(format!("a machine's record of crashes is damaged. {REPAIR}")))
    }
}

impl BatchRun<'_> {
    /// Runs an input that no client sent, and records it if it crashes.
    ///
    /// The end of a lease is not repeated, so a refusal leaves the lease's keys behind for good. It counts as
    /// a crash if there are any.
    pub(super) fn unattended_input(&mut self, source: Source, input: Input) -> Result<Outcome, Abort> {
        let has_keys = matches!(&input, Input::LeaseEnded { keys, .. } if !keys.is_empty());
        let outcome = self.input(input)?;
        if self.awaits_index(&outcome)? {
            return Ok(outcome);
        }
        let code = match &outcome {
            Outcome::Host(code @ (HostCode::Trapped | HostCode::Exhausted)) => *code,
            Outcome::Refused(refusal) if has_keys && self.version >= ClusterVersion::GUARDED_QUERIES => {
                self.count_crash();
                self.note_reason(format!(
                    "the end of a lease with keys was refused with code {}: {:.200}",
                    refusal.code, refusal.message
                ));
                HostCode::Trapped
            }
            _ => return Ok(outcome),
        };
        self.note_crash(source.name(), code);
        if self.version >= ClusterVersion::MESSAGES {
            let row = self.host_rows().0.get(Table::Leases, Crashes::KEY)?.unwrap_or_default();
            let earlier = Crashes::from_row(&row)?;
            let crashes = Crashes {
                count: earlier.count + 1,
                source: source as i32,
                index: self.index.0,
                time_ms: self.time_ms,
                module: self.module.map(|digest| digest.0.to_vec()).unwrap_or_default(),
            };
            self.host_rows().0.put(
                Table::Leases,
                Crashes::KEY.to_vec(),
                Some(crashes.encode_to_vec().into()),
            );
        }
        Ok(outcome)
    }
}
