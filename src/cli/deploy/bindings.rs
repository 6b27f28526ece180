//! Compares an application's hooks, schedules, routes and reserved functions with those of a cluster.
//!
//! Promises: a function is reserved before its code runs, and stays so until a grant names it. Otherwise the
//! removal of a hook would open its command to all end users with `*`.

use std::collections::BTreeSet;

use anyhow::Context;
use statehouse_internal_client::access::v1::{
    ErrorStatus, Hook, ReservedFunctions, ResponseKind, Route, Routes, Schedule,
};
use statehouse_internal_client::access::{ApplicationList, Binding, BindingAction};
use statehouse_internal_server::bindings::schemes::rules_of;
use statehouse_internal_server::bindings::{self, Calendar};

use super::access::{Unlisted, list_change, revokes, verb};
use super::ownership::Ownership;
use super::plan::{DeployAction, DeployPlan};
use crate::cli::application::Application;
use crate::cli::output;
use crate::client::Client;
use crate::interface::Interface;
use crate::machine::environment;
use crate::time::Clock;

/// The occurrences of a schedule that a plan shows.
const OCCURRENCES_SHOWN: usize = 3;

/// Plans the steps for an application's bindings, except the publication of its site.
pub(super) struct BindingPlanner<'a> {
    pub application: &'a Application,
    pub ownership: &'a Ownership<'a>,
    pub list: &'a ApplicationList,
    pub unlisted: Option<Unlisted>,
    pub replaces_secrets: bool,
}

/// Gives the node of `module dev` the application's hooks, schedules and reserved functions. The records in
/// `list` are those of other applications.
pub async fn bind_locally(
    client: &Client,
    application: &Application,
    list: &ApplicationList,
) -> anyhow::Result<()> {
    let (ownership, mut plan) = (&Ownership::unrecorded(application), DeployPlan::default());
    let planner = BindingPlanner {
        application,
        ownership,
        list,
        unlisted: Some(Unlisted::Revoke),
        replaces_secrets: true,
    };
    planner.plan_bindings(&mut plan);
    if !plan.steps.is_empty() {
        application.bindings.warnings.iter().for_each(|text| output::notice(format_args!("warning: {text}")));
    }
    planner.plan_releases(&mut plan);
    application.machines.iter().for_each(|machine| planner.plan_reservation(&machine.name, &mut plan));
    for step in &plan.steps {
        let failed = format!("cannot {}", step.title());
        if let Some(other) =
            step.part.iter().flat_map(|part| ownership.sharers(&list.applications, part)).next()
        {
            anyhow::bail!("{failed}: it is a part of the application {other}. Rename it");
        }
        step.action.apply(client).await.context(failed)?;
    }
    Ok(())
}

/// Reserves the functions of the machines that a plan creates. That is a part of their creation, not a step.
pub(super) async fn reserve_for_new_machines(
    client: &Client,
    application: &Application,
    plan: &DeployPlan<'_>,
) -> anyhow::Result<()> {
    for step in &plan.steps {
        let DeployAction::Create(target, _) = &step.action else { continue };
        let (machine, functions) =
            (target.spec.name.clone(), application.bindings.reserved_of(&target.spec.name));
        if !functions.is_empty() {
            let reserved =
                client.bind(BindingAction::Reserve(ReservedFunctions { machine, functions })).await;
            reserved.with_context(|| format!("the deployment can be run again: cannot {}", step.title()))?;
        }
    }
    Ok(())
}

