//! Reads the hooks, the schedules and the site of an application's file, and collects its reserved functions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use bytes::Bytes;
use statehouse_internal_client::access::Binding;
use statehouse_internal_client::access::v1::{Hook, Schedule, SignatureScheme, Site, SiteHeader};
use statehouse_internal_server::bindings::{self, Calendar, site};

use super::item::FileItem;
use super::{AccessSpec, FileUse, MachineCode, MachineSpec, login, parse_name};
use crate::api;
use crate::cli::{Usage, destination, duration};
use crate::interface::Interface;
use crate::machine::environment;

const SCHEMES: [(&str, SignatureScheme); 3] = [
    ("standard", SignatureScheme::Standard),
    ("stripe", SignatureScheme::Stripe),
    ("hmac", SignatureScheme::Hmac),
];
/// GitHub's header.
const SIGNATURE_HEADER_DEFAULT: &str = "x-hub-signature-256";
const KEEP_MS_DEFAULT: u64 = 7 * 24 * 60 * 60 * 1_000;

/// The parts of an application through which the outside reaches its machines.
#[derive(Default)]
pub struct BindingSpec {
    /// Each with its place in the file. With [`FileUse::MachinesOnly`], hooks have no secrets.
    pub listed: Vec<(String, Binding)>,
    /// The place of the site's `path`, and that folder. Only a deployment has it.
    pub site_folder: Option<(String, PathBuf)>,
    /// The JSON that the site serves for its page's login. Only a deployment has it.
    pub site_login: Option<String>,
    /// For a machine and a function: the place that closes it to end users.
    reserved: BTreeMap<(String, String), String>,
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
                Binding { hook: Some(read_hook(&item)?), ..read_call(name, &item, &names)? },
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
            let path = item.require("path")?;
            if root.file.purpose == FileUse::Deployment {
                spec.site_folder = Some((path.place(), path.path()?));
                let listed = item.get("login").filter(|it| !it.is_false());
                spec.site_login = listed.map(|it| login::read(&it, &access.issuers)).transpose()?;
            }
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
        self.reserve(&binding.machine, binding.reserved_function(), item.place());
        self.listed.push((item.place(), binding));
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
            let interface =
                machines.iter().find(|(name, _)| *name == binding.machine).and_then(|(_, it)| *it);
            bindings::command_of(binding, interface).map_err(|why| Usage(format!("{place}: {why}")))?;
        }
        Ok(())
    }
}

/// Reads the keys that hooks and schedules share. A file with one machine need not name it.
fn read_call(name: &str, item: &FileItem, machines: &[&str]) -> Result<Binding, Usage> {
    let machine = match (machines, item.get("machine")) {
        ([only], None) => *only,
        _ => machines[item.require("machine")?.choice("machine", machines)?],
    };
    let command = item.require("command")?.text()?;
    Ok(Binding { name: name.into(), machine: machine.into(), command, ..Binding::default() })
}

fn read_hook(item: &FileItem) -> Result<Hook, Usage> {
    item.allow_keys(&["machine", "command", "scheme", "secret", "headers", "signature_header"])?;
    let (_, scheme) = SCHEMES[item.require("scheme")?.choice("scheme", &SCHEMES.map(|(name, _)| name))?];
    let header = |item: &FileItem| item.text().map(|name| name.to_ascii_lowercase());
    let signature_header = match (scheme, item.get("signature_header")) {
        (SignatureScheme::Hmac, Some(name)) => header(&name)?,
        (SignatureScheme::Hmac, None) => SIGNATURE_HEADER_DEFAULT.into(),
        (_, Some(name)) => return Err(name.error("this is only for the scheme `hmac`")),
        (_, None) => String::new(),
    };
    item.require("secret")?;
    let secrets = match (item.file.purpose, scheme) {
        (FileUse::MachinesOnly, _) => Vec::new(),
        (_, SignatureScheme::Standard) => {
            item.list("secret", |it| destination::decode_secret(&it.secret()?, &it.place()))?
        }
        // Stripe's secrets also begin with `whsec_`, but their text itself is the key.
        _ => item.list("secret", |it| it.secret().map(Bytes::from))?,
    };
    Ok(Hook { scheme: scheme.into(), secrets, headers: item.list("headers", header)?, signature_header })
}

fn read_schedule(item: &FileItem) -> Result<Schedule, Usage> {
    item.allow_keys(&["machine", "command", "cron", "zone"])?;
    let zone =
        item.optional("zone", |zone| zone.parsed(bindings::check_zone))?.unwrap_or_else(|| "UTC".into());
    item.require("cron")?.parsed(|cron| {
        let schedule = Schedule { cron: cron.into(), zone, since_ms: 0 };
        Calendar::new(&schedule).map(|_| schedule)
    })
}

fn read_site(item: &FileItem, machines: &[MachineSpec]) -> Result<Binding, Usage> {
    item.allow_keys(&["path", "name", "hosts", "fallback", "immutable", "headers", "keep", "login"])?;
    let name = item.optional("name", FileItem::text)?.unwrap_or_else(|| "web".into());
    let machine = format!("{name}-files");
    if machines.iter().any(|it| it.name == machine && it.code != MachineCode::BuiltinKv) {
        return Err(
            item.error(format_args!("its files need the machine {machine}: give the site another `name`"))
        );
    }
    let relative =
        |item: &FileItem| item.text().map(|it| it.trim_start_matches("./").trim_matches('/').to_owned());
    let fallback =
        item.optional("fallback", |it| if it.is_false() { Ok(String::new()) } else { relative(it) })?;
    let hosts = item.list("hosts", |host| match host.parsed(api::parse_host)? {
        all if all == "*" => Err(host.error("leave out `hosts` to serve all")),
        host => Ok(host),
    })?;
    let headers = item
        .table("headers")?
        .into_iter()
        .map(|(name, value)| Ok(SiteHeader { name: name.into(), value: value.text()? }));
    let keep_ms = item.optional("keep", |keep| {
        keep.parsed(|text| if text == "0" { Ok(0) } else { duration::milliseconds(text) })
    })?;
    let site = Site {
        hosts: BTreeSet::from_iter(hosts).into_iter().collect(),
        fallback: fallback.unwrap_or_else(|| site::INDEX.into()),
        immutable: item.list("immutable", relative)?,
        headers: headers.collect::<Result<_, Usage>>()?,
        keep_ms: keep_ms.unwrap_or(KEEP_MS_DEFAULT),
        manifest: None,
    };
    Ok(Binding { name, machine, site: Some(site), ..Binding::default() })
}
