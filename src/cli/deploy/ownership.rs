//! Finds an application's record, keeps it up to date, and refuses steps that would change other
//! applications.
//!
//! An application that release 0.4.0 has deployed has no record. So the machines that a role, an issuer or a
//! destination reaches also show whether others depend on it.
//!
//! Promises: the record lists a part before a step makes it, and until a step has withdrawn it.

use std::collections::HashMap;

use super::access::AccessState;
use super::artifact::Artifact;
use super::plan::{DeployAction, DeployPlan, DeployStep};
use crate::access::{ApplicationChange, ApplicationPart, ApplicationRecord, PartKind};
use crate::cli::application::Application;
use crate::cli::machine::BUILTIN_KV;
use crate::client::Client;
use crate::error::Error;
use crate::machine::environment;

/// The most names in a message.
const SHOWN_MAX: usize = 3;

/// A machine of the cluster that the file does not list.
struct OtherMachine {
    name: String,
    /// The file's machines that come from the same project or component.
    siblings: Vec<String>,
    is_kv: bool,
}

/// An application's place in its cluster, as it was before the deployment.
pub struct Ownership<'a> {
    application: &'a Application,
    /// The name of its record.
    pub name: String,
    record: Option<ApplicationRecord>,
    /// Whether the file has only one project of the application `name`.
    is_partial: bool,
    /// Whether none of its machines exists.
    is_new: bool,
    other_machines: Vec<OtherMachine>,
}

