//! Compares an application's destinations, roles and issuers with those of a cluster.
//!
//! It compares those that the file lists, those that the application's record lists, and all others that
//! reach its machines. Promises: a right is revoked only on request; one that has left the file stays only on
//! request; no right stays unmentioned.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use clap::ValueEnum;
use statehouse_internal_client::access::v1::DestinationOptions;
use statehouse_internal_client::access::{
    AnonymousAccess, ApplicationList, ApplicationPart, ApplicationRecord, EnvironmentRole, Issuer, PartKind,
    RoleGrant, StrangerLimits,
};
use statehouse_internal_server::oidc::ClaimCondition;

use super::machines::{DeployedMachine, MachineTarget};
use super::ownership::{self, Ownership};
use super::plan::{DeployAction, DeployPlan};
use crate::cli::Usage;
use crate::cli::application::Application;
use crate::cli::destination::masking_note;
use crate::cli::users::role::described;
use crate::client::Client;
use crate::error::Error;
use crate::machine::environment;
use crate::machine::outbox::RequestRules;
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
    pub roles: Vec<Role>,
    pub issuers: Vec<Issuer>,
    removed_issuers: Vec<Issuer>,
    /// With the role in the application's environment.
    anonymous: AnonymousAccess,
    pub destinations: Vec<Destination>,
    /// By the names of the destinations that allow requests.
    rules: BTreeMap<String, RequestRules>,
    /// For each destination of the file.
    comparisons: Vec<CompareDestinationResponse>,
    /// The file's destinations that have the URL, headers and secret of one in another environment.
    duplicates: Vec<(String, String)>,
}

/// Plans the steps for an application's destinations, roles and issuers.
pub(super) struct AccessPlanner<'a> {
    pub state: &'a AccessState,
    pub application: &'a Application,
    pub ownership: &'a Ownership<'a>,
    pub records: &'a [ApplicationRecord],
    pub unlisted: Option<Unlisted>,
}

/// The context of the error for a deployer who may not read the roles.
#[derive(Debug, thiserror::Error)]
#[error("the file's roles, issuers and destinations need an administrator; --machines-only leaves them out")]
pub struct NeedsAdministrator;

/// Gives the node of `module dev` the application's destinations and, once its machines run, its roles.
/// Returns the reason for each step that it has left out, because one of the `others` lists that part.
pub async fn configure_locally(
    client: &Client,
    application: &Application,
    others: &ApplicationList,
    has_machines: bool,
) -> anyhow::Result<Vec<String>> {
    let Some(state) = &AccessState::read(client, application, others).await? else { return Ok(Vec::new()) };
    let (ownership, records) = (&Ownership::unrecorded(application), &others.applications);
    let planner = AccessPlanner { state, application, ownership, records, unlisted: Some(Unlisted::Revoke) };
    let (mut plan, mut refusals) = (DeployPlan::default(), Vec::new());
    planner.plan_destinations(&mut plan);
    if has_machines {
        planner.plan_roles(&mut plan);
    }
    for step in &plan.steps {
        let failed = format!("cannot {}", step.title());
        match step.part.iter().flat_map(|part| ownership.sharers(records, part)).next() {
            Some(other) => refusals.push(format!(
                "{failed}: that also affects the application {other}. Rename it, or run `statehouse \
                 application forget {other}`"
            )),
            None => drop(step.action.apply(client).await.context(failed)?),
        }
    }
    Ok(refusals)
}

