//! The steps of a deployment: carries them out, and prints them without their secrets.

use std::fmt::{Debug, Display};

use anyhow::{anyhow, ensure};
use bytes::Bytes;
use serde_json::{Value, json};
use statehouse_internal_client::access::v1::DestinationOptions;
use statehouse_internal_client::access::{
    AnonymousAccess, ApplicationPart, BindingAction, EnvironmentRole, Issuer, PartKind, RoleGrant,
};

use super::machines::{MachineTarget, PlannedUpgrade, share_instances};
use super::site::SiteUpload;
use crate::cli::generate::GeneratedClient;
use crate::cli::output;
use crate::client::Client;
use crate::machine::settings::Settings;
use crate::proto::v1::SetDestinationRequest;
use crate::proto::v1::change_users_request::Change;
use crate::trial::shadow::rehearsal::report::RehearsalReport;

/// The differences between an application and a cluster.
#[derive(Default)]
pub struct DeployPlan<'a> {
    pub steps: Vec<DeployStep<'a>>,
    /// Differences that stay, and limits of the steps.
    pub warnings: Vec<String>,
    /// The reasons not to begin, each with its remedy.
    pub refusals: Vec<String>,
    /// The checks that could not be made, each with its cause. They are reasons not to begin too.
    pub failures: Vec<(String, anyhow::Error)>,
    /// The machines that the file has taken from another application without consent. They are not checked.
    pub foreign: Vec<ApplicationPart>,
    pub rehearsals: Vec<RehearsalReport>,
}

/// One change.
pub struct DeployStep<'a> {
    verb: &'static str,
    kind: &'static str,
    name: String,
    /// Identifies the state that the step replaces. It is never printed.
    replaced: String,
    /// The part of an application that it changes.
    pub part: Option<ApplicationPart>,
    pub details: Vec<String>,
    pub action: DeployAction<'a>,
    pub is_done: bool,
}

