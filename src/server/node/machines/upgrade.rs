//! Upgrades machines to other modules, with the safeguards that the cluster supports.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{Machines, ended};
use crate::error::{Error, Fault};
use crate::id::{Digest, GroupId, Index};
use crate::machine::batch::{Act, Operation, Upgrade};
use crate::machine::outcome::{HostCode, Outcome};
use crate::machine::versions::{
    CheckedUpgrade, GUARD_CRASHES_DEFAULT, KEEP_MS_DEFAULT, KEEP_MS_MAX, VersionAct,
};
use crate::messages::MachineInfo;
use crate::node::modules::Quorum;
use crate::node::replica::machine::Machine;
use crate::node::replica::registry::Registry;
use crate::node::requester::Requester;

/// How long a change waits for this node's catalog to name the module. A guard may have replaced it already.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);

/// The safeguards that an upgrade asks for. The default keeps the former state for a day, without a guard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct UpgradeOptions {
    /// How long the former state is kept; 0 keeps nothing.
    pub keep_ms: Option<u64>,
    /// How long crashes are counted; 0 for no guard.
    pub guard_ms: u64,
    /// The number of crashes at which the guard rolls back; 0 for the default.
    pub guard_crashes: u32,
    /// Whether to upgrade even if that loses or hides data.
    pub accepts_data_loss: bool,
    /// The only module that the upgrade may replace.
    pub expected_module: Option<Digest>,
    /// Whether the new module runs at once, and builds its indexes itself.
    pub is_immediate: bool,
    /// Whether a refusal must show no key or value.
    pub hides_rows: bool,
    /// Whether a return to an earlier module revokes the later grants. A deployment states its grants itself.
    pub revokes_later_grants: bool,
}

impl UpgradeOptions {
    fn check(&self) -> Result<(), Error> {
        for (field, time_ms) in [("keep_ms", self.keep_ms.unwrap_or_default()), ("guard_ms", self.guard_ms)] {
            if time_ms > KEEP_MS_MAX {
                return Err(Error::Invalid(format!(
                    "`{field}` is {time_ms}, the limit is {KEEP_MS_MAX} (30 days): name a shorter time"
                )));
            }
        }
        if self.guard_crashes > 0 && self.guard_ms == 0 {
            return Err(Error::Invalid("`guard_crashes` needs a guard: set `guard_ms` too".into()));
        }
        Ok(())
    }
}

/// An upgrade that was applied.
pub(crate) struct AppliedUpgrade {
    pub machine: MachineInfo,
    /// The answer of the new component.
    pub answer: Bytes,
    pub index: Index,
}

impl Machines {
    /// Checks the options of an upgrade, and waits until the replicas have compiled the module.
    pub async fn prepare_upgrade(
        &self,
        name: &str,
        module: Digest,
        argument: Bytes,
        options: UpgradeOptions,
    ) -> Result<(Arc<Machine>, Upgrade), Error> {
        options.check()?;
        let info = self.modules.find_module(module).await?;
        let found = self.router.find_ready(name).await?;
        if info.world != found.world {
            return Err(Error::Invalid(format!(
                "the machine {name:?} has the world `{}`, and the module {module} has `{}`: a machine keeps \
                 its world; create a new one",
                found.world.name(),
                info.world.name()
            )));
        }
        // The machine keeps serving meanwhile. A replica that compiled at the upgrade's index would not.
        self.modules.wait_replicas_compiled(module, &found.record, Quorum::Reachable).await?;
        Ok((found, self.operation(module, argument, options)))
    }

