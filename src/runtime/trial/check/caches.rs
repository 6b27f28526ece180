//! Finds the queries of a stored machine that remember an earlier state or user.
//!
//! One instance answers all queries at several points of a run, under changing users. Each of its answers
//! must equal that of a fresh instance.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::action::TestAction;
use super::recorder::{Asked, outcome_of};
use crate::error::Error;
use crate::machine::call::CallState;
use crate::machine::guest::{Ending, Guest, Instance, QueryView};
use crate::trial::host::Host;

/// The most distinct queries that are compared.
const QUERIES_MAX: usize = 200;

/// The number of comparisons in a run, besides the one after the creation.
const ROUNDS: usize = 4;

/// Compares the answers of a long-lived instance with those of fresh ones.
pub struct CacheProbe {
    guest: Box<dyn Guest>,
    used: Option<Box<dyn Instance>>,
    queries: Vec<Bytes>,
    users: Vec<String>,
    actions: usize,
    round: usize,
}

impl CacheProbe {
    pub fn new(guest: Box<dyn Guest>, actions: &[TestAction], users: Vec<String>) -> CacheProbe {
        let mut seen = BTreeSet::new();
        let queries = actions.iter().filter_map(|action| match action {
            TestAction::Query(request) if seen.insert(request) => Some(request.clone()),
            _ => None,
        });
        let queries = queries.take(QUERIES_MAX).collect();
        CacheProbe { guest, used: None, queries, users, actions: actions.len(), round: 0 }
    }

    /// Whether a comparison follows this many actions.
    pub fn is_due(&self, done: usize) -> bool {
        done == self.actions || done.is_multiple_of(self.actions.div_ceil(ROUNDS))
    }

    /// Runs all queries on the state after the input `after`. Returns the first two answers that differ, the
    /// fresh one first.
    pub fn compare(&mut self, host: &Host, after: u64) -> Result<Option<(Asked, Asked)>, Error> {
        self.round += 1;
        let head = host.head();
        let view = QueryView { index: head.index.0, time: host.now_ms(), revision: head.revision.0 };
        for (number, request) in self.queries.iter().enumerate() {
            // Each query keeps its user for two rounds, for caches that have the user in their keys.
            let user = &self.users[(number + self.round / 2) % self.users.len()];
            let ask = |instance: &mut dyn Instance| -> Result<Option<Asked>, Error> {
                let call_state = CallState::for_query(host.view(), view, head).with_user(user);
                let (_, ending) = instance.query(call_state, view, request);
                let (outcome, why) = outcome_of(&ending)?;
                // A node repeats a query that fails in a used instance, so only answers can mislead.
                let counts = matches!(ending, Ending::Answer(_) | Ending::Refused(_)) && !instance.was_full();
                Ok(counts.then(|| Asked { after, request: request.clone(), outcome, why }))
            };
            let Some(fresh) = ask(&mut *self.guest.instance()?)? else { continue };
            let mut instance = self.used.take().map_or_else(|| self.guest.instance(), Ok)?;
            match ask(&mut *instance)? {
                Some(used) if used.outcome != fresh.outcome => return Ok(Some((fresh, used))),
                Some(_) => self.used = Some(instance),
                None => {}
            }
        }
        Ok(None)
    }
}
