//! Bindings: the hooks, schedules, sites and routes that connect machines to the outside.

use std::fmt;

use bytes::Bytes;
use prost::Message;

use super::v1::{BindingChange, Hook, Route, Routes, Site};
use super::{ALL_FUNCTIONS, ApplicationPart, Binding, BindingAction, PartKind};
use crate::id::ClusterVersion;
use crate::machine::environment;

impl Binding {
    /// Its kind and its name, which identify it.
    pub fn part(&self) -> ApplicationPart {
        let kind = match self {
            Binding { hook: Some(_), .. } => PartKind::Hook,
            Binding { schedule: Some(_), .. } => PartKind::Schedule,
            Binding { routes: Some(_), .. } => PartKind::Routes,
            _ => PartKind::Site,
        };
        kind.named(&self.name)
    }

    /// The user that its command sees. It is the same in all environments.
    pub fn user(&self) -> String {
        format!("{}:{}", self.part().kind().name(), environment::local(&self.name))
    }

    /// The function that end users must not call. They must not reach the machine of a site at all.
    pub fn reserved_function(&self) -> Option<&str> {
        match self.part().kind() {
            PartKind::Site => Some(ALL_FUNCTIONS),
            PartKind::Routes => None,
            _ => Some(&self.command),
        }
    }

    /// The cluster version and the features for which it must wait, unless every cluster can have it.
    pub fn needed_version(&self) -> Option<(ClusterVersion, &'static str)> {
        let api = self.routes.as_ref()?;
        let is_new = api.style.is_some_and(|style| style.has_comma_lists)
            || api.routes.iter().any(|it| !it.cleared.is_empty());
        is_new.then_some((ClusterVersion::SAFE_DEFAULTS, "`comma_lists` and `cleared`"))
    }

    /// The hosts that its site or its routes list.
    pub fn hosts(&self) -> &[String] {
        let of_routes = self.routes.as_ref().map(|routes| &routes.hosts[..]);
        self.site.as_ref().map(|site| &site.hosts[..]).or(of_routes).unwrap_or_default()
    }

    /// Whether these are two sites that would answer the same requests.
    pub fn competes_with(&self, other: &Binding) -> bool {
        let overlap = |(own, other): (&Site, &Site)| share_hosts(&own.hosts, &other.hosts);
        self.name != other.name && self.site.as_ref().zip(other.site.as_ref()).is_some_and(overlap)
    }

    /// A route of each binding that would answer the same requests. Between applications, that a route is
    /// more specific is no excuse.
    pub fn competing_routes<'a>(&'a self, other: &'a Binding) -> Option<(&'a Route, &'a Route)> {
        let is_rival = |(own, others): &(&Routes, &Routes)| {
            self.name != other.name && share_hosts(&own.hosts, &others.hosts)
        };
        let (own, others) = self.routes.as_ref().zip(other.routes.as_ref()).filter(is_rival)?;
        own.routes.iter().find_map(|own| Some((own, others.routes.iter().find(|other| own.meets(other))?)))
    }
}

/// An empty list stands for all hosts that no other has.
fn share_hosts(own: &[String], others: &[String]) -> bool {
    own == others || own.iter().any(|host| others.contains(host))
}

impl fmt::Debug for Hook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hook").field("scheme", &self.scheme).finish_non_exhaustive()
    }
}

impl BindingAction {
    /// The bytes of the catalog's command that makes this change.
    pub fn command(self) -> Bytes {
        BindingChange { action: Some(self) }.encode_to_vec().into()
    }

    /// Decodes a command. `None` if the bytes are something else.
    pub fn of_command(bytes: &[u8]) -> Option<BindingAction> {
        BindingChange::decode(bytes).ok()?.action
    }
}

impl fmt::Display for BindingAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BindingAction::Set(binding) => write!(f, "set the {}", binding.part()),
            BindingAction::Remove(binding) => write!(f, "remove the {}", binding.part()),
            BindingAction::Reserve(it) => write!(f, "reserve {:?} of {}", it.functions, it.machine),
            BindingAction::Release(it) => write!(f, "release {:?} of {}", it.functions, it.machine),
            BindingAction::Assign(it) => write!(f, "assign the host {:?} to {:?}", it.host, it.environment),
        }
    }
}