impl AccessState {
    /// `None` if the user may not read it, and the file does not need it.
    pub async fn read(
        client: &Client,
        application: &Application,
        list: &ApplicationList,
    ) -> anyhow::Result<Option<AccessState>> {
        let spec = &application.access;
        let roles = match client.roles().await {
            Err(Error::Denied(_)) if spec.is_empty() => return Ok(None),
            Err(denied @ Error::Denied(_)) => return Err(denied).context(NeedsAdministrator),
            roles => roles?,
        };
        let public = client.public_access().await?;
        let mut comparisons = Vec::new();
        for (place, request) in &spec.destinations {
            comparisons.push(
                match client.compare_destination(request.clone(), spec.options_of(&request.name)).await {
                    Err(Error::Invalid(why)) => return Err(Usage(format!("{place}: {why}")).into()),
                    comparison => comparison?,
                },
            );
        }
        let (mut issuers, mut anonymous) = (public.issuers, public.anonymous.unwrap_or_default());
        if let Some(suffix) = application.suffix() {
            let own = list.anonymous.iter().find(|it| it.environment == suffix);
            anonymous.role = own.map(|it| it.role.clone()).unwrap_or_default();
        }
        // Fetched keys change by themselves.
        issuers.iter_mut().filter(|issuer| !issuer.has_fixed_keys).for_each(|issuer| issuer.keys.clear());
        let has_users = client.who_am_i().await?.0;
        let ruled = client.destinations().await?;
        let rules = ruled.iter().filter_map(|(options, it)| Some((it.name.clone(), options.rules.clone()?)));
        let rules = BTreeMap::from_iter(rules);
        let destinations = Vec::from_iter(ruled.into_iter().map(|(_, it)| it));
        let mut duplicates = Vec::new();
        for ((_, wanted), _) in
            spec.destinations.iter().zip(&comparisons).filter(|(_, it)| !has_same_receiver(it))
        {
            if is_only_read(wanted, spec.rules_of(&wanted.name)) {
                continue;
            }
            let duplicate =
                find_duplicate(client, wanted, spec.options_of(&wanted.name), &destinations).await?;
            duplicates.extend(duplicate.map(|other| (wanted.name.clone(), other)));
        }
        Ok(Some(AccessState {
            has_users,
            roles,
            issuers,
            removed_issuers: public.removed,
            anonymous,
            destinations,
            rules,
            comparisons,
            duplicates,
        }))
    }

    /// The patterns of the machines that a role, an issuer or a destination reaches.
    pub fn patterns_of(&self, part: &ApplicationPart) -> Vec<&str> {
        let of_roles = |names: &[String]| {
            let grants =
                self.roles.iter().filter(|role| names.contains(&role.name)).flat_map(|it| &it.grants);
            Vec::from_iter(grants.map(|grant| grant.machine.as_str()))
        };
        match part.kind() {
            PartKind::Machine | PartKind::Hook | PartKind::Schedule | PartKind::Site | PartKind::Routes => {
                Vec::new()
            }
            PartKind::Role => of_roles(std::slice::from_ref(&part.name)),
            PartKind::Issuer => self
                .issuers
                .iter()
                .filter(|it| it.name == part.name)
                .flat_map(|it| of_roles(&Vec::from_iter(it.all_roles().cloned())))
                .collect(),
            PartKind::Destination => {
                let found = self.destinations.iter().filter(|it| it.name == part.name);
                found.flat_map(|it| &it.machines).map(String::as_str).collect()
            }
        }
    }

    pub fn check_users(&self, application: &Application, is_accepted: bool, plan: &mut DeployPlan) {
        let text = "the cluster has no users, so callers without a token may do everything, despite the \
            roles, at all ports but the public one";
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
            let differs = comparison.differences.iter().any(|part| part == "secret");
            if differs && wanted.secret.is_empty() {
                plan.refusals.push(format!(
                    "the destination {} has a secret, and the file has none. List it, or remove it with \
                     --replace-secrets",
                    wanted.name
                ));
            } else if differs && self.destinations.iter().any(|it| it.name == wanted.name && it.secrets > 0) {
                plan.refusals.push(format!(
                    "the destination {} has a different secret. If a rotation has retired yours, put the \
                     current one into its variable or file. If yours is new, add it with `statehouse \
                     destination rotate`, or give --replace-secrets",
                    wanted.name
                ));
            }
        }
    }
}

