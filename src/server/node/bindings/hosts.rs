//! Chooses the site and the routes that serve a host.

use std::ops::Bound;
use std::sync::Arc;

use super::Bindings;
use crate::access::{Binding, PartKind};
use crate::machine::environment;

impl Bindings {
    /// The bindings with routes, of all applications.
    pub fn all_routes(&self) -> Vec<Arc<Binding>> {
        self.bindings_of(PartKind::Routes)
    }

    /// The routes that list a host. If neither they nor a site do, those that list none.
    pub fn routes(&self, host: &str) -> Vec<Arc<Binding>> {
        let lists_host = |hosts: &[String]| hosts.iter().any(|it| it.eq_ignore_ascii_case(host));
        let mut all = self.all_routes();
        if all.iter().flat_map(|it| &it.routes).any(|it| lists_host(&it.hosts)) {
            all.retain(|binding| binding.routes.as_ref().is_some_and(|it| lists_host(&it.hosts)));
        } else if !all.is_empty() {
            let is_taken = self
                .bindings_of(PartKind::Site)
                .iter()
                .flat_map(|it| &it.site)
                .any(|it| lists_host(&it.hosts));
            all.retain(|binding| !is_taken && self.takes_unlisted(binding, host));
        }
        all
    }

    /// Their keys begin with the name of their kind.
    fn bindings_of(&self, kind: PartKind) -> Vec<Arc<Binding>> {
        let catalog = self.catalog.load();
        let later = catalog.bindings.range::<str, _>((Bound::Included(kind.name()), Bound::Unbounded));
        later
            .take_while(|(key, _)| key.starts_with(kind.name()))
            .map(|(_, binding)| binding.clone())
            .collect()
    }

    /// The site that lists a host, or else the one that lists none.
    pub fn site(&self, host: &str) -> Option<Arc<Binding>> {
        let catalog = self.catalog.load();
        let sites = || catalog.bindings.values().filter_map(|it| Some((it, &it.site.as_ref()?.hosts)));
        let listing = sites().find(|(_, hosts)| hosts.iter().any(|it| it.eq_ignore_ascii_case(host)));
        let other = || sites().find(|(binding, _)| self.takes_unlisted(binding, host));
        listing.or_else(other).map(|(binding, _)| binding.clone())
    }

    /// Whether a binding serves a host that no other lists. A host stays with its last environment.
    fn takes_unlisted(&self, binding: &Binding, host: &str) -> bool {
        binding.hosts().is_empty()
            && self.environment_of_host(host).is_none_or(|own| environment::of(&binding.name) == Some(&own))
    }

    /// The environment whose site or routes were the last to list a host.
    pub fn environment_of_host(&self, host: &str) -> Option<String> {
        Some(self.catalog.load().environment_hosts.get(host)?.environment.clone())
    }

    /// Whether a machine has a namesake in an environment, and its own pages have a site with hosts. A page
    /// at any other host may then be that of an environment whose site has moved.
    pub fn needs_known_page(&self, machine: &str) -> bool {
        let catalog = self.catalog.load();
        let start = environment::join(machine, Some(""));
        let next = catalog.machines.range::<str, _>((Bound::Included(&*start), Bound::Unbounded)).next();
        let mut outside = catalog.bindings.values().filter(|it| environment::of(&it.name).is_none());
        next.is_some_and(|(name, _)| name.starts_with(&*start)) && outside.any(|it| it.site.is_some())
    }
}
