//! Reads the bindings of an application's file, and collects its reserved functions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use statehouse_internal_client::access::Binding;
use statehouse_internal_client::access::v1::{Schedule, Site, SiteHeader};
use statehouse_internal_server::bindings::{self, Calendar, site};

use super::item::FileItem;
use super::routes::{self, RoutePlaces};
use super::{AccessSpec, FileUse, MachineCode, MachineSpec, hooks, login, parse_name};
use crate::api;
use crate::cli::{Usage, duration};
use crate::interface::Interface;
use crate::machine::environment;
use crate::time::Clock;

const KEEP_MS_DEFAULT: u64 = 7 * 24 * 60 * 60 * 1_000;

/// The parts of an application through which the outside reaches its machines.
#[derive(Default)]
pub struct BindingSpec {
    /// Each with its place in the file. With [`FileUse::MachinesOnly`], hooks have no secrets.
    pub listed: Vec<(String, Binding)>,
    /// Only a deployment has it.
    pub site_source: Option<SiteSource>,
    /// The JSON that the site serves for its page's login. Only a deployment has it.
    pub site_login: Option<String>,
    /// For a machine and a function: the place that closes it to end users.
    reserved: BTreeMap<(String, String), String>,
    route_places: RoutePlaces,
    /// The settings that may not do what their author expects, each with its place.
    pub warnings: Vec<String>,
}

/// The folder of a site, and the settings that decide how it is read.
pub struct SiteSource {
    /// The place of the site's `path`.
    pub place: String,
    pub root: PathBuf,
    /// Whether the file has the key `fallback`.
    pub has_fallback: bool,
    /// The page for the status 404, if the file has that key. Empty for none.
    pub not_found: Option<String>,
    /// Content types, by the path of a file or by `*` and its ending.
    pub types: Vec<(String, String)>,
    /// The hidden files and folders that are published.
    pub include: Vec<String>,
    /// The paths that pages may name although the site lacks them.
    pub external: Vec<String>,
}

impl BindingSpec {
    /// `base` is the file without the changes of its environment. The machines have their local names.
    pub(super) fn read(
        root: &FileItem,
        base: &FileItem,
        machines: &[MachineSpec],
        access: &AccessSpec,
        suffix: Option<&str>,
    ) -> Result<BindingSpec, Usage> {
        let (mut spec, names) =
            (BindingSpec::default(), Vec::from_iter(machines.iter().map(|it| it.name.as_str())));
        for (name, item) in root.table("hooks")? {
            spec.add(
                Binding { hook: Some(hooks::read(&item)?), ..read_call(name, &item, &names)? },
                &item,
                suffix,
            )?;
        }
        for (name, item) in root.table("schedules")? {
            spec.add(
                Binding { schedule: Some(read_schedule(&item)?), ..read_call(name, &item, &names)? },
                &item,
                suffix,
            )?;
        }
        // An environment without a hook still has its command, unless it also leaves out the machine.
        for (name, item) in [base.table("hooks")?, base.table("schedules")?].concat() {
            if let Ok(Binding { machine, command, .. }) = read_call(name, &item, &names) {
                spec.reserve(&environment::join(&machine, suffix), &command, item.place());
            }
        }
        if let Some(item) = root.get("site").filter(|_| root.file.purpose != FileUse::Development) {
            spec.add(read_site(&item, machines)?, &item, suffix)?;
            item.require("path")?;
            if root.file.purpose == FileUse::Deployment {
                spec.site_source = Some(read_source(&item)?);
                let listed = item.get("login").filter(|it| !it.is_false());
                spec.site_login = listed.map(|it| login::read(&it, &access.issuers)).transpose()?;
            }
        }
        if let Some((binding, places)) = routes::read(root, &names, suffix)? {
            spec.add(binding, &root.get("api").map_or_else(|| root.require("routes"), Ok)?, suffix)?;
            spec.route_places = places;
        }
        Ok(spec)
    }

