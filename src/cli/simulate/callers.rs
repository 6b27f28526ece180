//! The users of a simulation, and the functions that each may call.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};
use statehouse_internal_server::oidc::SampleUser;

use super::blueprint::{Blueprint, SimulatedMachine};
use super::stand_ins::RESPOND;
use crate::access::{Issuer, ROOT, RoleGrant};
use crate::cli::Usage;
use crate::cli::application::{Application, allows_call};
use crate::interface::FunctionKind;
use crate::machine::principal::{CallerKind, Principal, pack};

const PEOPLE: [&str; 3] = ["ann", "bob", "cleo"];

pub struct SimulatedUser {
    /// Its name in scripts.
    pub name: String,
    pub principal: String,
    /// The texts by which an argument can name it: its claims, and under the empty key its name.
    pub identities: BTreeMap<String, String>,
    reach: UserReach,
}

enum UserReach {
    Everything,
    Granted(Vec<RoleGrant>),
    /// The functions that no other user may call.
    Rest,
    Hook {
        machine: String,
        command: String,
    },
}

impl SimulatedUser {
    pub fn is_hook(&self) -> bool {
        matches!(self.reach, UserReach::Hook { .. })
    }
}

/// The users of an application: those of each issuer, the anonymous one, one for each other role, and an
/// administrator. Without roles, the administrator and three others call everything. Also returns notes about
/// missing claims.
pub fn of(application: &Application) -> Result<(Vec<SimulatedUser>, Vec<String>), Usage> {
    let (access, mut users) = (&application.access, Vec::<SimulatedUser>::new());
    let mut add = |name: &str, principal: String, reach: UserReach| {
        let name = name.replace(char::is_whitespace, "-");
        if users.iter().all(|user| user.name != name) {
            let claims: Map<String, Value> =
                serde_json::from_str(Principal::of(&principal).claims()).unwrap_or_default();
            let claims =
                claims.into_iter().filter_map(|(claim, value)| Some((claim, value.as_str()?.into())));
            let identities = claims.chain([(String::new(), name.clone())]).collect();
            users.push(SimulatedUser { name, principal, identities, reach });
        }
    };
    for (name, principal) in &application.simulation.users {
        add(name, principal.clone(), UserReach::Everything);
    }
    for (_, hook) in application.bindings.listed.iter().filter(|(_, binding)| binding.hook.is_some()) {
        add(
            &hook.user(),
            hook.user(),
            UserReach::Hook { machine: hook.machine.clone(), command: hook.command.clone() },
        );
    }
    let mut notes = Vec::new();
    for issuer in &access.issuers {
        let mut missing = BTreeSet::from_iter(issuer.claims.iter().map(String::as_str));
        for (name, SampleUser { roles, claims }) in end_users(application, issuer)? {
            missing.retain(|claim| claims.get(*claim).is_none());
            let granted = access.roles.iter().filter(|role| roles.contains(&role.name));
            let reach = UserReach::Granted(granted.flat_map(|role| role.grants.iter().cloned()).collect());
            add(&name, pack(CallerKind::EndUser, &name, &roles, &claims.to_string()), reach);
        }
        notes.extend(missing.into_iter().map(|claim| {
            let example = format!("claims.{} = ['{}']", issuer.name, json!({ claim: "a" }));
            format!("no user had the claim `{claim}`; give values in `[simulate]`, as in {example}")
        }));
    }
    for role in &access.roles {
        let reach = UserReach::Granted(role.grants.clone());
        if access.anonymous.as_ref().is_some_and(|anonymous| anonymous.role == role.name) {
            add("anonymous", pack(CallerKind::Anonymous, "", &[&role.name], ""), reach);
        } else if !access.issuers.iter().any(|issuer| issuer.gives(&role.name)) {
            add(&role.name, pack(CallerKind::Trusted, &role.name, &[&role.name], ""), reach);
        }
    }
    let mut reach = UserReach::Rest;
    if access.roles.is_empty() {
        reach = UserReach::Everything;
        PEOPLE.into_iter().for_each(|name| add(name, name.into(), UserReach::Everything));
    }
    add(ROOT, pack(CallerKind::Trusted, ROOT, &[ROOT], ""), reach);
    Ok((users, notes))
}

