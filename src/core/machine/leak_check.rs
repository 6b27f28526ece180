//! Finds globals that carry one caller's identity into the input of another, where either is a stranger.
//!
//! Only batches of cluster version 10 follow this rule; `isolation` has replaced it. Do not change it: its
//! repetitions decide results, and rolling upgrades, archives and replays apply such batches.
//!
//! The inputs of a batch share an instance, because a fresh one costs as much as ten commands. Once that
//! instance has asked for a caller, the host repeats inputs of other callers in a fresh instance, until each
//! `InputPattern` has given the same effects for a second caller. The fresh run counts. After the first
//! difference, the callers of that module never share an instance again.
//!
//! Such a machine has the module's digest in the row `Vg` of `Table::Leases`, which a rollback keeps.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::apply::{Abort, BatchRun};
use super::call::CallState;
use super::guest::{Ending, Input};
use super::outcome::{Context, Refusal};
use super::overlay::Write;
use super::prefixes;
use super::view::Table;
use crate::error::Fault;
use crate::id::ClusterVersion;

/// The key of the row.
pub const LEAK_ROW: &[u8] = prefixes::LEAK;
/// The name of a typed call's function ends within this many bytes.
const NAME_BYTES_MAX: usize = 256;
/// Patterns do not tell higher counts apart, because a loop may ask for the caller once for each row.
const USER_REQUESTS_MAX: u32 = 4;

const WARNING: &str = "this input gave another result after another user's input than in a fresh instance: \
    the module keeps the user or other data in a global. The fresh result counts. Until the next upgrade, \
    each user gets a fresh instance, which is slower. `statehouse module check` finds such globals";

/// The state of the check within one batch.
#[derive(Default)]
pub(super) struct LeakCheck {
    /// Whether the module is known to leak, once the row has been read.
    is_leaking: Option<bool>,
    /// Whether this batch has found the leak.
    is_new: bool,
    instance: InstanceHistory,
}

/// The inputs of the shared instance so far.
#[derive(Default)]
struct InstanceHistory {
    /// The first caller that it has asked for, with the roles and claims.
    first_user: Option<String>,
    knows_several_users: bool,
    knows_stranger: bool,
    patterns: BTreeMap<InputPattern, Evidence>,
}

/// The traits of inputs that probably take the same path through the guest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct InputPattern {
    /// Empty for a machine without types.
    function: Bytes,
    roles: Vec<String>,
    /// An input that finds the caller in a global asks less often.
    user_requests: u32,
    is_refused: bool,
}

/// The comparisons of one pattern.
enum Evidence {
    /// Only this caller has had the pattern. The first run may only have filled a global.
    OneUser { user: String, is_compared: bool },
    /// A second caller has had the same effects as in a fresh instance.
    Confirmed,
}

/// Everything that one run of an input has done.
#[derive(PartialEq)]
struct RunEffects {
    result: Result<Bytes, Refusal>,
    writes: Vec<Write>,
    events: Vec<u8>,
    user_requests: u32,
}

impl RunEffects {
    /// `None` after a crash.
    fn of(ending: &Ending, call_state: &mut CallState) -> Option<RunEffects> {
        let result = match ending {
            Ending::Answer(answer) => Ok(answer.clone()),
            Ending::Refused(refusal) => Err(refusal.clone()),
            Ending::Trapped(_) | Ending::Exhausted(_) | Ending::Fault(_) => return None,
        };
        let (events, user_requests) = (call_state.encoded_events().to_vec(), call_state.user_requests());
        Some(RunEffects { result, writes: call_state.host_rows().0.since_savepoint(), events, user_requests })
    }
}

impl InputPattern {
    fn of(input: &Input, ending: &Ending, call_state: &CallState) -> InputPattern {
        let function = match input {
            Input::Command(command) if command.starts_with(b"{") => {
                let end = command.iter().take(NAME_BYTES_MAX).position(|byte| *byte == b':');
                command.slice(..end.unwrap_or_default())
            }
            _ => Bytes::new(),
        };
        InputPattern {
            function,
            roles: call_state.principal().roles(),
            user_requests: call_state.user_requests().min(USER_REQUESTS_MAX),
            is_refused: matches!(ending, Ending::Refused(_)),
        }
    }
}