impl<'a> Ownership<'a> {
    pub async fn read(
        client: &Client,
        application: &'a Application,
        artifacts: &[Artifact],
        records: &[ApplicationRecord],
    ) -> anyhow::Result<Ownership<'a>> {
        let (own, others): (Vec<_>, Vec<_>) =
            client.machines().await?.into_iter().partition(|it| application.has_machine(&it.name));
        let labels: HashMap<_, _> =
            client.modules().await?.into_iter().map(|it| (it.digest, it.label)).collect();
        let mut other_machines = Vec::new();
        for machine in others {
            let (module, label) =
                (machine.module.to_string(), labels.get(&machine.module).map_or("", String::as_str));
            let built = application.machines.iter().zip(artifacts);
            let siblings =
                built.filter(|(_, it)| it.is_version_of(&module, label)).map(|(it, _)| it.name.clone());
            other_machines.push(OtherMachine {
                name: machine.name,
                siblings: siblings.collect(),
                is_kv: label == BUILTIN_KV,
            });
        }
        let mut ownership =
            Ownership { is_new: own.is_empty(), other_machines, ..Ownership::unrecorded(application) };
        ownership.identify(records);
        Ok(ownership)
    }

    /// A new application, which knows of no other machines.
    pub fn unrecorded(application: &'a Application) -> Ownership<'a> {
        let (name, other_machines) = (String::new(), Vec::new());
        Ownership { application, name, record: None, is_partial: false, is_new: true, other_machines }
    }

    /// Finds the record by the file's key `application`, or else by its machines.
    fn identify(&mut self, records: &[ApplicationRecord]) {
        let application = self.application;
        let selected = application.environment.as_ref().map(|it| it.name.as_str());
        let local = application.name.as_deref().unwrap_or(environment::local(&application.machines[0].name));
        self.name = environment::join(local, selected).into_owned();
        if application.name.is_some() {
            self.record = records.iter().find(|it| it.name == self.name).cloned();
            return;
        }
        let candidates = records.iter().filter(|it| environment::of(&it.name) == selected);
        let nearest =
            candidates.filter_map(|it| Some((self.distance(it)?, it))).min_by_key(|(distance, _)| *distance);
        if let Some((_, record)) = nearest {
            self.is_partial = application.is_project_only && record.project != application.project;
            (self.name, self.record) = (record.name.clone(), (!self.is_partial).then(|| record.clone()));
            return;
        }
        let mut number = 1;
        while records.iter().any(|it| it.name == self.name) {
            number += 1;
            self.name = environment::join(&format!("{local}-{number}"), selected).into_owned();
        }
    }

    /// The number of machines that the file has added to a record, or dropped from it. `None` if the record
    /// may be that of another application: a renaming looks like two applications that share a machine.
    fn distance(&self, record: &ApplicationRecord) -> Option<usize> {
        let Application { machines, project, is_project_only, .. } = self.application;
        let added = machines.iter().filter(|it| !record.has(PartKind::Machine, &it.name)).count();
        if added == machines.len() {
            return None;
        }
        let dropped = self.other_machines.iter().filter(|it| record.has(PartKind::Machine, &it.name)).count();
        let is_same_file = *is_project_only || record.project == *project;
        (dropped == 0 || (added == 0 && is_same_file)).then_some(added + dropped)
    }

    /// Whether an earlier deployment of the application has listed a part.
    pub fn had(&self, kind: PartKind, name: &str) -> bool {
        self.record.as_ref().is_some_and(|record| record.has(kind, name))
    }

    /// The parts that have left the file.
    pub fn dropped(&self) -> Vec<ApplicationPart> {
        let listed = self.application.parts();
        self.record
            .iter()
            .flat_map(|record| &record.parts)
            .filter(|part| !listed.contains(part))
            .cloned()
            .collect()
    }

    /// The other applications that list a part.
    pub fn sharers<'r>(&self, records: &'r [ApplicationRecord], part: &ApplicationPart) -> Vec<&'r str> {
        let excludes_own = !self.is_partial || part.kind() == PartKind::Machine;
        let listing = records.iter().filter(|record| record.parts.contains(part)).map(|it| it.name.as_str());
        listing.filter(|name| !excludes_own || *name != self.name).collect()
    }

    /// Whether a deployment without a record may have made a grant with this wildcard, and only for itself.
    pub fn may_have_made(&self, pattern: &str) -> bool {
        let is_shared =
            self.other_machines.iter().any(|it| !it.is_kv && environment::matches(pattern, &it.name));
        self.record.is_none() && !self.is_new && !is_shared
    }

    /// Points out the machines that have left the file, and those that a new one may be meant to replace.
    pub fn note_machines(&self, accepts_empty: bool, plan: &mut DeployPlan) {
        for OtherMachine { name, .. } in
            self.other_machines.iter().filter(|it| self.had(PartKind::Machine, &it.name))
        {
            plan.warnings.push(format!(
                "the machine {name} has left the file. It keeps running with its data, until `statehouse \
                 machine delete {name}`"
            ));
        }
        if accepts_empty {
            return;
        }
        for step in &plan.steps {
            let DeployAction::Create(target, _) = &step.action else { continue };
            let new = &target.spec.name;
            let nearby =
                self.other_machines.iter().filter(|it| environment::of(&it.name) == environment::of(new));
            let former =
                Vec::from_iter(nearby.filter(|it| it.siblings.contains(new)).map(|it| it.name.as_str()));
            if !former.is_empty() {
                plan.refusals.push(format!(
                    "{new} would start empty, and the same project runs as {}. If you have renamed it, the \
                     data stays there: return to that name, copy it with `statehouse restore --as`, or give \
                     --accept-data-loss",
                    shown("machine", &former)
                ));
            }
        }
    }

    /// Refuses the steps that would change something for others, unless the user accepts that.
    pub fn check(
        &self,
        records: &[ApplicationRecord],
        access: Option<&AccessState>,
        is_accepted: bool,
        plan: &mut DeployPlan,
    ) {
        let mut findings = Vec::new();
        for step in &plan.steps {
            let Some(part) = &step.part else { continue };
            let (sharers, title) = (self.sharers(records, part), step.title());
            let machines = access.map(|access| self.dependents(step, part, access)).unwrap_or_default();
            if !sharers.is_empty() {
                findings.push(format!("`{title}` also affects {}", shown("application", &sharers)));
            } else if !machines.is_empty() {
                findings.push(format!(
                    "`{title}` also affects {}, which the file does not list",
                    shown("machine", &machines)
                ));
            }
        }
        for part in self.application.parts() {
            let sharers = self.sharers(records, &part);
            if !sharers.is_empty() {
                let is_claim = part.kind() == PartKind::Machine && !self.had(PartKind::Machine, &part.name);
                let text = format!("the {part} is a part of {}", shown("application", &sharers));
                match is_claim {
                    true if is_accepted => findings.push(text),
                    true => {
                        findings.push(format!("{text}, so its new module was not checked"));
                        plan.foreign.push(part);
                    }
                    false => plan.warnings.push(text),
                }
            }
        }
        if is_accepted {
            plan.warnings.extend(findings);
        } else if !findings.is_empty() {
            let renamed = match records.iter().any(|record| record.name != self.name) {
                true => {
                    ". If this file is that application with a renamed machine, begin it with \
                    `application = \"NAME\"`. If that application is gone, run `statehouse application \
                    forget NAME`"
                }
                false => "",
            };
            plan.refusals.push(format!(
                "{}. To keep them apart, use other names, or `[env.NAME]` and --env. To deploy this for \
                 both, give --change-shared{renamed}",
                findings.join("; ")
            ));
        }
    }

    /// The machines outside the application for which a step changes something.
    fn dependents(&self, step: &DeployStep, part: &ApplicationPart, access: &AccessState) -> Vec<&str> {
        let (mut patterns, is_own) =
            (access.patterns_of(part), |name: &str| self.application.has_machine(name));
        match &step.action {
            DeployAction::Revoke(_, grants) => {
                patterns = grants.iter().map(|it| it.machine.as_str()).collect()
            }
            DeployAction::Grant(_, grants) if patterns.iter().any(|it| is_own(it)) => {
                patterns = grants.iter().map(|it| it.machine.as_str()).collect();
            }
            _ => {}
        }
        let opened = self.patterns_opened_by(&step.action);
        let is_recorded = self.had(part.kind(), &part.name);
        // A wildcard also matches machines by chance. Those count only where the harm is likely, or great.
        let is_doubtful = !is_recorded && (self.is_new || part.kind() == PartKind::Destination);
        let depends = |machine: &&OtherMachine| {
            if !machine.siblings.is_empty() && opened.iter().any(|it| environment::matches(it, &machine.name))
            {
                return true;
            }
            let mut matching = patterns.iter().filter(|pattern| environment::matches(pattern, &machine.name));
            matching.any(|pattern| match environment::is_wildcard(pattern) {
                true => !machine.siblings.is_empty() || (is_doubtful && !machine.is_kv),
                false => {
                    !is_recorded || (part.kind() == PartKind::Destination && !machine.siblings.is_empty())
                }
            })
        };
        let names = self.other_machines.iter().filter(depends).map(|machine| machine.name.as_str());
        names.filter(|name| !self.had(PartKind::Machine, name)).collect()
    }

    /// The patterns of the machines that a step opens to callers, or connects to a receiver.
    fn patterns_opened_by(&self, action: &DeployAction) -> Vec<String> {
        match action {
            DeployAction::SetDestination(request, _) => request.machines.clone(),
            DeployAction::Grant(_, grants) => grants.iter().map(|grant| grant.machine.clone()).collect(),
            DeployAction::SetIssuer(issuer, _) => {
                let roles = self.application.access.roles.iter().filter(|it| issuer.gives(&it.name));
                roles.flat_map(|role| &role.grants).map(|grant| grant.machine.clone()).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The record during the deployment, when it has both its former parts and those of the file.
    pub fn widest_record(&self) -> ApplicationRecord {
        let (name, project) = (self.name.clone(), self.application.project.clone());
        ApplicationRecord { name, project, parts: [self.application.parts(), self.dropped()].concat() }
    }

    /// Adds the file's parts to the record, or only its machines. A project alone needs no record.
    pub async fn record_listed(&self, client: &Client, has_access: bool) -> Result<(), Error> {
        let mut add = self.application.parts();
        add.retain(|part| {
            !self.had(part.kind(), &part.name) && (has_access || part.kind() == PartKind::Machine)
        });
        let has_moved =
            has_access && self.record.as_ref().is_some_and(|it| it.project != self.application.project);
        if self.application.is_project_only || (add.is_empty() && !has_moved) {
            return Ok(());
        }
        client.change_application(ApplicationChange { add, ..self.no_change() }).await
    }

    /// Removes the dropped parts from the record, or only its machines.
    pub async fn forget_dropped(&self, client: &Client, has_withdrawn_access: bool) -> Result<(), Error> {
        let mut remove = self.dropped();
        remove.retain(|part| has_withdrawn_access || part.kind() == PartKind::Machine);
        if remove.is_empty() {
            return Ok(());
        }
        client.change_application(ApplicationChange { remove, ..self.no_change() }).await
    }

    fn no_change(&self) -> ApplicationChange {
        let (name, project) = (self.name.clone(), self.application.project.clone());
        ApplicationChange { name, project, ..ApplicationChange::default() }
    }
}

/// Such as "the machines a, b, c and 2 more".
pub fn shown(kind: &str, names: &[&str]) -> String {
    let (first, rest) = names.split_at(names.len().min(SHOWN_MAX));
    let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
    format!("the {kind}{} {}{more}", if names.len() > 1 { "s" } else { "" }, first.join(", "))
}
