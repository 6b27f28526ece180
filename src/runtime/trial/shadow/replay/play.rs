//! Plays a replay in any module, and compares the outcomes with those in production.

use std::sync::Arc;

use serde_json::Value;

use super::{CoveredView, Excerpt, RecordedInput, Replay, Substitute};
use crate::error::Error;
use crate::id::{Digest, Index};
use crate::machine::apply::Note;
use crate::machine::batch::{Act, AppliedState, Batch};
use crate::machine::guest::{Components, Input};
use crate::machine::outbox::Origin;
use crate::machine::outcome::Outcome;
use crate::machine::table_edits::guest_command;
use crate::machine::view::Table;
use crate::trial::Snapshot;
use crate::trial::host::HostImage;
use crate::trial::shadow::{InputRecord, Shadow};
use crate::wasm::LoadedComponent;

/// Which inputs fail a replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayCheck {
    /// Those that crash, and those that end otherwise than in production.
    Outcomes,
    /// Only those that crash.
    Crashes,
}

/// An input that fails a replay. At least one of the two is there.
#[derive(Debug)]
pub struct Mismatch {
    /// `None` if the input did not occur in production, such as a timer that only this module sets.
    pub recorded: Option<RecordedInput>,
    /// `None` if the input does not occur now.
    pub played: Option<InputRecord>,
}

/// The result of a replay.
pub struct Playback {
    pub mismatches: Vec<Mismatch>,
    /// The inputs that crashed in production, and are answered or refused now.
    pub mended: usize,
    /// The lines that the guest logged.
    pub notes: Vec<Note>,
    /// The state after the last input.
    pub image: HostImage,
}

impl Replay {
    /// Plays the batches in `component`, whose digest is `module`.
    ///
    /// # Errors
    /// `Invalid` if the component is of another world, or reads a row that the file lacks; `Guest` if it
    /// cannot restore the state of a resident machine.
    pub fn play(
        &self,
        component: &LoadedComponent,
        module: Digest,
        comparison: ReplayCheck,
    ) -> Result<Playback, Error> {
        if component.world() != self.world {
            return Err(Error::Invalid(format!(
                "the replay is of a {} machine, but this module is {}: play it with a module of that machine",
                self.world.name(),
                component.world().name()
            )));
        }
        let (profile, component) = (self.profile, component.clone());
        self.play_in(Box::new(Substitute(move || Ok(profile.guest(&component)))), module, comparison)
    }

    pub(super) fn play_in(
        &self,
        components: Box<dyn Components>,
        module: Digest,
        comparison: ReplayCheck,
    ) -> Result<Playback, Error> {
        let Excerpt { rows, coverage } = self.excerpt.clone();
        let base = Arc::new(CoveredView { rows: Arc::new(rows), coverage: Arc::new(coverage) });
        let mut shadow = Shadow::new(self.world, components, self.applied, base, self.saved.clone());
        shadow.add_random_keys(&self.random_keys);
        shadow.set_cursor_key(self.cursor_key);
        let (mut mismatches, mut mended, mut notes) = (Vec::new(), 0, Vec::new());
        let mut recorded = self.inputs.iter().peekable();
        for (index, batch) in &self.batches {
            let mut done = shadow.apply(*index, batch).map_err(|why| match why {
                Error::Fault(fault) => Error::Invalid(format!("at index {index}, {fault}")),
                other => other,
            })?;
            notes.extend(done.notes.into_iter().filter(|note| matches!(note, Note::Line(..))));
            while let Some(input) = recorded.next_if(|input| input.context.index == index.0) {
                let position = done.inputs.iter().position(|played| is_same(input, played));
                let played = position.map(|position| done.inputs.remove(position));
                if played.is_none() && is_edited(input, batch) {
                    return Err(edited(*index));
                }
                if fails(input, played.as_ref(), comparison) {
                    mismatches.push(Mismatch { recorded: Some(input.clone()), played });
                } else {
                    mended += usize::from(super::is_crash(&input.outcome) && played.is_some());
                }
            }
            let crashes = done.inputs.into_iter().filter(InputRecord::has_crashed);
            mismatches.extend(crashes.map(|played| Mismatch { recorded: None, played: Some(played) }));
        }
        if let Some(input) = recorded.next() {
            return Err(edited(Index(input.context.index)));
        }
        Ok(Playback { mismatches, mended, notes, image: self.image_of(shadow, module)? })
    }

    /// The state of the shadow, as that of a machine that runs `module`.
    fn image_of(&self, mut shadow: Shadow, module: Digest) -> Result<HostImage, Error> {
        let mut excerpt = self.excerpt.clone();
        for table in Table::ALL {
            shadow.written(table).for_each(|(key, value)| excerpt.put(table, key.to_vec(), value.cloned()));
        }
        let applied = AppliedState { module: shadow.applied().module.and(Some(module)), ..*shadow.applied() };
        let state = shadow.save()?.unwrap_or_default();
        let snapshot = Snapshot { head: applied, now_ms: applied.time.0, rows: excerpt.rows, state };
        Ok(HostImage { snapshot, profile: self.profile, coverage: Some(Arc::new(excerpt.coverage)) })
    }
}

/// Whether an input of the same batch is the recorded one. Another module may give its timers other commands,
/// and attach other keys to its leases.
fn is_same(recorded: &RecordedInput, played: &InputRecord) -> bool {
    recorded.origin == played.origin
        && match (&recorded.input, &played.input) {
            (Input::LeaseEnded { lease, .. }, Input::LeaseEnded { lease: other, .. }) => lease == other,
            (input, other) => {
                input == other || matches!(recorded.origin, Origin::Timer(_) | Origin::Reply(_))
            }
        }
}

/// Whether a client's command is missing from its batch, which the file also has.
fn is_edited(recorded: &RecordedInput, batch: &Batch) -> bool {
    let (Input::Command(command), Origin::Other) = (&recorded.input, &recorded.origin) else { return false };
    !batch.operations.iter().any(|operation| match &operation.act {
        Some(Act::Command(_)) => guest_command(operation).as_ref() == Some(command),
        act => matches!(act, Some(Act::Compact(_))),
    })
}

fn edited(index: Index) -> Error {
    Error::Invalid(format!(
        "an input at index {index} is not in the batches of the `host` lines: only the rows and outcomes of \
         a replay file can be edited"
    ))
}

fn fails(recorded: &RecordedInput, played: Option<&InputRecord>, comparison: ReplayCheck) -> bool {
    if played.is_some_and(InputRecord::has_crashed) {
        return true;
    }
    match (&recorded.outcome, played.map(|played| &played.outcome)) {
        _ if comparison == ReplayCheck::Crashes => false,
        (Outcome::Host(_), _) => false,
        (Outcome::Ok(answer), Some(Outcome::Ok(other))) => !is_equal(answer, other),
        (Outcome::Refused(refusal), Some(Outcome::Refused(other))) => {
            refusal.code != other.code || !is_equal(refusal.message.as_bytes(), other.message.as_bytes())
        }
        _ => true,
    }
}

/// Whether two answers are equal as bytes or as JSON values.
fn is_equal(answer: &[u8], other: &[u8]) -> bool {
    let parse = |bytes| serde_json::from_slice::<Value>(bytes).ok();
    answer == other || parse(answer).is_some_and(|value| Some(value) == parse(other))
}
