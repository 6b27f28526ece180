//! Reports issuers whose keys cannot be fetched or whose rules cannot hold, and grants that have no effect.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Health, listed};
use crate::access::{ALL_FUNCTIONS, Issuer, Right, RoleGrant};
use crate::catalog::Catalog;
use crate::id::ClusterVersion;
use crate::machine::environment;
use crate::messages::HealthCheck;
use crate::oidc;
use crate::wasm::validate;

/// The issuers whose last fetch of keys has failed on this node, by name, with the error.
pub type KeyFailures = BTreeMap<String, (Arc<Issuer>, String)>;

fn warning(name: &str, problem: String) -> HealthCheck {
    HealthCheck { name: name.into(), problem, fails: false }
}

impl Health {
    /// Warnings about issuers and roles. Only the catalog's leader reports those of the whole cluster.
    /// Blocks.
    pub fn access_problems(&self) -> Vec<HealthCheck> {
        let (catalog, mut problems) = (self.catalog.load_full(), Vec::new());
        for (name, (former, why)) in self.key_failures.lock().iter() {
            if catalog.issuers.get(name).is_some_and(|present| present.has_key_source_of(former)) {
                let problem =
                    format!("{why}. Its known keys stay valid: check that this node reaches the provider");
                problems.push(warning("issuer_keys", problem));
            }
        }
        if !self.catalog.replica.is_leader() {
            return problems;
        }
        if !catalog.rules.settings.enabled && !catalog.issuers.is_empty() {
            let problem = "the cluster has issuers, but callers without a token may do everything: run \
                `statehouse auth enable`";
            problems.push(warning("end_users", problem.into()));
        }
        for (name, issuer) in &catalog.issuers {
            if let Err(why) = oidc::check_deciding_claims(issuer) {
                problems.push(warning("issuer_claims", format!("in the issuer {name}, {why}")));
            }
            if catalog.version() < ClusterVersion::SAFE_DEFAULTS && oidc::expects_address_flag(issuer) {
                let problem = format!(
                    "the issuer {name} has a rule on `email`, which from cluster version 12 on holds only \
                     for tokens with `email_verified`. If the provider sends no such flag, but confirms \
                     every address, add ` and email_verified=true,missing` to the condition"
                );
                problems.push(warning("issuer_claims", problem));
            }
        }
        let idle = catalog.rules.roles.values().flat_map(|role| {
            let idle = role.grants.iter().filter(|grant| self.is_idle(&catalog, grant) == Some(true));
            idle.map(|grant| format!("`{grant}` of the role {:?}", role.name))
        });
        problems.extend(listed(idle.collect()).map(|grants| {
            let problem = format!(
                "{grants}: no effect, because there is no such machine or function, or rights on keys are \
                 for builtin:kv only. Deploy the machine, or run `statehouse role revoke`"
            );
            warning("grants", problem)
        }));
        problems
    }

    /// Whether a grant on a single machine has no effect. `None` if this node cannot read the module.
    fn is_idle(&self, catalog: &Catalog, grant: &RoleGrant) -> Option<bool> {
        let Some(machine) = catalog.machines.get(grant.machine.as_str()) else {
            return Some(grant.function().is_some() && !environment::is_wildcard(&grant.machine));
        };
        let Some(function) = grant.function() else {
            return Some(
                Right::try_from(grant.right).ok()?.is_of_keys() && !self.catalog.is_kv(&machine.name),
            );
        };
        let module = machine.module().ok()?;
        let cell = self.module_cache.interfaces.write().entry(module).or_default().clone();
        if cell.get().is_none() {
            let interface = validate::interface(&self.module_cache.bytes(module).ok()?).ok()?;
            // A request may be reading the same interface.
            drop(cell.set(interface.map(Arc::new)));
        }
        let interface = cell.get()?.as_ref();
        Some(
            interface
                .is_none_or(|interface| function != ALL_FUNCTIONS && interface.function(function).is_err()),
        )
    }
}
