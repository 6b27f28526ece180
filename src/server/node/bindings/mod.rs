//! Changes hooks, schedules and sites, and sends the commands of the first two.
//!
//! # Layout
//! - `hosts`: chooses the site and the routes of a host
//! - `schedules`: runs the occurrences that are due

mod hosts;
mod schedules;

use std::sync::Arc;

use super::base::Base;
use super::commands::{Command, Commands, Once};
use super::health::Health;
use super::local_catalog::LocalCatalog;
use super::modules::Modules;
use super::replica::context::NodeContext;
use super::replica::registry::Registry;
use super::report::Reports;
use super::requester::Requester;
use super::router::Router;
use crate::access::{Binding, BindingAction};
use crate::bindings::{HookEvent, check_action, command_of};
use crate::error::Error;
use crate::id::ClusterVersion;
use crate::interface::Function;
use crate::machine::outcome::{HostCode, Outcome, Refusal};
use crate::machine::triggers::Trigger;

/// Changes bindings, and calls their machines.
pub(in crate::node) struct Bindings {
    context: Arc<NodeContext>,
    catalog: Arc<LocalCatalog>,
    registry: Arc<Registry>,
    router: Arc<Router>,
    modules: Arc<Modules>,
    commands: Arc<Commands>,
    health: Arc<Health>,
    reports: Arc<Reports>,
}

impl Bindings {
    pub fn new(
        base: &Base,
        router: &Arc<Router>,
        modules: &Arc<Modules>,
        commands: &Arc<Commands>,
        health: &Arc<Health>,
        reports: &Arc<Reports>,
    ) -> Bindings {
        Bindings {
            context: base.context.clone(),
            catalog: base.catalog.clone(),
            registry: base.registry.clone(),
            router: router.clone(),
            modules: modules.clone(),
            commands: commands.clone(),
            health: health.clone(),
            reports: reports.clone(),
        }
    }

    /// Makes a change, and returns the nodes that have not applied it yet.
    pub async fn change(&self, requester: &Requester, action: BindingAction) -> Result<Vec<String>, Error> {
        check_action(&action).map_err(Error::Invalid)?;
        let needed = match &action {
            BindingAction::Set(binding) => binding.needed_version(),
            BindingAction::Assign(_) => {
                Some((ClusterVersion::SAFE_DEFAULTS, "records of environments' hosts"))
            }
            _ => None,
        };
        if let Some((version, feature)) = needed {
            self.catalog.check_version(version, feature).await?;
        }

        let (_, index) = self.router.command_catalog(requester, action.command()).await?;
        self.reports.wait_catalog_applied(index).await
    }

    /// Applies an event, unless it has succeeded before.
    pub async fn deliver(&self, binding: &Binding, event: &HookEvent<'_>) -> Result<Option<Refusal>, Error> {
        self.call(binding, Trigger::event(&binding.user(), &event.id), |function| event.call(function)).await
    }

    /// Calls the command of a binding, and returns its refusal if there is one.
    ///
    /// # Errors
    /// `Guest` if the command has crashed, or does not fit the binding.
    async fn call(
        &self,
        binding: &Binding,
        trigger: Trigger,
        encode: impl FnOnce(&Function) -> Result<Vec<u8>, String>,
    ) -> Result<Option<Refusal>, Error> {
        let result = async { self.send(binding, trigger, self.input(binding, encode).await?).await }.await;
        let failure = match &result {
            Ok(refusal) => refusal.as_ref().map(|_| format!("`{}` was refused", binding.command)),
            // Other checks report an outage.
            Err(
                Error::Unavailable(_)
                | Error::Unknown(_)
                | Error::NotLeader { .. }
                | Error::DeadlineExceeded(_),
            ) => return result,
            Err(why) => Some(why.to_string()),
        };
        self.health.note_binding(binding, failure);
        result
    }

    async fn input(
        &self,
        binding: &Binding,
        encode: impl FnOnce(&Function) -> Result<Vec<u8>, String>,
    ) -> Result<Vec<u8>, Error> {
        let mut interface = self.modules.interface(&binding.machine).await?;
        if command_of(binding, interface.as_deref()).is_err() {
            // This node may know of the binding before it knows of the upgrade that added the command.
            interface = self.modules.confirmed_interface(&binding.machine).await?;
        }
        encode(command_of(binding, interface.as_deref()).map_err(Error::Guest)?).map_err(Error::Invalid)
    }

    async fn send(
        &self,
        binding: &Binding,
        trigger: Trigger,
        input: Vec<u8>,
    ) -> Result<Option<Refusal>, Error> {
        let user = Requester::user(binding.user().into());
        let command = Command::new(input.into(), Once::Trigger(trigger));
        let (applied, _) = self.commands.send(&user, &binding.machine, command).await?;
        match applied.outcome {
            Outcome::Ok(_) => Ok(None),
            Outcome::Refused(refusal) => Ok(Some(refusal)),
            Outcome::Host(HostCode::Trapped | HostCode::Exhausted) => {
                Err(Error::Guest(format!("`{}` crashed at index {}", binding.command, applied.index)))
            }
            Outcome::Host(code) => {
                Err(Error::Unavailable(format!("the host rejected the command: {code:?}")))
            }
        }
    }
}
