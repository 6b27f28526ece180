//! The methods of [`Node`] for hooks, schedules, sites, routes and reserved functions.

use std::sync::Arc;

use super::Node;
use crate::access::{Binding, BindingAction, PartKind};
use crate::bindings::HookEvent;
use crate::bindings::signatures::HookFault;
use crate::error::Error;
use crate::machine::outcome::Refusal;

/// Bindings.
impl Node {
    pub(crate) async fn bind(&self, action: BindingAction) -> Result<Vec<String>, Error> {
        self.parts.bindings.change(&self.requester, action).await
    }

    pub(crate) fn hook(&self, name: &str) -> Option<Arc<Binding>> {
        self.parts.base.catalog.load().bindings.get(&PartKind::Hook.named(name).to_string()).cloned()
    }

    /// Counts a request to a hook: its fault, or that it was valid.
    pub(crate) fn note_hook_request(&self, hook: &Binding, fault: Option<HookFault>) {
        self.parts.health.note_hook_request(hook, fault);
    }

    pub(crate) fn all_routes(&self) -> Vec<Arc<Binding>> {
        self.parts.bindings.all_routes()
    }

    pub(crate) fn routes(&self, host: &str) -> Vec<Arc<Binding>> {
        self.parts.bindings.routes(host)
    }

    pub(crate) fn site(&self, host: &str) -> Option<Arc<Binding>> {
        self.parts.bindings.site(host)
    }

    pub(crate) fn environment_of_host(&self, host: &str) -> Option<String> {
        self.parts.bindings.environment_of_host(host)
    }

    pub(crate) fn needs_known_page(&self, machine: &str) -> bool {
        self.parts.bindings.needs_known_page(machine)
    }

    /// Applies an event of a hook, unless it has succeeded before. Returns the refusal, if there is one.
    pub(crate) async fn deliver_event(
        &self,
        binding: &Binding,
        event: &HookEvent<'_>,
    ) -> Result<Option<Refusal>, Error> {
        self.parts.bindings.deliver(binding, event).await
    }

    pub(crate) fn has_reserved_functions(&self, machine: &str) -> bool {
        self.parts.base.catalog.load().reserved_functions.contains_key(machine)
    }

    /// Whether a function is closed to end users and anonymous callers.
    pub(crate) fn is_reserved(&self, machine: &str, function: &str) -> bool {
        let catalog = self.parts.base.catalog.load();
        catalog.reserved_functions.get(machine).is_some_and(|it| it.functions.iter().any(|it| it == function))
    }
}
