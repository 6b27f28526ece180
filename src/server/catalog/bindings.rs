//! Changes to hooks, schedules, sites, routes and reserved functions. Part of the format of the log and the
//! state.
//!
//! The node that proposes a change has checked its values. Promises: a binding's command is reserved; a
//! change never replaces one that its author has not seen; a repeated change succeeds.

use bytes::Bytes;
use prost::Message;

use super::access::row;
use super::keys;
use super::record::{MachineRecord, RefusalCode};
use super::store::{ChangeError, Store, refuse};
use crate::access::v1::{EnvironmentHost, ReservedFunctions};
use crate::access::{Binding, BindingAction, Settings};
use crate::id::ClusterVersion;
use crate::machine::environment;
use crate::machine::outcome::Context;

const BINDINGS_MAX: usize = 1_000;
/// The most bytes of all bindings, and of all reserved functions. One response must hold them.
const TOTAL_BYTES_MAX: usize = 2 << 20;
const MACHINE_FUNCTIONS_MAX: usize = 1_000;

pub(super) fn change(
    store: &mut Store,
    context: Context,
    action: BindingAction,
) -> Result<Bytes, ChangeError> {
    match action {
        BindingAction::Set(binding) => set(store, context, binding)?,
        BindingAction::Remove(binding) => match store.record::<Binding>(&key_of(&binding))? {
            Some(present) if present.revision != binding.revision => return conflict(&binding),
            present => {
                assign_hosts(store, &present.unwrap_or_default())?;
                store.call_state.delete(key_of(&binding))?;
            }
        },
        BindingAction::Assign(it) => {
            store.call_state.set(row(keys::ENVIRONMENT_HOSTS, &it.host), it.encode_to_vec())?
        }
        BindingAction::Reserve(it) => change_reserved(store, &it.machine, |all| all.extend(it.functions))?,
        BindingAction::Release(ReservedFunctions { machine, functions }) => {
            if let Some(binding) = bindings_of(store, &machine)?
                .iter()
                .find(|it| functions.iter().any(|function| Some(function.as_str()) == it.reserved_function()))
            {
                let message = format!("the {} uses one of these functions: remove it first", binding.part());
                return refuse(RefusalCode::Malformed, message);
            }
            change_reserved(store, &machine, |all| all.retain(|it| !functions.contains(it)))?;
        }
    }
    Ok(Bytes::new())
}

fn set(store: &mut Store, context: Context, mut binding: Binding) -> Result<(), ChangeError> {
    let present: Binding = store.record(&key_of(&binding))?.unwrap_or_default();
    if let Some(schedule) = binding.schedule.as_mut().filter(|it| it.since_ms == 0) {
        let same = present.schedule.as_ref().filter(|it| {
            (&it.cron, &it.zone, &present.machine) == (&schedule.cron, &schedule.zone, &binding.machine)
        });
        schedule.since_ms = same.map_or(context.time, |it| it.since_ms);
    }
    if std::mem::replace(&mut binding.revision, present.revision) != present.revision {
        return if binding == present { Ok(()) } else { conflict(&binding) };
    }
    binding.revision = context.index;
    // The present binding may be older than these records.
    assign_hosts(store, &present)?;
    assign_hosts(store, &binding)?;
    store.call_state.set(key_of(&binding), binding.encode_to_vec())?;
    let all = store.all::<Binding>(keys::BINDINGS)?;
    if let Some(other) = all.iter().find(|it| it.competes_with(&binding)) {
        let message = format!("the {} serves the same hosts: give each site its own `hosts`", other.part());
        return refuse(RefusalCode::NameTaken, message);
    }
    if let Some((other, (route, _))) = all.iter().find_map(|it| Some((it, binding.competing_routes(it)?))) {
        let message =
            format!("the {} also answer `{route}`: give each application its own `hosts`", other.part());
        return refuse(RefusalCode::NameTaken, message);
    }
    check_binding_count(all.len(), all.iter().map(Message::encoded_len).sum())
        .or_else(|why| refuse(RefusalCode::TooMany, why))?;
    match binding.reserved_function() {
        Some(function) => change_reserved(store, &binding.machine, |all| all.push(function.into())),
        None => Ok(()),
    }
}

