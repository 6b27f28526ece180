//! Compares an application's destinations, roles and issuers with those of a cluster.
//!
//! The cluster does not record which of them a file has made. So everything that reaches the application's
//! machines is compared. Promises: a right is revoked only on request, and never stays unmentioned.

use std::collections::BTreeSet;

use anyhow::Context;
use clap::ValueEnum;
use statehouse_internal_client::access::{AnonymousAccess, Issuer, RoleGrant, StrangerLimits};

use super::plan::{DeployAction, DeployPlan};
use crate::cli::Usage;
use crate::cli::application::{AccessSpec, Application};
use crate::cli::users::role::described;
use crate::client::Client;
use crate::error::Error;
use crate::proto::v1::{CompareDestinationResponse, Destination, Role, SetDestinationRequest};

/// The treatment of rights that the cluster has and the file does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Unlisted {
    /// Leave them, with a warning
    Keep,
    /// Revoke them
    Revoke,
}

/// The parts of a cluster that only an administrator can read.
pub(super) struct AccessState {
    has_users: bool,
    roles: Vec<Role>,
    issuers: Vec<Issuer>,
    anonymous: AnonymousAccess,
    destinations: Vec<Destination>,
    /// For each destination of the file.
    comparisons: Vec<CompareDestinationResponse>,
}

/// Gives the node of `module dev` the application's destinations and, once its machines run, its roles.
pub async fn configure_locally(
    client: &Client,
    application: &Application,
    has_machines: bool,
) -> anyhow::Result<()> {
    let Some(state) = AccessState::read(client, &application.access).await? else { return Ok(()) };
    let mut plan = DeployPlan::default();
    state.plan_destinations(application, Some(Unlisted::Revoke), &mut plan);
    if has_machines {
        state.plan_roles(application, Some(Unlisted::Revoke), &mut plan);
    }
    for step in &plan.steps {
        step.action.apply(client).await.with_context(|| format!("cannot {}", step.title()))?;
    }
    Ok(())
}

impl AccessState {
    /// `None` if the user may not read it, and the file does not need it.
    pub async fn read(client: &Client, spec: &AccessSpec) -> anyhow::Result<Option<AccessState>> {
        let roles = match client.roles().await {
            Err(Error::Denied(_)) if spec.is_empty() => return Ok(None),
            Err(denied @ Error::Denied(_)) => {
                return Err(denied).context(
                    "the file's roles, issuers and destinations need an administrator; --machines-only \
                     leaves them out",
                );
            }
            roles => roles?,
        };
        let public = match client.public_access().await {
            // A cluster of an earlier release has no issuers.
            Err(Error::Invalid(_) | Error::FailedPrecondition(_)) if spec.roles.is_empty() => {
                Default::default()
            }
            Err(unknown @ Error::Invalid(_)) => {
                return Err(unknown).context("upgrade Statehouse on all nodes to deploy roles");
            }
            public => public?,
        };
        let mut comparisons = Vec::new();
        for (place, request) in &spec.destinations {
            comparisons.push(match client.compare_destination(request.clone()).await {
                Err(Error::Invalid(why)) => return Err(Usage(format!("{place}: {why}")).into()),
                comparison => comparison?,
            });
        }
        let (mut issuers, anonymous) = (public.issuers, public.anonymous.unwrap_or_default());
        // Fetched keys change by themselves.
        issuers.iter_mut().filter(|issuer| !issuer.has_fixed_keys).for_each(|issuer| issuer.keys.clear());
        let (has_users, destinations) = (client.who_am_i().await?.0, client.destinations().await?);
        Ok(Some(AccessState { has_users, roles, issuers, anonymous, destinations, comparisons }))
    }

    pub fn check_users(&self, application: &Application, is_accepted: bool, plan: &mut DeployPlan) {
        let text =
            "the cluster has no users, so callers without a token may do everything, despite the roles";
        match (self.has_users || application.access.roles.is_empty(), is_accepted) {
            (true, _) => {}
            (false, true) => plan.warnings.push(text.into()),
            (false, false) => {
                plan.refusals.push(format!("{text}. Run `statehouse auth enable`, or give --without-users"))
            }
        }
    }

    /// Refuses other secrets. The cluster forgets retired ones, so it cannot tell them from new ones.
    pub fn check_secrets(&self, application: &Application, plan: &mut DeployPlan) {
        for ((_, wanted), comparison) in application.access.destinations.iter().zip(&self.comparisons) {
            if comparison.differences.iter().any(|part| part == "secret") {
                plan.refusals.push(format!(
                    "the destination {} has a different secret. If a rotation has retired yours, put the \
                     current one into its variable or file. If yours is new, add it with `statehouse \
                     destination rotate`, or give --replace-secrets",
                    wanted.name
                ));
            }
        }
    }

