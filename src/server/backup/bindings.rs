//! Restores hooks, schedules, sites, reserved functions and the journals of grants.

use std::collections::HashSet;

use super::plan::RestorePlan;
use super::{BackupEndpoint, ImportStep};
use crate::access::v1::ReservedFunctions;
use crate::access::{ApplicationPart, Binding, BindingAction};
use crate::catalog::{GrantJournal, JournalChange};
use crate::error::Error;
use crate::messages::backup::{Manifest, SavedRules};

/// The most changes in one step, which must end within a client's time limit.
const STEP_ACTIONS_MAX: usize = 100;

impl RestorePlan<'_> {
    /// Reserves the functions of the machines under their new names. Must precede the machines, which a
    /// wildcard may open to end users at once.
    pub(super) async fn restore_reserved(&self, cluster: &impl BackupEndpoint) -> Result<(), Error> {
        let renamed = |action| match (action, &self.options.machine) {
            (BindingAction::Reserve(reserved), None) => Some(reserved),
            (BindingAction::Reserve(reserved), Some((old, new))) if reserved.machine == *old => {
                Some(ReservedFunctions { machine: new.clone(), ..reserved })
            }
            _ => None,
        };
        let actions = Vec::from_iter(
            actions_of(&self.backup).into_iter().filter_map(renamed).map(BindingAction::Reserve),
        );
        for step in actions.chunks(STEP_ACTIONS_MAX) {
            import(cluster, step).await?;
        }
        Ok(())
    }

    /// Restores the machines' journals of grants under their new names, and returns them. A journal that is
    /// `present` stays, because it describes the cluster's own grants.
    pub(super) async fn restore_grant_journals(
        &self,
        cluster: &impl BackupEndpoint,
        present: &Manifest,
    ) -> Result<Vec<GrantJournal>, Error> {
        let kept: HashSet<String> = grant_journals(present).map(|journal| journal.machine).collect();
        let mut journals = Vec::new();
        for mut journal in grant_journals(&self.backup) {
            match &self.options.machine {
                Some((old, new)) if journal.machine == *old => journal.rename(new),
                Some(_) => continue,
                None => {}
            }
            if !kept.contains(&journal.machine) {
                journals.push(journal);
            }
        }

        for step in journals.chunks(STEP_ACTIONS_MAX) {
            let roles =
                step.iter().map(|journal| JournalChange::Restore(journal.clone()).command()).collect();
            let rules = SavedRules { roles, ..SavedRules::default() };
            cluster.import(ImportStep::Rules(rules)).await?;
        }
        Ok(journals)
    }

    /// Restores the bindings, and returns them. Warns of each whose place in the cluster is taken.
    pub(super) async fn restore_bindings(
        &self,
        cluster: &impl BackupEndpoint,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<ApplicationPart>, Error> {
        let (hosts, others): (Vec<_>, Vec<_>) =
            actions_of(&self.backup).into_iter().partition(|it| matches!(it, BindingAction::Assign(_)));
        for step in hosts.chunks(STEP_ACTIONS_MAX) {
            import(cluster, step).await?;
        }

        let mut parts = Vec::new();
        for action in others {
            let BindingAction::Set(binding) = action else { continue };
            let part = binding.part();
            match import(cluster, &[BindingAction::Set(Binding { revision: 0, ..binding })]).await {
                Ok(()) => parts.push(part),
                Err(Error::AlreadyExists(_)) => {
                    warnings.push(format!("the {part} was not restored: the cluster has its own"))
                }
                Err(why) => return Err(why),
            }
        }
        Ok(parts)
    }
}

fn actions_of(manifest: &Manifest) -> Vec<BindingAction> {
    manifest
        .rules
        .iter()
        .flat_map(|rules| &rules.roles)
        .filter_map(|it| BindingAction::of_command(it))
        .collect()
}

async fn import(cluster: &impl BackupEndpoint, actions: &[BindingAction]) -> Result<(), Error> {
    let roles = actions.iter().cloned().map(BindingAction::command).collect();
    cluster.import(ImportStep::Rules(SavedRules { roles, ..SavedRules::default() })).await.map(drop)
}

fn grant_journals(manifest: &Manifest) -> impl Iterator<Item = GrantJournal> {
    let records = manifest.rules.iter().flat_map(|rules| &rules.roles);
    records.filter_map(|record| match JournalChange::of_command(record)? {
        JournalChange::Restore(journal) => Some(journal),
        JournalChange::Revoke(_) => None,
    })
}
