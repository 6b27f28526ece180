//! Checks a plan against the limits of a cluster, so that none of them stops a deployment halfway.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use statehouse_internal_client::access::v1::ReservedFunctions;
use statehouse_internal_client::access::{
    ApplicationList, ApplicationRecord, Binding, BindingAction, GRANTS_MAX, RECORDS_MAX,
};
use statehouse_internal_server::catalog;

use super::access::AccessState;
use super::plan::{DeployAction, DeployPlan};
use crate::cli::application::Application;
use crate::id::ClusterVersion;

/// The most bytes that the catalog adds to a binding: its revision, and a time or a manifest.
const BINDING_EXTRA_BYTES: usize = 24;

/// Refuses a plan that would pass a limit. `record` is the application's, with the parts of its file.
pub(super) fn check(
    application: &Application,
    record: &ApplicationRecord,
    list: &ApplicationList,
    access: Option<&AccessState>,
    plan: &mut DeployPlan,
) {
    let mut results = vec![check_record(record, list), check_bindings(list, plan)];
    results.extend(check_reserved(application, list));
    if let Some(state) = access {
        results.extend(check_access(state, list, plan));
    }
    plan.refusals.extend(results.into_iter().filter_map(Result::err));
}

/// Refuses the bindings that the cluster's version cannot have.
pub(super) fn check_version(version: ClusterVersion, plan: &mut DeployPlan) {
    for step in &plan.steps {
        let DeployAction::Bind(action) = &step.action else { continue };
        let BindingAction::Set(binding) = &**action else { continue };
        let Some((needed, features)) = binding.needed_version() else { continue };
        if version < needed {
            plan.refusals.push(format!("the {}: {}", binding.part(), needed.missing(features, version)));
        }
    }
}

fn check_record(record: &ApplicationRecord, list: &ApplicationList) -> Result<(), String> {
    let others = list.applications.iter().filter(|it| it.name != record.name);
    let all_bytes = others.chain([record]).map(Message::encoded_len).sum();
    at_most(
        "bytes in the names of this application's parts",
        record.encoded_len(),
        catalog::RECORD_BYTES_MAX,
    )?;
    at_most("bytes in the names of all applications' parts", all_bytes, catalog::RECORDS_BYTES_MAX)
}

fn check_bindings(list: &ApplicationList, plan: &DeployPlan) -> Result<(), String> {
    let size = |binding: &Binding| (binding.part().to_string(), binding.encoded_len());
    let (mut sizes, mut has_grown) = (BTreeMap::from_iter(list.bindings.iter().map(size)), false);
    for step in &plan.steps {
        let binding = match &step.action {
            DeployAction::Publish(upload) => &upload.binding(),
            DeployAction::Bind(action) => match &**action {
                BindingAction::Set(binding) => binding,
                BindingAction::Remove(binding) => {
                    sizes.remove(&binding.part().to_string());
                    continue;
                }
                BindingAction::Reserve(_) | BindingAction::Release(_) | BindingAction::Assign(_) => continue,
            },
            _ => continue,
        };
        let (part, bytes) = size(binding);
        sizes.insert(part, bytes + BINDING_EXTRA_BYTES);
        has_grown = true;
    }
    let (count, bytes) = (sizes.len(), sizes.values().sum());
    let result = if has_grown { catalog::check_binding_count(count, bytes) } else { Ok(()) };
    result.map_err(|why| format!("there would be {count} bindings of {bytes} bytes, but {why}"))
}

fn check_reserved(application: &Application, list: &ApplicationList) -> Vec<Result<(), String>> {
    let mut all = BTreeMap::from_iter(list.reserved.iter().map(|it| (&it.machine, it.functions.clone())));
    for name in application.machines.iter().map(|machine| &machine.name) {
        let functions = all.entry(name).or_default();
        let united = BTreeSet::from_iter(functions.drain(..).chain(application.bindings.reserved_of(name)));
        functions.extend(united);
    }
    all.retain(|_, functions| !functions.is_empty());
    let size = |(machine, functions): (&&String, &Vec<String>)| {
        ReservedFunctions { machine: machine.to_string(), functions: functions.clone() }.encoded_len()
    };
    let bytes = all.iter().map(size).sum();
    let own = all.iter().filter(|(machine, _)| application.has_machine(machine));
    let check = |(machine, functions): (&&String, &Vec<String>)| {
        let count = functions.len();
        catalog::check_reserved_count(count, bytes)
            .map_err(|why| format!("{machine} would have {count} reserved functions, but {why}"))
    };
    own.map(check).collect()
}

fn check_access(state: &AccessState, list: &ApplicationList, plan: &DeployPlan) -> Vec<Result<(), String>> {
    let mut destinations = BTreeSet::from_iter(state.destinations.iter().map(|it| &it.name));
    let mut issuers = BTreeSet::from_iter(state.issuers.iter().map(|it| &it.name));
    let mut environments = BTreeSet::from_iter(list.anonymous.iter().map(|it| &it.environment));
    let mut grants = BTreeMap::from_iter(state.roles.iter().map(|it| (&it.name, it.grants.len())));
    for step in &plan.steps {
        match &step.action {
            DeployAction::SetDestination(request, _) => _ = destinations.insert(&request.name),
            DeployAction::RemoveDestination(name) => _ = destinations.remove(name),
            DeployAction::SetIssuer(issuer, _) => _ = issuers.insert(&issuer.name),
            DeployAction::RemoveIssuer(name) => _ = issuers.remove(name),
            DeployAction::SetAnonymousIn(it) if !it.role.is_empty() => {
                _ = environments.insert(&it.environment)
            }
            DeployAction::Grant(role, added) => *grants.entry(role).or_default() += added.len(),
            DeployAction::Revoke(role, removed) => {
                grants.entry(role).and_modify(|count| *count = count.saturating_sub(removed.len()));
            }
            _ => {}
        }
    }
    let mut results = vec![
        at_most("destinations", destinations.len(), catalog::DESTINATIONS_MAX),
        at_most("issuers", issuers.len(), catalog::ISSUERS_MAX),
        at_most("environments with an anonymous role", environments.len(), catalog::ENVIRONMENT_ROLES_MAX),
        // The list has `root`, which the limit leaves out.
        at_most("roles", grants.len().saturating_sub(1), RECORDS_MAX as usize),
    ];
    results
        .extend(grants.iter().map(|(role, count)| at_most(&format!("grants of {role}"), *count, GRANTS_MAX)));
    results
}

fn at_most(subject: &str, count: usize, max: usize) -> Result<(), String> {
    match count <= max {
        true => Ok(()),
        false => Err(format!("the cluster would have {count} {subject}, the limit is {max}: remove some")),
    }
}
