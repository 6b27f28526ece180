//! The second instance of a resident machine, which answers its queries.

use std::sync::Arc;

use super::{Halt, History, Replayed, Resident};
use crate::error::Fault;
use crate::id::Index;
use crate::machine::batch::AppliedState;
use crate::machine::call::{CallState, LogLine};
use crate::machine::guest::{Components, Ending, QueryView};
use crate::machine::view::MemoryView;

/// A second instance for queries and saves, which gets the same inputs as the one that applies batches.
/// Queries and saves can change an instance's memory, and are not replicated. So a query is undone, if the
/// host can reach that memory.
pub struct Reader {
    pub(super) resident: Resident,
    pub(super) at: Option<Replayed>,
    /// Whether a query or save may have changed the memory of that instance.
    is_touched: bool,
    /// The lines that the last query printed.
    log_lines: Vec<LogLine>,
    was_user_asked: bool,
}

impl Reader {
    /// A reader whose instance is created when first needed.
    pub fn new(components: Box<dyn Components>) -> Reader {
        Reader {
            resident: Resident::new(components),
            at: None,
            is_touched: false,
            log_lines: Vec::new(),
            was_user_asked: false,
        }
    }

    /// Whether the last query asked for its user, roles or claims.
    pub fn was_user_asked(&self) -> bool {
        self.was_user_asked
    }

    /// Takes the lines that the last query printed.
    pub fn take_log_lines(&mut self) -> Vec<LogLine> {
        std::mem::take(&mut self.log_lines)
    }

    /// Drops the instance after a snapshot replaced the machine's state, which may have another history.
    pub fn forget(&mut self) {
        self.at = None;
        self.resident.forget();
    }

    /// Drops an instance that is behind `index`, from which on a snapshot is the shorter way.
    pub fn forget_before(&mut self, index: Index) {
        self.at.take_if(|at| at.index() < index);
    }

    /// Answers a query from the state after `up_to`. `time_ms` is the present time for the guest.
    pub fn query(
        &mut self,
        history: &dyn History,
        up_to: Index,
        time_ms: u64,
        request: &[u8],
    ) -> Result<(AppliedState, Ending), Halt> {
        self.query_for(history, up_to, time_ms, ("", request))
    }

    /// Answers a query of a user; the name is empty if there is none. A query that fails in an instance that
    /// answered others before is retried in a fresh one: they may have used up its memory.
    pub fn query_for(
        &mut self,
        history: &dyn History,
        up_to: Index,
        time_ms: u64,
        request: (&str, &[u8]),
    ) -> Result<(AppliedState, Ending), Halt> {
        let at = self.catch_up(history, up_to)?;
        let was_touched = self.is_touched;
        let (mut applied_state, mut ending, was_full) = self.query_in(at, time_ms, request)?;
        if was_touched && (was_full || matches!(ending, Ending::Trapped(_))) {
            self.at = None;
            let fresh = self.catch_up(history, up_to)?;
            (applied_state, ending, _) = self.query_in(fresh, time_ms, request)?;
        }
        Ok((applied_state, ending))
    }

    /// Runs one query in this instance. Also returns whether one of its memories or tables was full.
    fn query_in(
        &mut self,
        mut at: Replayed,
        time_ms: u64,
        (user, request): (&str, &[u8]),
    ) -> Result<(AppliedState, Ending, bool), Fault> {
        at.instance.memory().map(|memory| memory.checkpoint()).transpose()?;
        let seen = QueryView {
            index: at.applied_state.index.0,
            time: time_ms.max(at.applied_state.time.0),
            revision: at.applied_state.revision.0,
        };
        let view = Arc::new(std::mem::take(&mut at.rows));
        let call_state = CallState::for_query(view.clone(), seen, &at.applied_state).with_user(user);
        let (mut call_state, ending) = at.instance.query(call_state, seen, request);
        self.log_lines = call_state.take_log_lines();
        self.was_user_asked = call_state.was_user_asked();
        drop(call_state);
        let (applied_state, was_full) = (at.applied_state, at.instance.was_full());
        let memory = at.instance.memory().filter(|_| !matches!(ending, Ending::Fault(_)));
        let is_undone = memory.map(|memory| memory.undo()).transpose()?.is_some();
        if (is_undone || matches!(ending, Ending::Answer(_) | Ending::Refused(_)) && !was_full)
            && let Some(rows) = Arc::into_inner(view)
        {
            self.at = Some(Replayed { rows, ..at });
            self.is_touched |= !is_undone;
        }
        Ok((applied_state, ending, was_full))
    }

    /// Has the guest save its state as of `up_to` to a sink, which `sink_of` creates from the applied state
    /// and the host's rows. Replicas restore this state, so it must come from an instance that has run inputs
    /// and nothing else.
    pub fn save(
        &mut self,
        history: &dyn History,
        up_to: Index,
        sink_of: impl FnOnce(&AppliedState, &MemoryView) -> Result<Box<dyn std::io::Write + Send>, Fault>,
    ) -> Result<AppliedState, Halt> {
        self.at.take_if(|_| self.is_touched);
        let mut at = self.catch_up(history, up_to)?;
        let sink = sink_of(&at.applied_state, &at.rows)?;
        at.save(sink)?;
        let applied_state = at.applied_state;
        self.at = Some(at);
        self.is_touched = true;
        Ok(applied_state)
    }

    /// Brings the instance to `up_to`. Rebuilds it if it died, is past that index, or is behind the start of
    /// the log.
    fn catch_up(&mut self, history: &dyn History, up_to: Index) -> Result<Replayed, Halt> {
        if let Some(at) = self.at.take()
            && let Some(at) = self.resident.feed(at, history, up_to)?
        {
            return Ok(at);
        }
        self.is_touched = false;
        self.resident.rebuild_with(history, up_to, 1)
    }
}