    pub fn plan_destinations(
        &self,
        application: &Application,
        unlisted: Option<Unlisted>,
        plan: &mut DeployPlan,
    ) {
        let listed = &application.access.destinations;
        for ((_, wanted), CompareDestinationResponse { version, differences }) in
            listed.iter().zip(&self.comparisons)
        {
            let (name, found) = (&wanted.name, self.destinations.iter().find(|it| it.name == wanted.name));
            let (present, mut machines) = (found.map_or(&[][..], |it| &it.machines), wanted.machines.clone());
            for machine in present.iter().filter(|machine| !wanted.machines.contains(machine)) {
                if !revokes(&format!("the destination {name} admits {machine}"), unlisted, plan) {
                    machines.push(machine.clone());
                }
            }
            let hidden =
                differences.iter().filter(|part| *part != "machines").map(|part| format!("new {part}"));
            let details = Vec::from_iter(hidden.chain(list_change("machines", present, &machines)));
            // A rotation goes on if the file has either of its secrets.
            let keep_secrets = !version.is_empty() && !differences.iter().any(|part| part == "secret");
            if version.is_empty() || !details.is_empty() {
                let request = SetDestinationRequest { keep_secrets, machines, ..wanted.clone() };
                let step = plan.add(verb(found), "destination", name, DeployAction::SetDestination(request));
                step.replacing(version).details = details;
            }
        }
        for Destination { name, machines, .. } in &self.destinations {
            if machines.iter().any(|it| has_machine(application, it))
                && listed.iter().all(|(_, it)| it.name != *name)
            {
                plan.warnings.push(format!("the destination {name} stays, though the file does not list it"));
            }
        }
    }

    pub fn plan_roles(&self, application: &Application, unlisted: Option<Unlisted>, plan: &mut DeployPlan) {
        let listed = &application.access.roles;
        for role in listed {
            self.plan_role(&role.name, &role.grants, unlisted, plan);
        }
        for Role { name, grants } in
            self.roles.iter().filter(|role| listed.iter().all(|it| it.name != role.name))
        {
            let is_public =
                self.anonymous.role == *name || self.issuers.iter().any(|it| it.roles.contains(name));
            let mut kept = grants.clone();
            // Operators have roles of their own, and a pattern also reaches the machines of others.
            if is_public && (!listed.is_empty() || unlisted.is_some()) {
                kept.retain(|grant| !has_machine(application, &grant.machine));
                self.plan_role(name, &kept, unlisted, plan);
            }
            kept.retain(|grant| application.machines.iter().any(|machine| grant.is_on(&machine.name)));
            if !kept.is_empty() {
                plan.warnings
                    .push(format!("the role {name:?}, which the file does not list, keeps {}", shown(&kept)));
            }
        }
        self.plan_anonymous(&application.access, unlisted, plan);
    }

    fn plan_role(&self, name: &str, wanted: &[RoleGrant], unlisted: Option<Unlisted>, plan: &mut DeployPlan) {
        let found = self.roles.iter().find(|role| role.name == name);
        let present = found.map_or(&[][..], |role| &role.grants);
        let without = |all: &[RoleGrant], others: &[RoleGrant]| {
            Vec::from_iter(all.iter().filter(|it| !others.contains(it)).cloned())
        };
        let (add, remove) = (without(wanted, present), without(present, wanted));
        if !remove.is_empty()
            && revokes(&format!("the role {name:?} grants {}", shown(&remove)), unlisted, plan)
        {
            let step = plan.add("revoke", "grants", name, DeployAction::Revoke(name.into(), remove.clone()));
            step.replacing(&remove).details.push(shown(&remove));
        }
        if found.is_none() || !add.is_empty() {
            let step = plan.add(verb(found), "role", name, DeployAction::Grant(name.into(), add.clone()));
            step.replacing(&add).details.extend((!add.is_empty()).then(|| format!("grant {}", shown(&add))));
        }
    }

    fn plan_anonymous(&self, spec: &AccessSpec, unlisted: Option<Unlisted>, plan: &mut DeployPlan) {
        let (present, wanted) = (&self.anonymous, spec.anonymous.clone().unwrap_or_default());
        if spec.anonymous.is_none() && spec.roles.iter().all(|role| role.name != present.role) {
            return;
        }
        let finding = format!("callers without a token have the role {:?}", present.role);
        if !present.role.is_empty() && present.role != wanted.role && !revokes(&finding, unlisted, plan) {
            return;
        }
        let limits = list_change("limits", &limit_list(&present.limits), &limit_list(&wanted.limits));
        if present.role != wanted.role || limits.is_some() {
            let (verb, name) =
                spec.anonymous.as_ref().map_or(("revoke", &present.role), |it| ("set", &it.role));
            let step = plan.add(verb, "anonymous role", name, DeployAction::SetAnonymous(wanted));
            step.replacing(present).details.extend(limits);
        }
    }