/// Three people whom an issuer admits, and one more for each role with a condition that none of them meets.
fn end_users(application: &Application, issuer: &Issuer) -> Result<Vec<(String, SampleUser)>, Usage> {
    let given = application.simulation.claims.get(&issuer.name).map_or(&[][..], Vec::as_slice);
    let user = |person: &str, number: usize, condition: Option<&str>| {
        let usual =
            Map::from_iter(issuer.claims.iter().filter_map(|it| Some((it.clone(), claim(it, person)?))));
        let given = given.iter().cycle().nth(number).cloned().unwrap_or_default();
        let name = format!("{}:{person}", issuer.name);
        match SampleUser::new(issuer, condition, usual, given, number) {
            Ok(user) => Ok((name, user)),
            Err(why) => Err(Usage(format!(
                "cannot simulate the user {name}: {why}; give fitting `claims.{}` in `[simulate]`",
                issuer.name
            ))),
        }
    };
    let mut users = Vec::new();
    for number in 0..PEOPLE.len().max(given.len()) {
        let person = PEOPLE.get(number).map_or_else(|| format!("user-{}", number + 1), ToString::to_string);
        users.push(user(&person, number, None)?);
    }
    for rule in &issuer.rules().roles {
        if users.iter().all(|(_, user)| !user.roles.contains(&rule.role)) {
            users.push(user(&rule.role, 0, Some(&rule.condition))?);
        }
    }
    Ok(users)
}

/// The standard claims that the login for development also has.
fn claim(name: &str, person: &str) -> Option<Value> {
    match name {
        // Names are not unique, so two users share one.
        "name" if person == PEOPLE[2] => Some(json!(PEOPLE[1])),
        "sub" | "name" | "preferred_username" => Some(json!(person)),
        "email" => Some(json!(format!("{person}@example.com"))),
        "email_verified" => Some(json!(true)),
        _ => None,
    }
}

impl Blueprint {
    /// The user who creates and upgrades the machines, and runs the invariants.
    pub fn deployer(&self) -> &str {
        self.users.iter().find(|user| user.name == ROOT).map_or("", |user| &user.principal)
    }

    /// Whether a cluster would pass a user's call to the machine.
    pub fn permits(&self, user: usize, machine: usize, kind: FunctionKind, function: &str) -> bool {
        let machine = self.machines[machine].name.as_str();
        match &self.users[user].reach {
            UserReach::Hook { machine: own, command } => own == machine && command == function,
            UserReach::Everything | UserReach::Rest => true,
            UserReach::Granted(grants) => {
                !self.application.bindings.is_reserved(machine, function)
                    && grants.iter().any(|it| it.is_on(machine) && allows_call(it, kind, function))
            }
        }
    }

    /// Whether a function is the command of a hook.
    pub fn is_of_hook(&self, machine: &str, function: &str) -> bool {
        self.users.iter().any(|user| match &user.reach {
            UserReach::Hook { machine: own, command } => own == machine && command == function,
            _ => false,
        })
    }

    /// The positions of the users who call a function.
    pub fn callers(&self, machine: usize, kind: FunctionKind, function: &str) -> Vec<usize> {
        let SimulatedMachine { name, examples, .. } = &self.machines[machine];
        if self.machines[machine].excludes(function) {
            return Vec::new();
        }
        let mut callers = Vec::new();
        for (position, user) in self.users.iter().enumerate() {
            let may_call = match &user.reach {
                _ if self.is_stand_in(machine) => user.name == ROOT && function != RESPOND,
                _ if !self.permits(position, machine, kind, function) => false,
                UserReach::Hook { .. } => examples.iter().any(|(it, _)| it.name == function),
                _ if self.application.bindings.is_reserved(name, function) => false,
                UserReach::Everything | UserReach::Granted(_) => true,
                UserReach::Rest => callers.is_empty(),
            };
            callers.extend(may_call.then_some(position));
        }
        callers
    }
}