impl BindingPlanner<'_> {
    /// Reports the bindings of a deployment that cannot read them.
    pub fn note_uncompared(&self, is_accepted: bool, plan: &mut DeployPlan) {
        for part in self.application.bindings.listed.iter().map(|(_, it)| it.part()) {
            match is_accepted {
                true => plan.warnings.push(format!("the {part} was not compared with the file")),
                false => plan
                    .refusals
                    .push(format!("the {part} needs an administrator; --machines-only leaves it out")),
            }
        }
    }

    pub fn plan_bindings(&self, plan: &mut DeployPlan) {
        for found in self.list.bindings.iter().filter(|it| self.has_left(it)) {
            let part = found.part();
            if revokes(&format!("the application has the {part}"), self.unlisted, plan) {
                let action = DeployAction::Bind(BindingAction::Remove(found.clone()).into());
                plan.add("remove", part.kind().name(), &part.name, action).replacing(found.revision);
            }
        }
        for (_, wanted) in self.application.bindings.listed.iter().filter(|(_, it)| it.site.is_none()) {
            let found = self.list.bindings.iter().find(|it| it.part() == wanted.part());
            let (present, hashed) = (found.cloned().unwrap_or_default(), bindings::redacted(wanted));
            let details = differences(&present, &hashed);
            if !details.is_empty() {
                self.check_secrets(&hashed, plan);
                self.check_routes(wanted, plan);
                let action = BindingAction::Set(Binding { revision: present.revision, ..wanted.clone() });
                let step = plan.add(
                    verb(found),
                    wanted.part().kind().name(),
                    &wanted.name,
                    DeployAction::Bind(action.into()),
                );
                step.replacing(present.revision).details = details;
            }
        }
    }

    /// Whether a binding is the application's alone, and its file does not list it.
    fn has_left(&self, binding: &Binding) -> bool {
        let (part, BindingPlanner { application, ownership, list, .. }) = (binding.part(), self);
        (ownership.had(part.kind(), &part.name) || application.has_machine(&binding.machine))
            && application.bindings.listed.iter().all(|(_, it)| it.part() != part)
            && ownership.sharers(&list.applications, &part).is_empty()
    }

    fn check_secrets(&self, Binding { name, hook, .. }: &Binding, plan: &mut DeployPlan) {
        let Some(wanted) = hook else { return };
        for (other, hook) in self.list.bindings.iter().filter_map(|it| Some((&it.name, it.hook.as_ref()?))) {
            let is_shared = hook.secrets.iter().any(|secret| wanted.secrets.contains(secret));
            if other == name && !is_shared && !self.replaces_secrets {
                plan.refusals.push(format!(
                    "the hook {name} has a different secret, and would refuse the events that are signed \
                     with it. List both secrets, or give --replace-secrets"
                ));
            } else if is_shared && environment::of(other) != environment::of(name) {
                plan.refusals.push(format!(
                    "the hook {name} would have the secret of {other}, so an event for one environment \
                     would be valid in the other. Give it its own"
                ));
            }
        }
    }

    fn check_routes(&self, wanted: &Binding, plan: &mut DeployPlan) {
        for other in self.list.bindings.iter().filter(|other| !plan_removes(plan, other)).collect::<Vec<_>>()
        {
            if let Some((own, theirs)) = wanted.competing_routes(other) {
                plan.refusals.push(format!(
                    "the route \"{own}\" meets \"{theirs}\" of the {}: give each application its own \
                     `api.hosts`",
                    other.part()
                ));
            }
        }
    }

    fn reserved_of(&self, machine: &str) -> &[String] {
        self.list.reserved.iter().find(|it| it.machine == machine).map_or(&[], |it| &it.functions)
    }

    pub fn plan_reservation(&self, machine: &str, plan: &mut DeployPlan) {
        let mut functions = self.application.bindings.reserved_of(machine);
        functions.retain(|function| !self.reserved_of(machine).contains(function));
        if !functions.is_empty() {
            let detail = format!("end users cannot call {}", functions.join(", "));
            let action = BindingAction::Reserve(ReservedFunctions { machine: machine.into(), functions });
            plan.add("reserve", "functions", machine, DeployAction::Bind(action.into()))
                .replacing(&detail)
                .details
                .push(detail.clone());
        }
    }

    /// The functions that only the cluster reserves: those that the file grants to end users, and the others.
    fn leftovers(&self, machine: &str) -> (Vec<String>, Vec<String>) {
        let Application { bindings, access, .. } = self.application;
        let unlisted =
            self.reserved_of(machine).iter().filter(|it| *it != "*" && !bindings.is_reserved(machine, it));
        unlisted.cloned().partition(|name| {
            access.public_grants().any(|it| it.is_on(machine) && it.function() == Some(name.as_str()))
        })
    }

    pub fn plan_releases(&self, plan: &mut DeployPlan) {
        for machine in self.application.machines.iter().map(|it| &it.name) {
            let (functions, _) = self.leftovers(machine);
            if !functions.is_empty() {
                let detail = format!("end users can call {} again", functions.join(", "));
                let action =
                    BindingAction::Release(ReservedFunctions { machine: machine.clone(), functions });
                plan.add("release", "functions", machine, DeployAction::Bind(action.into()))
                    .replacing(&detail)
                    .details
                    .push(detail.clone());
            }
        }
    }

    /// Points out the functions that a grant of `*` still leaves out.
    pub fn note_leftovers(&self, machine: &str, interface: Option<&Interface>, plan: &mut DeployPlan) {
        let (_, mut functions) = self.leftovers(machine);
        functions.retain(|name| interface.is_some_and(|it| it.function(name).is_ok()));
        if !functions.is_empty() && !self.application.is_project_only {
            plan.warnings.push(format!(
                "{functions:?} of {machine} stay closed to end users, until a grant names them"
            ));
        }
    }
}

