//! The rules of hooks, schedules, sites and routes that `deploy` and the nodes share. Nothing here reads a
//! clock or asks a cluster.
//!
//! # Layout
//! - `schemes`: the descriptions of hooks; `template`: their placeholders; `signatures`: verifies requests
//! - `calendar`: the occurrences of a schedule; `routes`: the API of an application
//! - `calls`: the arguments of their commands; `site`: the files of a site, and the paths that lead to them

mod calendar;
mod calls;
pub mod routes;
pub mod schemes;
pub(crate) mod signatures;
pub mod site;
mod template;

use bytes::Bytes;
use prost::Message;

pub use self::calendar::{Calendar, check_meaning, check_zone};
pub use self::calls::{HookEvent, command_of, occurrence_call};
pub use self::template::HookRequest;
use crate::access::{Binding, BindingAction, RoleGrant};
use crate::catalog;
use crate::machine::environment;

const BINDING_BYTES_MAX: usize = 16 << 10;
const ROUTES_BYTES_MAX: usize = 256 << 10;

/// Checks a change before it is proposed.
pub(crate) fn check_action(action: &BindingAction) -> Result<(), String> {
    match action {
        BindingAction::Set(binding) => check(binding),
        BindingAction::Remove(binding) => catalog::check_full_name(&binding.name),
        BindingAction::Assign(it) => environment::check_name(&it.environment),
        BindingAction::Reserve(it) | BindingAction::Release(it) => {
            catalog::check_full_name(&it.machine)?;
            it.functions.iter().try_for_each(|function| RoleGrant::call(&it.machine, function).check())
        }
    }
}

/// Checks a binding. The error contains no secret.
pub fn check(binding: &Binding) -> Result<(), String> {
    let Binding { name, machine, hook, schedule, site, routes, .. } = binding;
    catalog::check_full_name(name)
        .map_err(|why| format!("its name follows the rules for machines, and {why}"))?;
    catalog::check_full_name(machine)?;
    binding.reserved_function().map_or(Ok(()), |function| RoleGrant::call(machine, function).check())?;
    if environment::of(name) != environment::of(machine) {
        return Err(format!("{name} and its machine {machine} must be in the same environment"));
    }
    let bytes_max = if routes.is_some() { ROUTES_BYTES_MAX } else { BINDING_BYTES_MAX };
    if binding.encoded_len() > bytes_max {
        let bytes = binding.encoded_len();
        return Err(format!("its values have {bytes} bytes, the limit is {bytes_max}: shorten them"));
    }
    match (hook, schedule, site, routes) {
        (Some(hook), None, None, None) => schemes::check(hook),
        (None, Some(schedule), None, None) => {
            Calendar::new(schedule).and_then(|_| check_meaning(&schedule.cron)).map(drop)
        }
        (None, None, Some(site), None) => site::headers_of(site).map(drop),
        (None, None, None, Some(api)) => routes::check(name, api),
        _ => Err("a binding is either a hook, a schedule, a site or routes".into()),
    }
}

/// A binding as a cluster lists it: with the hashes of its secrets.
pub fn redacted(binding: &Binding) -> Binding {
    let mut binding = binding.clone();
    for secret in binding.hook.iter_mut().flat_map(|hook| &mut hook.secrets) {
        *secret = Bytes::copy_from_slice(&blake3::derive_key("statehouse: the secret of a hook", secret));
    }
    binding
}