    fn add(&mut self, mut binding: Binding, item: &FileItem, suffix: Option<&str>) -> Result<(), Usage> {
        parse_name(&binding.name).map_err(|why| item.error(why))?;
        for name in [&mut binding.name, &mut binding.machine] {
            *name = environment::join(name, suffix).into_owned();
        }
        if binding.hook.is_none() || item.file.purpose != FileUse::MachinesOnly {
            bindings::check(&binding).map_err(|why| item.error(why))?;
        }
        let place = item.place();
        if let Some(function) = binding.reserved_function() {
            self.reserve(&binding.machine, function, place.clone());
        }
        self.warnings
            .extend(warnings_about(&binding).into_iter().map(|warning| format!("{place}: {warning}")));
        self.listed.push((place, binding));
        Ok(())
    }

    /// Closes a function to end users and anonymous callers, whatever their grants.
    pub(super) fn reserve(&mut self, machine: &str, function: &str, place: String) {
        self.reserved.entry((machine.into(), function.into())).or_insert(place);
    }

    pub fn is_reserved(&self, machine: &str, function: &str) -> bool {
        self.reserved.contains_key(&(machine.into(), function.into()))
    }

    pub fn reserved_of(&self, machine: &str) -> Vec<String> {
        self.reserved.keys().filter(|(own, _)| own == machine).map(|(_, function)| function.clone()).collect()
    }

    pub fn site(&self) -> Option<&Binding> {
        self.listed.iter().map(|(_, binding)| binding).find(|binding| binding.site.is_some())
    }

    pub fn routes(&self) -> Option<&Binding> {
        self.listed.iter().map(|(_, binding)| binding).find(|binding| binding.routes.is_some())
    }

    /// Refuses a grant to end users that names a reserved function.
    pub(super) fn check_grants(&self, access: &AccessSpec) -> Result<(), Usage> {
        for ((machine, function), place) in &self.reserved {
            if access
                .public_grants()
                .any(|it| it.machine == *machine && it.function() == Some(function.as_str()))
            {
                return Err(Usage(format!(
                    "{place}: this closes `{function}` to end users, but one of their roles lists it: remove \
                     it there, or give them a function of their own"
                )));
            }
        }
        Ok(())
    }

    /// Checks that the commands exist, and take the right arguments. Each machine comes with its interface.
    pub fn check_commands(&self, machines: &[(&str, Option<&Interface>)]) -> Result<(), Usage> {
        for (place, binding) in self.listed.iter().filter(|(_, binding)| binding.site.is_none()) {
            if let Some(api) = &binding.routes {
                self.route_places.check(api, machines)?;
                continue;
            }
            let interface =
                machines.iter().find(|(name, _)| *name == binding.machine).and_then(|(_, it)| *it);
            bindings::command_of(binding, interface).map_err(|why| Usage(format!("{place}: {why}")))?;
        }
        Ok(())
    }
}

fn warnings_about(binding: &Binding) -> Vec<String> {
    binding.schedule.as_ref().and_then(|it| bindings::check_meaning(&it.cron).ok()).unwrap_or_default()
}

/// The machine that a table names. A file with one machine need not name it.
pub(super) fn machine_of<'m>(item: &FileItem, machines: &[&'m str]) -> Result<&'m str, Usage> {
    Ok(match (machines, item.get("machine")) {
        ([only], None) => only,
        _ => machines[item.require("machine")?.choice("machine", machines)?],
    })
}

/// Reads the keys that hooks and schedules share.
fn read_call(name: &str, item: &FileItem, machines: &[&str]) -> Result<Binding, Usage> {
    let machine = machine_of(item, machines)?;
    let command = item.require("command")?.text()?;
    Ok(Binding { name: name.into(), machine: machine.into(), command, ..Binding::default() })
}