pub(super) fn plan_removes(plan: &DeployPlan, binding: &Binding) -> bool {
    plan.steps.iter().any(|step| step.is_revocation() && step.part == Some(binding.part()))
}

fn route_differences(present: &Routes, wanted: &Routes) -> Vec<String> {
    let mut details = Vec::from_iter(list_change("hosts", &present.hosts, &wanted.hosts));
    let is_listed =
        |old: &&Route| wanted.routes.iter().any(|new| (&new.method, &new.path) == (&old.method, &old.path));
    let changed = wanted.routes.iter().filter(|route| !present.routes.contains(route));
    details.extend(changed.map(described));
    details
        .extend(present.routes.iter().filter(|old| !is_listed(old)).map(|old| format!("{old} is removed")));
    details.extend(list_change("errors", &statuses(&present.errors), &statuses(&wanted.errors)));
    let others = [
        ("style of JSON", present.style != wanted.style),
        ("`token_prefix`", present.token_prefix != wanted.token_prefix),
        ("`error_body`", present.error_body != wanted.error_body),
    ];
    details.extend(others.iter().filter(|(_, differs)| *differs).map(|(name, _)| format!("new {name}")));
    details
}

fn described(route: &Route) -> String {
    let Route { function, machine, status, none_status, body, cleared, errors, .. } = route;
    let mut parts = vec![format!("{route} calls `{function}` of {machine}")];
    parts.push(match route.response() {
        ResponseKind::Json => format!("{status} with JSON"),
        ResponseKind::Whole => "a whole response".into(),
        ResponseKind::Page => "a page".into(),
    });
    parts.extend((*none_status != 0).then(|| format!("{none_status} if none")));
    parts.extend((!body.is_empty()).then(|| format!("the body is `{body}`")));
    parts.extend((!cleared.is_empty()).then(|| format!("`{cleared}` lists its nulls")));
    [parts, statuses(errors)].concat().join(", ")
}

fn statuses(errors: &[ErrorStatus]) -> Vec<String> {
    errors.iter().map(|ErrorStatus { name, status }| format!("{name} = {status}")).collect()
}

/// Describes the change of a binding other than a site. Both have the hashes of their secrets.
fn differences(present: &Binding, wanted: &Binding) -> Vec<String> {
    if let Some(api) = &wanted.routes {
        return route_differences(&present.routes.clone().unwrap_or_default(), api);
    }
    let mut details = Vec::new();
    if (&present.machine, &present.command) != (&wanted.machine, &wanted.command) {
        details.push(format!("calls `{}` of {}", wanted.command, wanted.machine));
    }
    if let Some(hook) = &wanted.hook {
        let Some(Hook { scheme, secrets, headers, signature_header, rules, responses }) = &present.hook
        else {
            return [details, vec![format!("at /v1/hooks/{}", wanted.name)]].concat();
        };
        details.extend(
            (*scheme != hook.scheme || *signature_header != hook.signature_header || *rules != hook.rules)
                .then(|| "new scheme".into()),
        );
        let ids = |hook: &Hook| BTreeSet::from_iter(rules_of(hook).iter().flat_map(|rule| rule.id.clone()));
        if present.hook.as_ref().is_some_and(|present| !ids(present).is_subset(&ids(hook))) {
            details.push(
                "events get other ids, so one that has run would run again if its sender repeated it".into(),
            );
        }
        details.extend((*responses != hook.responses).then(|| "new responses".into()));
        details.extend((*secrets != hook.secrets).then(|| "new secrets".into()));
        details.extend(list_change("headers", headers, &hook.headers));
    }
    if let Some(schedule @ Schedule { cron, zone, .. }) = &wanted.schedule
        && present.schedule.as_ref().is_none_or(|it| (&it.cron, &it.zone) != (cron, zone))
    {
        details.push(timing(schedule, OCCURRENCES_SHOWN));
    }
    details
}

/// A schedule's expression, with its next occurrences.
pub(super) fn timing(schedule: &Schedule, count: usize) -> String {
    let now_ms = Clock::start().now().wall_ms;
    let next = Calendar::new(schedule)
        .map(|it| Vec::from_iter(it.all_after(now_ms).take(count).map(|ms| it.shown(ms))));
    let cron = output::printable(schedule.cron.as_bytes());
    match next.unwrap_or_default().join(", ") {
        times if times.is_empty() => format!("`{cron}`, which never occurs again"),
        times => format!("`{cron}`, next at {times}"),
    }
}