impl InstanceHistory {
    /// Whether the instance may remember another caller than the present one, and either is a stranger.
    fn knows_other_user(&self, call_state: &CallState) -> bool {
        self.first_user.as_deref().is_some_and(|first| {
            (self.knows_stranger || call_state.principal().is_stranger())
                && (self.knows_several_users || first != call_state.packed_user())
        })
    }

    /// Records an input that has just run. Returns whether it must be repeated in a fresh instance.
    fn record(&mut self, input: &Input, ending: &Ending, call_state: &CallState) -> bool {
        let (user, is_exposed) = (call_state.packed_user(), self.knows_other_user(call_state));
        if call_state.was_user_asked() {
            self.knows_several_users |= self.first_user.get_or_insert_with(|| user.to_owned()) != user;
            self.knows_stranger |= call_state.principal().is_stranger();
        }
        if !is_exposed && !self.knows_stranger {
            return false;
        }
        let first = || Evidence::OneUser { user: user.to_owned(), is_compared: false };
        match self.patterns.entry(InputPattern::of(input, ending, call_state)).or_insert_with(first) {
            _ if !is_exposed => false,
            Evidence::Confirmed => false,
            Evidence::OneUser { user: first, is_compared } if first == user => {
                !std::mem::replace(is_compared, true)
            }
            evidence => {
                *evidence = Evidence::Confirmed;
                true
            }
        }
    }
}

impl BatchRun<'_> {
    /// Calls the guest like [`call`](Self::call), and checks that no other caller has affected the result.
    pub(super) fn checked_call(&mut self, context: Context, input: &Input) -> Result<(Ending, bool), Abort> {
        if self.version < ClusterVersion::LEAK_CHECKS || self.is_resident() {
            return self.call(context, input);
        }
        let mut history = std::mem::take(&mut self.leak_check.instance);
        let is_exposed = history.knows_other_user(self.call_state());
        if is_exposed && (self.is_isolated()? || self.is_leaking()?) {
            self.drop_instance();
        }
        if self.shared_instance().is_none_or(|instance| instance.is_none()) {
            history = InstanceHistory::default();
        }
        let (ending, overflowed) = self.call(context, input)?;
        let is_due = history.record(input, &ending, self.call_state());
        self.leak_check.instance = history;
        match is_due.then(|| RunEffects::of(&ending, self.call_state())).flatten() {
            Some(effects) => self.repeat(context, input, effects),
            None => Ok((ending, overflowed)),
        }
    }

    /// Undoes an input, and runs it in a fresh instance. The shared instance stays if the effects are equal.
    fn repeat(
        &mut self,
        context: Context,
        input: &Input,
        first: RunEffects,
    ) -> Result<(Ending, bool), Abort> {
        self.call_state().rollback();
        let mut used = self.shared_instance().and_then(Option::take);
        let (ending, overflowed) = self.call(context, input)?;
        // After a crash, the whole batch runs again with an instance for each input.
        if RunEffects::of(&ending, self.call_state()) != Some(first) {
            (used, self.leak_check.is_leaking, self.leak_check.is_new) = (None, Some(true), true);
            self.note_warning(WARNING.into());
        }
        if let Some(instance) = self.shared_instance() {
            *instance = used;
        }
        Ok((ending, overflowed))
    }

    fn leak_row(&self) -> Option<Bytes> {
        self.module.map(|module| Bytes::copy_from_slice(&module.0))
    }

    fn is_leaking(&mut self) -> Result<bool, Fault> {
        if self.leak_check.is_leaking.is_none() {
            let row = self.host_rows().0.get(Table::Leases, LEAK_ROW)?;
            self.leak_check.is_leaking = Some(row == self.leak_row());
        }
        Ok(self.leak_check.is_leaking == Some(true))
    }

    /// Records a leak at the end of the batch that has found it, where no refusal can undo the row.
    pub(super) fn write_leak(&mut self) {
        if self.leak_check.is_new {
            let row = self.leak_row();
            self.host_rows().0.put(Table::Leases, LEAK_ROW.to_vec(), row);
        }
    }
}