/// Whether a destination exists, and its receiver could not tell the requests of the compared one apart.
fn has_same_receiver(comparison: &CompareDestinationResponse) -> bool {
    !comparison.version.is_empty()
        && comparison
            .differences
            .iter()
            .all(|part| matches!(part.as_str(), "machines" | "timeout" | "rules" | "mask"))
}

/// Whether machines only read from a destination, so that environments may share its service.
fn is_only_read(destination: &SetDestinationRequest, rules: Option<RequestRules>) -> bool {
    destination.secret.is_empty()
        && rules.is_some_and(|it| it.allow.iter().all(|rule| rule.starts_with("GET ")))
}

/// The same destination in another environment, if it has the same receiver.
async fn find_duplicate(
    client: &Client,
    wanted: &SetDestinationRequest,
    options: DestinationOptions,
    all: &[Destination],
) -> Result<Option<String>, Error> {
    for Destination { name, machines, .. } in all {
        if *name != wanted.name && environment::local(name) == environment::local(&wanted.name) {
            let request =
                SetDestinationRequest { name: name.clone(), machines: machines.clone(), ..wanted.clone() };
            if has_same_receiver(&client.compare_destination(request, options.clone()).await?) {
                return Ok(Some(name.clone()));
            }
        }
    }
    Ok(None)
}

