//! Warns before a user's idempotency keys reach their limit.
//!
//! A node examines only the machines that it leads, so each is reported once.

use indicatif::HumanBytes;

use super::{Health, USED_PERCENT_MAX, listed};
use crate::machine::batch::Operation;
use crate::machine::idempotency::rows;
use crate::machine::principal::Principal;
use crate::machine::table_editor;
use crate::messages::HealthCheck;
use crate::node::allowance;
use crate::node::replica::machine::Machine;

impl Health {
    /// A warning for the users whose keys are close to their limit in a machine. Blocks.
    pub fn idempotency_problems(&self) -> Vec<HealthCheck> {
        let found =
            self.registry.all().iter().flat_map(|machine| self.nearly_full_accounts(machine)).collect();
        Vec::from_iter(listed(found).map(|accounts| HealthCheck {
            name: "idempotency_keys".into(),
            problem: format!(
                "idempotency keys are near or at the limit from which new ones are refused: {accounts}. \
                 Raise that limit, or lower the machine's setting `idempotency_ttl`"
            ),
            fails: false,
        }))
    }

    fn nearly_full_accounts(&self, machine: &Machine) -> Vec<String> {
        let Ok(open) = &machine.open else { return Vec::new() };
        if !open.replica.is_leader() || open.has_nothing_to_report() {
            return Vec::new();
        }
        let is_issuer = |name: &str| self.catalog.load().issuers.contains_key(name);
        // A view that cannot be read shows elsewhere.
        let usage = rows::usage(&*open.replica.read_state().view, is_issuer).unwrap_or_default();
        usage.into_iter().filter_map(|(user, bytes)| self.describe_usage(machine, user, bytes)).collect()
    }

    /// `None` if the user is far from the limit.
    fn describe_usage(&self, machine: &Machine, user: String, bytes: u64) -> Option<String> {
        let catalog = self.catalog.load();
        let is_anonymous = Principal::of(&user).is_stranger();
        let quota = match is_anonymous {
            true => Some(allowance::quota(&catalog.anonymous.limits.clone().unwrap_or_default(), true)),
            false => self.catalog.quota_of(table_editor::editor_of(&user).unwrap_or(&user)),
        };
        let owner =
            if user.is_empty() { String::new() } else { format!(" of {:?}", table_editor::shown(&user)) };
        let operation = Operation { user, quota: quota.map(Box::new), ..Operation::default() };
        let limit = machine.key_bytes_max(catalog.version(), &operation);
        let command = match quota.is_some_and(|quota| quota.state_bytes_max == Some(limit)) {
            true if is_anonymous => "auth anonymous --limit state-bytes=N",
            true => "user limit USER --state-bytes N",
            false => "machine set NAME idempotency_bytes=N",
        };
        (bytes.saturating_mul(100) > limit.saturating_mul(USED_PERCENT_MAX)).then(|| {
            let (name, bytes, limit) = (&machine.record.name, HumanBytes(bytes), HumanBytes(limit));
            format!("those{owner} in {name} have {bytes} of {limit} (`statehouse {command}`)")
        })
    }
}
