//! Finds the queries that remember an earlier state or user, in a component that claims to check its caches.
//!
//! One instance answers all queries at several points of a run, under changing users. Each of its answers
//! must equal that of a pristine instance.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::action::TestAction;
use super::recorder::{Asked, outcome_of};
use crate::error::Error;
use crate::machine::call::CallState;
use crate::machine::guest::QueryView;
use crate::trial::host::Host;
use crate::wasm::{GuestSettings, QueryPool};

/// The most distinct queries that are compared.
const QUERIES_MAX: usize = 200;

/// The number of comparisons in a run, besides the one after the creation.
const ROUNDS: usize = 4;

/// Compares the answers of a long-lived instance with those of pristine ones.
pub struct CacheProbe {
    pool: QueryPool,
    queries: Vec<Bytes>,
    users: Vec<String>,
    actions: usize,
    round: usize,
}

impl CacheProbe {
    pub fn new(pool: QueryPool, actions: &[TestAction], users: Vec<String>) -> CacheProbe {
        let mut seen = BTreeSet::new();
        let queries = actions.iter().filter_map(|action| match action {
            TestAction::Query(request) if seen.insert(request) => Some(request.clone()),
            _ => None,
        });
        let queries = queries.take(QUERIES_MAX).collect();
        CacheProbe { pool: pool.with_checked_caches(true), queries, users, actions: actions.len(), round: 0 }
    }

    /// Whether a comparison follows this many actions.
    pub fn is_due(&self, done: usize) -> bool {
        done == self.actions || done.is_multiple_of(self.actions.div_ceil(ROUNDS))
    }

    /// Runs all queries on the state after the input `after`. Returns the first two answers that differ, the
    /// pristine one first.
    pub fn compare(&mut self, host: &Host, after: u64) -> Result<Option<(Asked, Asked)>, Error> {
        self.round += 1;
        let head = host.head();
        let view = QueryView { index: head.index.0, time: host.now_ms(), revision: head.revision.0 };
        let budget = GuestSettings::default().query;
        for (number, request) in self.queries.iter().enumerate() {
            // Each query keeps its user for two rounds, for caches that have the user in their keys.
            let user = &self.users[(number + self.round / 2) % self.users.len()];
            let begin = || CallState::for_query(host.view(), view, head).with_user(user);
            let asked = |(_, ending)| -> Result<Asked, Error> {
                let (outcome, why) = outcome_of(&ending)?;
                Ok(Asked { after, request: request.clone(), outcome, why })
            };

            let pristine = asked(self.pool.query_pristine(begin(), view, request, budget))?;
            let shared = asked(self.pool.query(begin(), view, request, budget))?;
            if shared.outcome != pristine.outcome {
                return Ok(Some((pristine, shared)));
            }
        }
        Ok(None)
    }
}