impl AccessPlanner<'_> {
    /// Warns of a machine whose globals all end users and anonymous callers share.
    pub fn note_shared_instance(
        &self,
        target: &MachineTarget,
        found: Option<&DeployedMachine>,
        plan: &mut DeployPlan,
    ) {
        let name = &target.spec.name;
        let Some(role) = self.strangers_role_on(name) else { return };
        let cause = if target.artifact.is_resident() {
            format!("{name} is resident, so only its own code can keep their data apart")
        } else if target.spec.shares_instances == Some(true) {
            "`share_instances = false` keeps their data apart".to_owned()
        } else if target.spec.shares_instances.is_none()
            && found.is_some_and(DeployedMachine::shares_instances)
        {
            format!("`statehouse machine share-instances {name} off` keeps their data apart")
        } else {
            return;
        };
        plan.warnings.push(format!("all callers with the role {role} share the memory of {name}: {cause}"));
    }

    /// A role of end users or anonymous callers that has a right on a machine, in the file or in the cluster.
    fn strangers_role_on(&self, machine: &str) -> Option<&String> {
        let (spec, state) = (&self.application.access, self.state);
        let anonymous = spec.anonymous.iter().chain([&state.anonymous]).map(|it| &it.role);
        let mut roles =
            spec.issuers.iter().chain(&state.issuers).flat_map(Issuer::all_roles).chain(anonymous);
        roles.find(|name| match spec.roles.iter().find(|role| role.name == **name) {
            Some(listed) => listed.grants.iter().any(|grant| grant.is_on(machine)),
            None => {
                let mut grants = state.roles.iter().filter(|it| it.name == **name).flat_map(|it| &it.grants);
                grants.any(|grant| environment::matches(&grant.machine, machine))
            }
        })
    }

    /// Whether the application has listed a part, and no other application does.
    fn had_alone(&self, kind: PartKind, name: &str) -> bool {
        self.ownership.had(kind, name) && self.ownership.sharers(self.records, &kind.named(name)).is_empty()
    }

    fn lists_role(&self, name: &str) -> bool {
        self.application.access.roles.iter().any(|role| role.name == name)
    }

    /// Whether the file decides which callers have a role.
    fn governs_role(&self, name: &str) -> bool {
        self.lists_role(name) || self.had_alone(PartKind::Role, name)
    }

    pub fn plan_destinations(&self, plan: &mut DeployPlan) {
        let AccessPlanner { state, application, unlisted, .. } = *self;
        for (name, other) in &state.duplicates {
            plan.refusals.push(format!(
                "the destination {name} would have the URL, headers and secret of {other}, so its receiver \
                 could not tell the environments apart. Give it its own"
            ));
        }
        let listed = &application.access.destinations;
        for ((_, wanted), CompareDestinationResponse { version, differences }) in
            listed.iter().zip(&state.comparisons)
        {
            let (name, found) = (&wanted.name, state.destinations.iter().find(|it| it.name == wanted.name));
            let (present, mut machines) = (found.map_or(&[][..], |it| &it.machines), wanted.machines.clone());
            for machine in present.iter().filter(|machine| !wanted.machines.contains(machine)) {
                if !revokes(&format!("the destination {name} admits {machine}"), unlisted, plan) {
                    machines.push(machine.clone());
                }
            }
            let hidden = differences
                .iter()
                .filter(|part| *part != "machines" && *part != "rules")
                .map(|part| format!("new {part}"));
            let mut details = Vec::from_iter(hidden.chain(list_change("machines", present, &machines)));
            let rules = self.plan_rules(name, &mut details, plan);
            let options = Box::new(DestinationOptions { rules, ..application.access.options_of(name) });
            // A rotation goes on if the file has either of its secrets.
            let keep_secrets = !version.is_empty() && !differences.iter().any(|part| part == "secret");
            if version.is_empty() || !details.is_empty() {
                details.extend(options.masking.as_ref().and_then(|masking| masking_note(masking, "`mask`")));
                let request = SetDestinationRequest { keep_secrets, machines, ..wanted.clone() };
                let step = plan.add(
                    verb(found),
                    "destination",
                    name,
                    DeployAction::SetDestination(request, options),
                );
                step.replacing(version).details = details;
            }
        }
        for found in state.destinations.iter().filter(|it| listed.iter().all(|(_, own)| own.name != it.name))
        {
            self.plan_unlisted_destination(found, plan);
        }
    }

    /// The rules that a listed destination gets. Adds their changes to `details`.
    fn plan_rules(
        &self,
        name: &str,
        details: &mut Vec<String>,
        plan: &mut DeployPlan,
    ) -> Option<RequestRules> {
        let present = self.state.rules.get(name).cloned().unwrap_or_default();
        let mut wanted = self.application.access.rules_of(name).unwrap_or_default();
        for (title, present, wanted) in [
            ("allow", &present.allow, &mut wanted.allow),
            ("allow_headers", &present.allow_headers, &mut wanted.allow_headers),
        ] {
            for rule in present {
                let finding = format!("the destination {name} allows `{rule}`");
                if !wanted.contains(rule) && !revokes(&finding, self.unlisted, plan) {
                    wanted.push(rule.clone());
                }
            }
            details.extend(list_change(title, present, wanted));
        }
        details
            .extend((present.response_bytes != wanted.response_bytes).then(|| "new response_bytes".into()));
        details.extend(
            (present.retry != wanted.retry)
                .then(|| format!("retry: {:?}, was {:?}", wanted.retry, present.retry)),
        );
        let is_idle = |code: &&u32| !wanted.repeats_single(**code as u16) && wanted.sends_any_once();
        plan.warnings.extend(wanted.retry.iter().find(is_idle).map(|code| {
            format!(
                "the destination {name} repeats no POST or PATCH after {code}, which may have had an effect"
            )
        }));
        details.extend(
            (present.encoded_slashes != wanted.encoded_slashes).then(|| "new encoded_slashes".into()),
        );
        if present.idempotency_keys != wanted.idempotency_keys {
            let how = if wanted.sends_once("POST") { "are sent at most once" } else { "may be repeated" };
            details.push(format!("POST and PATCH {how}"));
        }
        (!wanted.allow.is_empty()).then_some(wanted)
    }

    fn plan_unlisted_destination(
        &self,
        Destination { name, machines, .. }: &Destination,
        plan: &mut DeployPlan,
    ) {
        let (kind, application) = (PartKind::Destination, self.application);
        if self.had_alone(kind, name) {
            if revokes(&format!("the application has the destination {name}"), self.unlisted, plan) {
                let step =
                    plan.add("remove", "destination", name, DeployAction::RemoveDestination(name.clone()));
                step.details.push("webhooks that wait for it will fail".into());
            }
        } else if self.ownership.had(kind, name) && machines.iter().any(|it| application.is_matched_by(it)) {
            let others =
                ownership::shown("application", &self.ownership.sharers(self.records, &kind.named(name)));
            let text =
                format!("the destination {name} has left the file, but stays open as a part of {others}");
            match self.unlisted {
                Some(Unlisted::Keep) => plan.warnings.push(text),
                _ => plan
                    .refusals
                    .push(format!("{text}. Narrow its `machines` there, or give `--unlisted keep`")),
            }
        } else if machines.iter().any(|it| application.is_matched_by(it)) {
            plan.warnings.push(format!("the destination {name} stays, though the file does not list it"));
        }
    }

    pub fn plan_roles(&self, plan: &mut DeployPlan) {
        for role in &self.application.access.roles {
            self.plan_role(&role.name, &role.grants, plan);
        }
        for Role { name, grants } in self.state.roles.iter().filter(|role| !self.lists_role(&role.name)) {
            let mut kept = grants.clone();
            kept.retain(|grant| !self.governs_grant(name, &grant.machine));
            self.plan_role(name, &kept, plan);
            kept.retain(|grant| self.application.is_matched_by(&grant.machine));
            if !kept.is_empty() {
                plan.warnings
                    .push(format!("the role {name:?}, which the file does not list, keeps {}", shown(&kept)));
            }
        }
        self.plan_anonymous(plan);
    }

    /// Whether the file decides on a grant of a role that it does not list.
    fn governs_grant(&self, role: &str, pattern: &str) -> bool {
        let AccessPlanner { state, application, ownership, unlisted, .. } = *self;
        if ownership.had(PartKind::Role, role) {
            return self.had_alone(PartKind::Role, role) || application.is_matched_by(pattern);
        }
        // Operators have roles of their own, and a wildcard may also reach the machines of others.
        let is_public = state.anonymous.role == role || state.issuers.iter().any(|it| it.gives(role));
        if !is_public || !application.is_matched_by(pattern) {
            return false;
        }
        match environment::is_wildcard(pattern) {
            true => unlisted.is_some() && ownership.may_have_made(pattern),
            false => unlisted.is_some() || !application.access.roles.is_empty(),
        }
    }

    /// Deletes the roles that have left the file, because machines see a role even if it has no grants.
    /// That also takes them from issuers, so it must follow the steps for those.
    pub fn plan_deletions(&self, plan: &mut DeployPlan) {
        for Role { name, .. } in self.state.roles.iter().filter(|role| !self.lists_role(&role.name)) {
            if self.had_alone(PartKind::Role, name)
                && revokes(&format!("the application has the role {name:?}"), self.unlisted, plan)
            {
                plan.add("delete", "role", name, DeployAction::DeleteRole(name.clone()));
            }
        }
    }

    fn plan_role(&self, name: &str, wanted: &[RoleGrant], plan: &mut DeployPlan) {
        let (found, unlisted) = (self.state.roles.iter().find(|role| role.name == name), self.unlisted);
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

    fn plan_anonymous(&self, plan: &mut DeployPlan) {
        let (listed, suffix) = (&self.application.access.anonymous, self.application.suffix());
        let (present, mut wanted) = (&self.state.anonymous, listed.clone().unwrap_or_default());
        if listed.is_none() && !self.governs_role(&present.role) {
            return;
        }
        let finding = format!("callers without a token have the role {:?}", present.role);
        if !present.role.is_empty() && present.role != wanted.role && !revokes(&finding, self.unlisted, plan)
        {
            return;
        }
        if suffix.is_none() && listed.is_some() {
            keep_limits(
                "callers without a token have",
                &present.limits,
                &mut wanted.limits,
                self.unlisted,
                plan,
            );
        }
        let mut limits = list_change("limits", &limit_list(&present.limits), &limit_list(&wanted.limits));
        if suffix.is_some() && limits.take().is_some() && listed.is_some() {
            let text = "callers without a token keep the cluster's limits, which all environments share";
            plan.warnings.push(format!("{text}: see `statehouse auth anonymous`"));
        }
        if present.role != wanted.role || limits.is_some() {
            let (verb, name) = listed.as_ref().map_or(("revoke", &present.role), |it| ("set", &it.role));
            let action = match suffix {
                Some(suffix) => DeployAction::SetAnonymousIn(EnvironmentRole {
                    environment: suffix.into(),
                    role: wanted.role,
                }),
                None => DeployAction::SetAnonymous(wanted),
            };
            let step = plan.add(verb, "anonymous role", name, action);
            step.replacing(present).details.extend(limits);
            if !present.role.is_empty() {
                step.part = Some(PartKind::Role.named(&present.role));
            }
        }
    }

    pub fn plan_issuers(&self, same_users: bool, plan: &mut DeployPlan) {
        let (issuers, state, unlisted) = (&self.application.access.issuers, self.state, self.unlisted);
        // Further steps for these would only repeat their refusal.
        let mut renamed = BTreeSet::new();
        for wanted in issuers {
            let former = state.issuers.iter().chain(&state.removed_issuers).find(|it| it.name == wanted.name);
            if let Some(former) = former.filter(|_| !same_users) {
                plan.refusals.extend(wanted.check_users_of(former).err());
            }
            let mut others = state.issuers.iter().filter(|it| it.name != wanted.name);
            if let Some(found) = others.find(|it| it.shares_tokens_with(wanted)) {
                plan.refusals.push(shared_users(&found.name, &wanted.name));
                renamed.extend([&found.name, &wanted.name]);
            }
        }
        let others = state.issuers.iter().filter(|found| issuers.iter().all(|it| it.name != found.name));
        for found in others.filter(|it| !renamed.contains(&it.name)) {
            let mut wanted = found.clone();
            let has_left = self.had_alone(PartKind::Issuer, &found.name);
            wanted.retain_roles(|name| !has_left && !self.governs_role(name));
            plan_issuer(Some(found), wanted, false, unlisted, plan);
        }
        for wanted in issuers.iter().filter(|it| !renamed.contains(&it.name)) {
            plan_issuer(
                state.issuers.iter().find(|it| it.name == wanted.name),
                wanted.settings(),
                same_users,
                unlisted,
                plan,
            );
        }
    }
}