/// Records the environment of a binding's hosts. They keep it until a binding of another one lists them.
fn assign_hosts(store: &mut Store, binding: &Binding) -> Result<(), ChangeError> {
    if store.version()? < ClusterVersion::SAFE_DEFAULTS {
        return Ok(());
    }
    for host in binding.hosts() {
        let record = environment::of(&binding.name)
            .map(|environment| EnvironmentHost { host: host.clone(), environment: environment.into() });
        store.put_unless_empty(row(keys::ENVIRONMENT_HOSTS, host), &record.unwrap_or_default())?;
    }
    Ok(())
}

/// Checks the number and the size of all bindings. The error is replicated, so its wording must stay.
pub fn check_binding_count(count: usize, bytes: usize) -> Result<(), String> {
    if count <= BINDINGS_MAX && bytes <= TOTAL_BYTES_MAX {
        return Ok(());
    }
    Err(format!(
        "a cluster has at most {BINDINGS_MAX} hooks, schedules and sites, of {TOTAL_BYTES_MAX} bytes \
         together: remove some with `statehouse application unbind`"
    ))
}

/// The same for the reserved functions of one machine, and the size of those of all.
pub fn check_reserved_count(count: usize, bytes: usize) -> Result<(), String> {
    if count <= MACHINE_FUNCTIONS_MAX && bytes <= TOTAL_BYTES_MAX {
        return Ok(());
    }
    Err(format!(
        "a machine has at most {MACHINE_FUNCTIONS_MAX} reserved functions, and a cluster \
         {TOTAL_BYTES_MAX} bytes of their names: name fewer, or delete machines"
    ))
}

fn change_reserved(
    store: &mut Store,
    machine: &str,
    change: impl FnOnce(&mut Vec<String>),
) -> Result<(), ChangeError> {
    let key = row(keys::RESERVED_FUNCTIONS, machine);
    let former = store.record::<ReservedFunctions>(&key)?.unwrap_or_default().functions;
    let mut functions = former.clone();
    change(&mut functions);
    functions.sort();
    functions.dedup();
    if functions == former {
        return Ok(());
    }
    if functions.is_empty() {
        return Ok(store.call_state.delete(key)?);
    }
    let count = functions.len();
    store.call_state.set(key, ReservedFunctions { machine: machine.into(), functions }.encode_to_vec())?;
    let all = store.all::<ReservedFunctions>(keys::RESERVED_FUNCTIONS)?;
    check_reserved_count(count, all.iter().map(Message::encoded_len).sum())
        .or_else(|why| refuse(RefusalCode::TooMany, why))?;
    // Open streams check their rights at each new revision.
    let mut settings: Settings = store.record(keys::ACCESS)?.unwrap_or_default();
    settings.revision += 1;
    Ok(store.call_state.set(keys::ACCESS.to_vec(), settings.encode_to_vec())?)
}

/// Releases the functions of a deleted machine, unless a binding or a repeated restore still needs them.
pub(super) fn forget_machine(store: &mut Store, machine: &MachineRecord) -> Result<(), ChangeError> {
    let key = row(keys::RESERVED_FUNCTIONS, &machine.name);
    if store.call_state.get(&key)?.is_some()
        && !machine.restoring
        && bindings_of(store, &machine.name)?.is_empty()
    {
        store.call_state.delete(key)?;
    }
    Ok(())
}

fn bindings_of(store: &Store, machine: &str) -> Result<Vec<Binding>, ChangeError> {
    Ok(store.all::<Binding>(keys::BINDINGS)?.into_iter().filter(|it| it.machine == machine).collect())
}

fn key_of(binding: &Binding) -> Vec<u8> {
    row(keys::BINDINGS, &binding.part().to_string())
}

fn conflict<T>(binding: &Binding) -> Result<T, ChangeError> {
    refuse(RefusalCode::NameTaken, format!("another deployment has changed the {} meanwhile", binding.part()))
}