pub enum DeployAction<'a> {
    SetDestination(SetDestinationRequest, Box<DestinationOptions>),
    RemoveDestination(String),
    /// With the machine's configuration.
    Create(MachineTarget<'a>, Bytes),
    Upgrade(PlannedUpgrade<'a>),
    Configure(&'a str, Box<Settings>),
    Replicate(&'a str, u32),
    /// With the index of the machine's last change before this deployment.
    ShareInstances(&'a str, bool, u64),
    /// Also adds the role if it is missing.
    Grant(String, Vec<RoleGrant>),
    Revoke(String, Vec<RoleGrant>),
    DeleteRole(String),
    SetAnonymous(AnonymousAccess),
    SetAnonymousIn(EnvironmentRole),
    /// With the confirmation that its users stay the same.
    SetIssuer(Box<Issuer>, bool),
    RemoveIssuer(String),
    Bind(Box<BindingAction>),
    Publish(Box<SiteUpload<'a>>),
    WriteClient(&'a GeneratedClient),
}

impl DeployAction<'_> {
    /// Whether it replaces a value in the cluster even if that has changed since the last reading.
    pub fn can_overwrite(&self) -> bool {
        match self {
            Self::SetDestination(..)
            | Self::Configure(..)
            | Self::Replicate(..)
            | Self::ShareInstances(..)
            | Self::RemoveDestination(_)
            | Self::DeleteRole(_)
            | Self::SetAnonymous(_)
            | Self::SetAnonymousIn(_)
            | Self::SetIssuer(..)
            | Self::RemoveIssuer(_) => true,
            // These are conditional, except a change of grants, which leaves all other grants alone.
            Self::Create(..)
            | Self::Upgrade(_)
            | Self::Grant(..)
            | Self::Revoke(..)
            | Self::Bind(_)
            | Self::Publish(_)
            | Self::WriteClient(_) => false,
        }
    }

    fn part_kind(&self) -> Option<PartKind> {
        match self {
            Self::SetDestination(..) | Self::RemoveDestination(_) => Some(PartKind::Destination),
            Self::Create(..)
            | Self::Upgrade(_)
            | Self::Configure(..)
            | Self::Replicate(..)
            | Self::ShareInstances(..) => Some(PartKind::Machine),
            Self::Grant(..)
            | Self::Revoke(..)
            | Self::DeleteRole(_)
            | Self::SetAnonymous(_)
            | Self::SetAnonymousIn(_) => Some(PartKind::Role),
            Self::SetIssuer(..) | Self::RemoveIssuer(_) => Some(PartKind::Issuer),
            Self::Bind(action) => match &**action {
                BindingAction::Set(binding) | BindingAction::Remove(binding) => Some(binding.part().kind()),
                BindingAction::Reserve(_) | BindingAction::Release(_) => Some(PartKind::Machine),
                BindingAction::Assign(_) => Some(PartKind::Site),
            },
            Self::Publish(_) => Some(PartKind::Site),
            Self::WriteClient(_) => None,
        }
    }

    /// Makes the change, and returns notes for the user.
    pub async fn apply(&self, client: &Client) -> anyhow::Result<Vec<String>> {
        let late_nodes = match self {
            Self::Create(target, init) => {
                return target.create(client, init.clone()).await.map(|()| Vec::new());
            }
            Self::Upgrade(upgrade) => return upgrade.apply(client).await,
            Self::WriteClient(generated) => return generated.write().map(|()| Vec::new()),
            Self::Configure(name, change) => {
                client.configure_machine(name, **change).await.map(|_| Vec::new())?
            }
            Self::Replicate(name, replicas) => {
                client.set_replicas(name, *replicas).await.map(|_| Vec::new())?
            }
            Self::ShareInstances(name, is_on, last_index) => {
                share_instances(client, name, *is_on, *last_index).await.map(|()| Vec::new())?
            }
            Self::SetDestination(request, options) => {
                client.set_destination(request.clone(), DestinationOptions::clone(options)).await?.late_nodes
            }
            Self::Grant(role, grants) => {
                client.ensure_role(role).await?;
                client.change_grants(role, Vec::new(), grants.clone()).await?
            }
            Self::Revoke(role, grants) => client.change_grants(role, grants.clone(), Vec::new()).await?,
            Self::SetAnonymous(anonymous) => client.set_anonymous(anonymous.clone()).await?,
            Self::SetAnonymousIn(anonymous) => client.set_anonymous_in(anonymous.clone()).await?,
            Self::DeleteRole(name) => client.change_users(Change::RemoveRole(name.clone())).await?,
            Self::RemoveDestination(name) => client.remove_destination(name).await?.late_nodes,
            Self::SetIssuer(issuer, same_users) => {
                client.set_issuer(Issuer::clone(issuer), *same_users).await?
            }
            Self::Bind(action) => client.bind(BindingAction::clone(action)).await?,
            Self::Publish(upload) => upload.apply(client).await?,
            Self::RemoveIssuer(name) => client.remove_issuer(name).await?,
        };
        let warning =
            |node| format!("warning: cannot reach {node}; the change applies there once it catches up");
        Ok(late_nodes.into_iter().map(warning).collect())
    }
}

impl DeployStep<'_> {
    pub fn replacing(&mut self, state: impl Debug) -> &mut Self {
        self.replaced = format!("{state:?}");
        self
    }

    pub fn is_revocation(&self) -> bool {
        matches!(self.verb, "revoke" | "remove" | "reserve")
    }

    pub fn subject(&self) -> String {
        let link = if matches!(self.kind, "settings" | "replicas" | "sharing" | "grants" | "functions") {
            " of"
        } else {
            ""
        };
        format!("{}{link} {}", self.kind, output::printable(self.name.as_bytes()))
    }

    pub fn title(&self) -> String {
        format!("{} {}", self.verb, self.subject())
    }
}

impl<'a> DeployPlan<'a> {
    pub fn add(
        &mut self,
        verb: &'static str,
        kind: &'static str,
        name: &str,
        action: DeployAction<'a>,
    ) -> &mut DeployStep<'a> {
        let part = action.part_kind().map(|kind| kind.named(name));
        let (name, replaced, details) = (name.to_owned(), String::new(), Vec::new());
        self.steps.push(DeployStep { verb, kind, name, replaced, part, details, action, is_done: false });
        self.steps.last_mut().expect("a step was just added")
    }

    /// Whether it has a step for the same subject in the same state.
    pub fn has(&self, step: &DeployStep) -> bool {
        self.steps
            .iter()
            .any(|own| (own.kind, &own.name, &own.replaced) == (step.kind, &step.name, &step.replaced))
    }

    pub fn progress(&self) -> String {
        format!(
            "after {} of {} steps",
            self.steps.iter().filter(|step| step.is_done).count(),
            self.steps.len()
        )
    }

    pub fn print(&self) -> anyhow::Result<()> {
        for step in &self.steps {
            print(step.title())?;
            step.details
                .iter()
                .try_for_each(|line| print(format_args!("  {}", output::printable_lines(line))))?;
        }
        self.warnings
            .iter()
            .for_each(|line| output::notice(format_args!("warning: {}", output::printable_lines(line))));
        Ok(())
    }

    /// The refusals and the failures.
    fn reasons(&self) -> Vec<String> {
        let failures = self.failures.iter().map(|(title, why)| format!("{title}: {why:#}"));
        self.refusals.iter().cloned().chain(failures.map(|text| output::printable_lines(&text))).collect()
    }

    /// Fails with all reasons not to begin, if there are any. The last failure stays the error's cause, from
    /// which scripts get their `reason`.
    pub fn check(&mut self) -> anyhow::Result<()> {
        let list = |lines: &[String]| format!("nothing was changed:\n  {}", lines.join("\n  "));
        let last = self.failures.pop();
        let mut lines = self.reasons();
        let Some((title, why)) = last else {
            ensure!(lines.is_empty(), list(&lines));
            return Ok(());
        };
        // The report in JSON is made later.
        self.failures.push((title.clone(), anyhow!("{why:#}")));
        lines.push(title);
        Err(why.context(list(&lines)))
    }

    pub fn to_json(&self, is_dry_run: bool, has_succeeded: bool) -> Value {
        let steps = self.steps.iter().map(|DeployStep { verb, kind, name, details, is_done, .. }| {
            json!({ "action": verb, "kind": kind, "name": name, "details": details, "done": is_done })
        });
        json!({
            "dry_run": is_dry_run,
            "succeeded": has_succeeded,
            "steps": Value::from_iter(steps),
            "warnings": self.warnings,
            "refusals": self.reasons(),
            "rehearsals": self.rehearsals,
        })
    }
}

/// Prints a line. A closed pipe must not end a deployment, which would then pass for a success.
pub fn print(line: impl Display) -> anyhow::Result<()> {
    match output::line(line) {
        Err(why) if why.kind() != std::io::ErrorKind::BrokenPipe => Err(why.into()),
        _ => Ok(()),
    }
}