fn tested_claims(conditions: &[String]) -> BTreeSet<String> {
    let parsed = Vec::from_iter(conditions.iter().flat_map(|text| ClaimCondition::parse(text)));
    parsed.iter().flat_map(|condition| condition.claims()).map(str::to_owned).collect()
}

/// Adds the present limits that the file does not list to the wanted limits, unless they are to be revoked.
fn keep_limits(
    holder: &str,
    present: &Option<StrangerLimits>,
    wanted: &mut Option<StrangerLimits>,
    unlisted: Option<Unlisted>,
    plan: &mut DeployPlan,
) {
    let wanted = &mut wanted.get_or_insert_default().changed;
    for (name, value) in present.iter().flat_map(|limits| &limits.changed) {
        let shown = if *value == u64::MAX { "none".into() } else { value.to_string() };
        if !wanted.contains_key(name)
            && !revokes(&format!("{holder} the limit {name}={shown}"), unlisted, plan)
        {
            wanted.insert(name.clone(), *value);
        }
    }
}

fn plan_issuer(
    found: Option<&Issuer>,
    mut wanted: Issuer,
    same_users: bool,
    unlisted: Option<Unlisted>,
    plan: &mut DeployPlan,
) {
    let (name, present) = (wanted.name.clone(), found.cloned().unwrap_or_default());
    for role in BTreeSet::from_iter(present.all_roles()) {
        if !wanted.gives(role)
            && !revokes(&format!("the issuer {name} gives the role {role:?}"), unlisted, plan)
        {
            let mut kept = present.clone();
            kept.retain_roles(|own| own == role);
            wanted.add_roles_of(&kept);
        }
    }
    keep_limits(&format!("the issuer {name} has"), &present.limits, &mut wanted.limits, unlisted, plan);
    // The file may change the values of a required claim, but must not drop the claim unasked.
    let listed = tested_claims(&wanted.rules().requirements);
    for condition in &present.rules().requirements {
        if !tested_claims(std::slice::from_ref(condition)).is_subset(&listed)
            && !revokes(&format!("the issuer {name} requires `{condition}`"), unlisted, plan)
        {
            wanted.rules_mut().requirements.push(condition.clone());
        }
    }
    if wanted.has_settings_of(&present) {
        return;
    }
    let details = [
        (present.url != wanted.url).then(|| format!("url {}", wanted.url)),
        list_change("audience", &present.written_audiences(), &wanted.written_audiences()),
        list_change("roles", &present.written_roles(), &wanted.written_roles()),
        list_change("require", &present.rules().requirements, &wanted.rules().requirements),
        (present.user_claim() != wanted.user_claim()).then(|| format!("user_claim {}", wanted.user_claim())),
        (present.rules().keys_url != wanted.rules().keys_url)
            .then(|| format!("keys_url {:?}", wanted.rules().keys_url)),
        list_change("claims", &present.claims, &wanted.claims),
        list_change("limits", &limit_list(&present.limits), &limit_list(&wanted.limits)),
        (present.keys != wanted.keys).then(|| "new keys".into()),
        (present.authorities != wanted.authorities).then(|| "new certificate authorities".into()),
    ];
    let step = match wanted.has_roles() {
        false => plan.add("remove", "issuer", &name, DeployAction::RemoveIssuer(name.clone())),
        true => plan.add(verb(found), "issuer", &name, DeployAction::SetIssuer(Box::new(wanted), same_users)),
    };
    step.replacing(found).details.extend(details.into_iter().flatten());
}