fn read_schedule(item: &FileItem) -> Result<Schedule, Usage> {
    item.allow_keys(&["machine", "command", "cron", "zone"])?;
    let zone =
        item.optional("zone", |zone| zone.parsed(bindings::check_zone))?.unwrap_or_else(|| "UTC".into());
    item.require("cron")?.parsed(|cron| {
        let schedule = Schedule { cron: cron.into(), zone, since_ms: 0 };
        if Calendar::new(&schedule)?.next_after(Clock::start().now().wall_ms).is_none() {
            return Err(format!(
                "{cron:?} never occurs again in {}: summer time may skip its hour",
                schedule.zone
            ));
        }
        bindings::check_meaning(cron).map(|_| schedule)
    })
}

fn read_site(item: &FileItem, machines: &[MachineSpec]) -> Result<Binding, Usage> {
    item.allow_keys(&[
        "path",
        "name",
        "hosts",
        "fallback",
        "immutable",
        "headers",
        "keep",
        "login",
        "not_found",
        "types",
        "include",
        "external",
    ])?;
    let name = item.optional("name", FileItem::text)?.unwrap_or_else(|| "web".into());
    let machine = format!("{name}-files");
    if machines.iter().any(|it| it.name == machine && it.code != MachineCode::BuiltinKv) {
        return Err(
            item.error(format_args!("its files need the machine {machine}: give the site another `name`"))
        );
    }
    let fallback = item.optional("fallback", page_or_none)?;
    let headers = item
        .table("headers")?
        .into_iter()
        .map(|(name, value)| Ok(SiteHeader { name: name.into(), value: value.text()? }));
    let keep_ms = item.optional("keep", |keep| {
        keep.parsed(|text| if text == "0" { Ok(0) } else { duration::milliseconds(text) })
    })?;
    let site = Site {
        hosts: read_hosts(item)?,
        fallback: fallback.unwrap_or_else(|| site::INDEX.into()),
        immutable: item.list("immutable", relative)?,
        headers: headers.collect::<Result<_, Usage>>()?,
        keep_ms: keep_ms.unwrap_or(KEEP_MS_DEFAULT),
        manifest: None,
    };
    Ok(Binding { name, machine, site: Some(site), ..Binding::default() })
}

/// The sorted `hosts` of a table.
pub(super) fn read_hosts(item: &FileItem) -> Result<Vec<String>, Usage> {
    let hosts = item.list("hosts", |host| match host.parsed(api::parse_host)? {
        all if all == "*" => Err(host.error("leave out `hosts` to serve all")),
        host => Ok(host),
    })?;
    if let Some(empty) = item.get("hosts").filter(|_| hosts.is_empty()) {
        return Err(empty.error("the list is empty: name a host, or leave out `hosts` to serve all others"));
    }
    Ok(BTreeSet::from_iter(hosts).into_iter().collect())
}

fn read_source(item: &FileItem) -> Result<SiteSource, Usage> {
    let path = item.require("path")?;
    let types = item.table("types")?.into_iter().map(|(pattern, value)| {
        let content_type = value.parsed(|text| site::check_content_type(text).map(|()| text.to_owned()))?;
        Ok((pattern.trim_start_matches('/').to_owned(), content_type))
    });
    Ok(SiteSource {
        place: path.place(),
        root: path.path()?,
        has_fallback: item.get("fallback").is_some(),
        not_found: item.optional("not_found", page_or_none)?,
        types: types.collect::<Result<_, Usage>>()?,
        include: item.list("include", relative)?,
        external: item.list("external", relative)?,
    })
}

/// A path within a site.
fn relative(item: &FileItem) -> Result<String, Usage> {
    item.text().map(|it| it.trim_start_matches("./").trim_matches('/').to_owned())
}

/// The same, or an empty one for `false`.
fn page_or_none(item: &FileItem) -> Result<String, Usage> {
    if item.is_false() { Ok(String::new()) } else { relative(item) }
}
