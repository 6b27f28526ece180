//! Reads the machines of an application's file.

use std::path::PathBuf;

use bytes::Bytes;
use clap::ValueEnum;

use super::MachineOverrides;
use super::item::{FileItem, unknown};
use crate::catalog::{self, REPLICAS_MAX};
use crate::cli::generate::GeneratedClient;
use crate::cli::machine::{BUILTIN_KV, upgrade};
use crate::cli::settings::{self, Assignment};
use crate::cli::{Usage, typed};
use crate::interface::{Function, Interface};
use crate::machine::environment;
use crate::machine::settings::Setting;
use crate::toolchain::generate::Sdk;
use crate::toolchain::project::Project;

const KEYS: [&str; 13] = [
    "path",
    "module",
    "init",
    "argument",
    "replicas",
    "guard",
    "guard_crashes",
    "keep",
    "settings",
    "share_instances",
    "clients",
    "watch",
    "invariants",
];
const GUARD_MS_DEFAULT: u64 = 10 * 60 * 1_000;

/// The origin of a machine's module. Paths are canonical.
#[derive(Clone, PartialEq)]
pub enum MachineCode {
    Project(PathBuf, Project),
    Component(PathBuf),
    BuiltinKv,
}

/// The configuration of a creation, or the argument of an upgrade.
#[derive(Clone)]
pub struct HookValue {
    pub bytes: Option<Bytes>,
    /// The option or the line that sets it.
    place: String,
    is_secret: bool,
}

/// A value that moves to another line stays the same.
impl PartialEq for HookValue {
    fn eq(&self, other: &HookValue) -> bool {
        self.bytes == other.bytes
    }
}

impl HookValue {
    fn of_option(option: &str, bytes: Option<Bytes>) -> HookValue {
        HookValue { bytes, place: option.into(), is_secret: false }
    }

    fn read(machine: &FileItem, key: &str) -> Result<HookValue, Usage> {
        let Some(item) = machine.get(key) else {
            return Ok(HookValue::of_option(&format!("{}.{key}", machine.place()), None));
        };
        let is_secret = item.get("env").or_else(|| item.get("file")).is_some();
        Ok(HookValue { bytes: Some(item.text()?.into()), place: item.place(), is_secret })
    }

    /// Checks the value for a typed module without the hook `name`, which accepts no arguments.
    pub fn check_empty(&self, name: &str) -> Result<(), Usage> {
        let mut bytes = self.bytes.as_deref().unwrap_or_default().to_vec();
        bytes.retain(|byte| !byte.is_ascii_whitespace());
        if bytes.is_empty() || bytes == b"{}" {
            return Ok(());
        }
        Err(Usage(format!(
            "{}: the module has no hook `{name}`: remove the value, or add the hook",
            self.place
        )))
    }

    /// Checks the value against the module's hook, and returns the hook's input.
    pub fn input(&self, hook: Option<&Function>) -> Result<Bytes, Usage> {
        let HookValue { bytes, place, is_secret } = self;
        typed::hook_input(hook, place, bytes.clone().unwrap_or_default()).map_err(|why| match hook {
            Some(hook) if *is_secret => {
                Usage(typed::with_signature(&format!("{place}: it does not fit"), hook))
            }
            _ => why,
        })
    }
}

/// A machine as it should be.
#[derive(Clone, PartialEq)]
pub struct MachineSpec {
    pub name: String,
    pub code: MachineCode,
    pub init: HookValue,
    pub argument: HookValue,
    /// `None` leaves the number to the cluster's operator.
    pub replicas: Option<u32>,
    pub guard_ms: Option<u64>,
    pub guard_crashes: Option<u32>,
    pub keep_ms: Option<u64>,
    pub settings: Vec<Assignment>,
    /// `None` leaves that choice to the cluster's operator.
    pub shares_instances: Option<bool>,
    /// The language and the folder of each generated client.
    pub clients: Vec<(Sdk, PathBuf)>,
    /// Whether the environment lists those clients. Otherwise all environments share them.
    pub has_own_clients: bool,
    /// Further sources for `module dev`.
    pub watch: Vec<PathBuf>,
}

impl MachineSpec {
    pub(super) fn new(name: String, code: MachineCode) -> MachineSpec {
        MachineSpec {
            name,
            code,
            init: HookValue::of_option("--init", None),
            argument: HookValue::of_option("--argument", None),
            replicas: None,
            guard_ms: Some(GUARD_MS_DEFAULT),
            guard_crashes: None,
            keep_ms: None,
            settings: Vec::new(),
            shares_instances: None,
            clients: Vec::new(),
            has_own_clients: false,
            watch: Vec::new(),
        }
    }