/// Whether to revoke a right that the file does not list. Otherwise the plan warns of it, or is refused.
pub(super) fn revokes(finding: &str, unlisted: Option<Unlisted>, plan: &mut DeployPlan) -> bool {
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

/// The refusal of an issuer with the users of another.
fn shared_users(old: &str, new: &str) -> String {
    let finding = format!("the issuer {new} has the URL and audience of the issuer {old}");
    if environment::of(old) != environment::of(new) {
        return format!("{finding}, so a token for one environment would open the other. Give it its own");
    }
    format!(
        "{finding}. Each user `{old}:ID` would become `{new}:ID`, and lose what machines keep under the old \
         name. Call it {} in the file, or first run `statehouse issuer remove {old}`",
        environment::local(old)
    )
}

pub(super) fn verb<T>(found: Option<&T>) -> &'static str {
    if found.is_some() { "change" } else { "create" }
}

fn shown(grants: &[RoleGrant]) -> String {
    Vec::from_iter(grants.iter().map(|grant| format!("`{}`", described(grant).join(" ").trim_end())))
        .join(", ")
}

fn limit_list(limits: &Option<StrangerLimits>) -> Vec<String> {
    limits.iter().flat_map(|limits| &limits.changed).map(|(name, value)| format!("{name}={value}")).collect()
}

pub(super) fn list_change(title: &str, present: &[String], wanted: &[String]) -> Option<String> {
    let former = if present.is_empty() { String::new() } else { format!(" instead of {present:?}") };
    (BTreeSet::from_iter(present) != BTreeSet::from_iter(wanted))
        .then(|| format!("{title} {wanted:?}{former}"))
}