    pub fn plan_issuers(&self, application: &Application, unlisted: Option<Unlisted>, plan: &mut DeployPlan) {
        let AccessSpec { issuers, roles, .. } = &application.access;
        for wanted in issuers {
            let mut others =
                self.issuers.iter().filter(|it| it.name != wanted.name && it.has_url(&wanted.url));
            if let Some(found) =
                others.find(|it| it.audiences.iter().any(|one| wanted.audiences.contains(one)))
            {
                let (old, new) = (&found.name, &wanted.name);
                plan.refusals.push(format!(
                    "the issuer {new} has the URL and audience of the issuer {old}. Each user `{old}:ID` \
                     would become `{new}:ID`, and lose what machines keep under the old name. Call it \
                     {old} in the file, or first run `statehouse issuer remove {old}`"
                ));
                return;
            }
        }
        for found in self.issuers.iter().filter(|found| issuers.iter().all(|it| it.name != found.name)) {
            let mut wanted = found.clone();
            wanted.roles.retain(|name| roles.iter().all(|role| role.name != *name));
            plan_issuer(Some(found), wanted, unlisted, plan);
        }
        for wanted in issuers {
            plan_issuer(
                self.issuers.iter().find(|it| it.name == wanted.name),
                wanted.clone(),
                unlisted,
                plan,
            );
        }
    }
}

fn plan_issuer(
    found: Option<&Issuer>,
    mut wanted: Issuer,
    unlisted: Option<Unlisted>,
    plan: &mut DeployPlan,
) {
    let (name, present) = (wanted.name.clone(), found.cloned().unwrap_or_default());
    for role in &present.roles {
        if !wanted.roles.contains(role)
            && !revokes(&format!("the issuer {name} gives the role {role:?}"), unlisted, plan)
        {
            wanted.roles.push(role.clone());
        }
    }
    if wanted.has_settings_of(&present) {
        return;
    }
    let details = [
        (present.url != wanted.url).then(|| format!("url {}", wanted.url)),
        list_change("audience", &present.audiences, &wanted.audiences),
        list_change("roles", &present.roles, &wanted.roles),
        list_change("claims", &present.claims, &wanted.claims),
        list_change("limits", &limit_list(&present.limits), &limit_list(&wanted.limits)),
        (present.keys != wanted.keys).then(|| "new keys".into()),
        (present.authorities != wanted.authorities).then(|| "new certificate authorities".into()),
    ];
    let step = match wanted.roles.is_empty() {
        true => plan.add("remove", "issuer", &name, DeployAction::RemoveIssuer(name.clone())),
        false => plan.add(verb(found), "issuer", &name, DeployAction::SetIssuer(Box::new(wanted))),
    };
    step.replacing(found).details.extend(details.into_iter().flatten());
}

/// Whether to revoke a right that the file does not list. Otherwise the plan warns of it, or is refused.
fn revokes(finding: &str, unlisted: Option<Unlisted>, plan: &mut DeployPlan) -> bool {
    let text = format!("{finding}, which the file does not list");
    match unlisted {
        Some(Unlisted::Revoke) => return true,
        Some(Unlisted::Keep) => plan.warnings.push(text),
        None => {
            plan.refusals.push(format!("{text}. List it, or give `--unlisted revoke` or `--unlisted keep`"))
        }
    }
    false
}

fn has_machine(application: &Application, name: &str) -> bool {
    application.machines.iter().any(|machine| machine.name == name)
}

fn verb<T>(found: Option<&T>) -> &'static str {
    if found.is_some() { "change" } else { "create" }
}

fn shown(grants: &[RoleGrant]) -> String {
    Vec::from_iter(grants.iter().map(|grant| format!("`{}`", described(grant).join(" ").trim_end())))
        .join(", ")
}

fn limit_list(limits: &Option<StrangerLimits>) -> Vec<String> {
    limits.iter().flat_map(|limits| &limits.changed).map(|(name, value)| format!("{name}={value}")).collect()
}

fn list_change(title: &str, present: &[String], wanted: &[String]) -> Option<String> {
    let former = if present.is_empty() { String::new() } else { format!(" instead of {present:?}") };
    (BTreeSet::from_iter(present) != BTreeSet::from_iter(wanted))
        .then(|| format!("{title} {wanted:?}{former}"))
}