    pub(super) fn read(name: &str, item: &FileItem) -> Result<MachineSpec, Usage> {
        catalog::check_name(name).map_err(|why| item.error(why))?;
        item.allow_keys(&KEYS)?;
        let guard_ms = item.optional("guard", |guard| match guard.flag() {
            Ok(is_on) => Ok(is_on.then_some(GUARD_MS_DEFAULT)),
            Err(_) => guard.parsed(upgrade::guard_ms).map(Some),
        })?;
        if let (Some(None), Some(crashes)) = (guard_ms, item.get("guard_crashes")) {
            return Err(crashes.error("this needs a guard: remove it, or `guard = false`"));
        }
        Ok(MachineSpec {
            name: name.into(),
            code: code(item)?,
            init: HookValue::read(item, "init")?,
            argument: HookValue::read(item, "argument")?,
            replicas: item.optional("replicas", |it| count(it, REPLICAS_MAX))?,
            guard_ms: guard_ms.unwrap_or(Some(GUARD_MS_DEFAULT)),
            guard_crashes: item.optional("guard_crashes", |it| count(it, u32::MAX))?,
            keep_ms: item.optional("keep", |it| it.parsed(upgrade::keep_ms))?,
            settings: read_settings(item)?,
            shares_instances: item.optional("share_instances", FileItem::flag)?,
            clients: item.list("clients", client)?,
            has_own_clients: false,
            watch: item.list("watch", FileItem::path)?,
        })
    }

    pub(super) fn override_with(&mut self, overrides: &MachineOverrides) {
        let MachineOverrides { name, init, argument } = overrides;
        if let Some(name) = name {
            self.name.clone_from(name);
        }
        for (value, option, bytes) in
            [(&mut self.init, "--init", init), (&mut self.argument, "--argument", argument)]
        {
            if bytes.is_some() {
                *value = HookValue::of_option(option, bytes.clone());
            }
        }
    }

    /// The name that its clients call. A shared client is the same for all environments.
    pub fn name_in_clients(&self) -> &str {
        if self.has_own_clients { &self.name } else { environment::local(&self.name) }
    }

    /// Whether it has clients that lack its environment.
    pub fn has_shared_clients(&self) -> bool {
        !self.clients.is_empty() && self.name_in_clients() != self.name
    }

    /// Generates the machine's clients in memory.
    pub fn generate_clients(&self, interface: Option<&Interface>) -> anyhow::Result<Vec<GeneratedClient>> {
        let name = &self.name;
        let generate = |(sdk, folder): &(Sdk, PathBuf)| match interface {
            Some(interface) => GeneratedClient::new(*sdk, interface, self.name_in_clients(), folder),
            None => {
                anyhow::bail!("the machine {name} has no interface: remove its `clients`, or make it typed")
            }
        };
        self.clients.iter().map(generate).collect()
    }
}

fn code(machine: &FileItem) -> Result<MachineCode, Usage> {
    let (item, folder) = match (machine.get("path"), machine.get("module")) {
        (Some(_), Some(module)) => return Err(module.error("give either `path` or `module`")),
        (None, Some(module)) if module.text()?.starts_with("builtin:") => {
            return module.choice("module", &[BUILTIN_KV]).map(|_| MachineCode::BuiltinKv);
        }
        (None, Some(module)) => return module.path().map(MachineCode::Component),
        (Some(path), None) => path.path().map(|folder| (Some(path), folder))?,
        (None, None) => (None, machine.file.directory.canonicalize().map_err(|why| machine.error(why))?),
    };
    match (Project::of(&folder), item) {
        (Ok(project), _) => Ok(MachineCode::Project(folder, project)),
        (Err(why), Some(path)) => Err(path.error(format_args!("{why:#}"))),
        (Err(why), None) => Err(machine.error(format_args!("it has no `path` or `module`, and {why:#}"))),
    }
}

fn count(item: &FileItem, max: u32) -> Result<u32, Usage> {
    item.parsed(|text| {
        let number = text.parse::<u32>().ok().filter(|number| (1..=max).contains(number));
        number.ok_or_else(|| format!("it cannot be {text:?}: it may be 1 to {max}"))
    })
}

fn read_settings(machine: &FileItem) -> Result<Vec<Assignment>, Usage> {
    let names = Vec::from_iter(Setting::all().map(|setting| setting.name));
    let settings = machine.table("settings")?.into_iter().map(|(name, item)| match Setting::named(name) {
        Some(_) => item.parsed(|value| settings::assignment(&format!("{name}={value}"))),
        None => Err(item.error(unknown("setting", name, &names))),
    });
    settings.collect()
}

fn client(item: &FileItem) -> Result<(Sdk, PathBuf), Usage> {
    item.allow_keys(&["lang", "out"])?;
    let values = Vec::from_iter(Sdk::value_variants().iter().filter_map(Sdk::to_possible_value));
    let names = Vec::from_iter(values.iter().flat_map(|value| value.get_name_and_aliases()));
    let sdk = item
        .require("lang")?
        .parsed(|name| Sdk::from_str(name, false).map_err(|_| unknown("language", name, &names)))?;
    Ok((sdk, item.file.directory.join(item.require("out")?.text()?).components().collect()))
}