    /// Proposes an upgrade. Returns `None` if the machine no longer runs `present`, or if the tripwire or
    /// the build of indexes is outdated.
    pub async fn propose_upgrade(
        self: &Arc<Self>,
        requester: &Requester,
        found: &Machine,
        upgrade: Upgrade,
        present: Option<Digest>,
        (tripwire, build): (u64, u64),
    ) -> Result<Option<AppliedUpgrade>, Error> {
        let module = upgrade.module().ok_or_else(|| Fault::new("an upgrade has no module"))?;
        let is_checked = present.is_some();
        let operation: Operation = match present.map(|present| present.0.to_vec()) {
            Some(present) => {
                VersionAct::Upgrade(Box::new(CheckedUpgrade { upgrade, present, tripwire, build })).into()
            }
            None => Act::Upgrade(upgrade).into(),
        };
        let (machines, requester) = (self.clone(), requester.clone());
        let (group, name) = (found.record.group(), found.record.name.clone());
        // In a task of its own, so that it finishes even if the caller is dropped.
        let upgraded = tokio::spawn(async move {
            let proposed = machines.router.propose_explained(&requester, group, operation).await?;
            let answer = match proposed.applied.outcome {
                Outcome::Ok(answer) => answer,
                Outcome::Host(HostCode::Invalid) if is_checked => return Ok(None),
                failed => return Err(not_upgraded(&name, failed, proposed.reason)),
            };
            machines.publish_module(&requester, group, module).await;
            let machine = MachineInfo { module, ..machines.find_machine(&name).await? };
            Ok(Some(AppliedUpgrade { machine, answer, index: proposed.applied.index }))
        });
        upgraded.await.map_err(|e| Fault::new(format!("upgrading a machine panicked: {e}")))?
    }

    fn operation(&self, module: Digest, argument: Bytes, options: UpgradeOptions) -> Upgrade {
        let UpgradeOptions { keep_ms, guard_ms, guard_crashes, .. } = options;
        let keep_ms = keep_ms.unwrap_or(KEEP_MS_DEFAULT);
        let has_default = guard_ms > 0 && guard_crashes == 0;
        let guard_crashes = if has_default { GUARD_CRASHES_DEFAULT } else { guard_crashes };
        Upgrade { module: module.0.to_vec(), argument, keep_ms, guard_ms, guard_crashes }
    }

    /// Records in the catalog the module to which a machine has switched, and waits until this node knows.
    pub async fn publish_module(&self, requester: &Requester, group: GroupId, module: Digest) {
        if let Err(why) = self.note_upgraded(requester, group, module).await {
            // The leader of the machine's group records it too.
            return tracing::debug!(%group, %why, "cannot record a machine's module in the catalog");
        }
        let is_known = |registry: &Registry| {
            registry.by_group(group).is_none_or(|machine| machine.module == module).then_some(())
        };
        if tokio::time::timeout(PUBLISH_TIMEOUT, self.registry.wait(is_known)).await.is_err() {
            tracing::debug!(%group, %module, "the catalog names another module than the one just recorded");
        }
    }
}

/// Error of an upgrade that was not applied.
fn not_upgraded(name: &str, outcome: Outcome, reason: Option<String>) -> Error {
    match outcome {
        Outcome::Refused(refusal) => Error::Invalid(format!(
            "the new component refused with code {}: {}; the machine {name:?} keeps its present one",
            refusal.code, refusal.message
        )),
        Outcome::Host(HostCode::NotCreated) => Error::NotFound(format!("machine {name:?} was not created")),
        Outcome::Host(code) => Error::Guest(format!(
            "the machine {name:?} keeps its present component, because the upgrade {}",
            ended(code, reason)
        )),
        Outcome::Ok(_) => Error::Fault(Fault::new("a successful upgrade was handled as a failed one")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_over_their_limits_or_without_a_guard_are_refused() {
        let longest = UpgradeOptions {
            keep_ms: Some(KEEP_MS_MAX),
            guard_ms: KEEP_MS_MAX,
            guard_crashes: 1,
            ..UpgradeOptions::default()
        };
        longest.check().unwrap();
        for (options, field) in [
            (UpgradeOptions { keep_ms: Some(KEEP_MS_MAX + 1), ..longest }, "`keep_ms` is"),
            (UpgradeOptions { guard_ms: u64::MAX, ..longest }, "`guard_ms` is"),
            (UpgradeOptions { guard_ms: 0, ..longest }, "`guard_crashes` needs"),
        ] {
            assert!(matches!(options.check(), Err(Error::Invalid(text)) if text.contains(field)), "{field}");
        }
    }
}
