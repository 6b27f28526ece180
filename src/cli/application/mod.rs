//! Reads an application from `statehouse.toml`: its machines, roles, issuers and destinations.
//!
//! A project whose file lists no machines is an application with one. Nothing here asks a cluster.
//!
//! # Layout
//! - `item`: values with their lines, from the file, from variables and from other files
//! - `machines`: the table `machines`; `access`: the tables `roles`, `issuers` and `destinations`
//! - `bindings`: the tables `schedules` and `site`; `hooks`, `routes`: those tables; `login`: `site.login`
//! - `invariants`: the key `invariants`; `simulation`: the table `simulate`
//! - `environments`: the table `env`, which changes the others

mod access;
mod bindings;
mod environments;
mod hooks;
pub mod invariants;
mod item;
mod login;
mod machines;
mod routes;
pub mod simulation;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;

pub use self::access::{AccessSpec, allows_call};
pub use self::bindings::{BindingSpec, SiteSource};
use self::environments::EnvironmentSpec;
pub use self::item::unknown;
use self::item::{ApplicationFile, FileItem};
pub use self::login::LOGIN_PATH;
pub use self::machines::{MachineCode, MachineSpec};
use super::{Usage, payload};
use crate::access::{ApplicationPart, PartKind};
use crate::machine::environment;
use crate::toolchain::project::{APPLICATION_KEYS, FILE, PROJECT_KEYS, Project};
use crate::{api, catalog};

const MACHINES_MAX: usize = 100;

/// The reason for reading the file, which decides the variables that must be set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FileUse {
    Deployment,
    /// Needs no values of issuers and destinations.
    MachinesOnly,
    /// Prefers the values marked `dev`, and needs no addresses of issuers.
    Development,
    /// Like `MachinesOnly`, but prefers the values marked `dev`.
    Simulation,
}

/// The contents of the file for one environment, with the names that the cluster has.
pub struct Application {
    /// The key `application`. Without it, the machines identify the application.
    pub name: Option<String>,
    pub environment: Option<EnvironmentSpec>,
    /// The name of the project in the file's own folder; empty if no machine comes from there.
    pub project: String,
    /// Whether the file describes only a project, which may be a part of a larger application.
    pub is_project_only: bool,
    /// In the order of the file; at least one.
    pub machines: Vec<MachineSpec>,
    pub access: AccessSpec,
    pub bindings: BindingSpec,
    /// The web pages that may call the node of `module dev`.
    pub origins: Vec<String>,
    pub invariants: Vec<invariants::InvariantSpec>,
    pub simulation: simulation::SimulationSpec,
}

// Options for an application with one machine.
#[derive(Debug, Args)]
pub struct MachineOptions {
    /// Name of the machine, if the file lists none [default: the project's]
    #[arg(long)]
    name: Option<String>,
    /// The configuration that this machine is created with; as for `machine create`
    #[arg(long, value_name = "TEXT|@FILE|-", allow_negative_numbers = true)]
    init: Option<OsString>,
    /// The argument of its upgrades; as for `machine upgrade`
    #[arg(long, value_name = "TEXT|@FILE|-", allow_negative_numbers = true)]
    argument: Option<OsString>,
}

/// The values of [`MachineOptions`], which replace those of the file.
#[derive(Default, PartialEq)]
pub struct MachineOverrides {
    pub name: Option<String>,
    init: Option<Bytes>,
    argument: Option<Bytes>,
}

impl MachineOptions {
    pub fn read(&self) -> anyhow::Result<MachineOverrides> {
        let read = |value: &Option<OsString>| value.as_deref().map(|it| payload::read(it, false)).transpose();
        Ok(MachineOverrides {
            name: self.name.clone(),
            init: read(&self.init)?,
            argument: read(&self.argument)?,
        })
    }
}

impl Application {
    /// The issuers for which the users of the development login stand in, unless the file says nothing of
    /// users.
    pub fn development_issuers(&self) -> Option<&[crate::access::Issuer]> {
        let access = &self.access;
        (!access.issuers.is_empty() || access.anonymous.is_some()).then_some(&access.issuers)
    }

    pub fn read(
        directory: &Path,
        purpose: FileUse,
        overrides: &MachineOverrides,
        environment: Option<&str>,
    ) -> anyhow::Result<Application> {
        let file = ApplicationFile::read(directory, purpose)?;
        let tree = file.parse()?;
        let root = FileItem::root(&file, &tree);
        root.allow_keys(&[&PROJECT_KEYS[..], &APPLICATION_KEYS].concat())?;
        let base = root;
        let (environment, root) = EnvironmentSpec::select(base.clone(), environment)?;
        let suffix = environment.as_ref().filter(|it| it.has_suffix).map(|it| it.name.as_str());
        let mut machines = read_machines(&root)?;
        let invariants = invariants::read(&root, &machines)?;
        let simulation = simulation::SimulationSpec::read(&root, &machines)?;
        if let (Some(_), Some(listed)) = (&overrides.name, root.get("machines")) {
            return Err(listed.error("this table names the machines: leave out --name").into());
        }
        if let [machine] = &mut machines[..] {
            machine.override_with(overrides);
            catalog::check_name(&machine.name)
                .map_err(|why| Usage(format!("{why}; set another name with --name")))?;
        } else if *overrides != MachineOverrides::default() {
            let text = format!("--init and --argument are for a single machine: set these in {FILE}");
            return Err(Usage(text).into());
        }
        let access =
            AccessSpec::read(&root, &Vec::from_iter(machines.iter().map(|machine| &*machine.name)), suffix)?;
        let mut bindings = BindingSpec::read(&root, &base, &machines, &access, suffix)?;
        for machine in &mut machines {
            machine.has_own_clients =
                environment.as_ref().is_some_and(|it| it.client_owners.contains(&machine.name));
            machine.name = environment::join(&machine.name, suffix).into_owned();
            catalog::check_full_name(&machine.name).map_err(Usage)?;
        }
        let name = root
            .optional("application", |item| item.parsed(parse_name))?
            .filter(|_| overrides.name.is_none());
        let project = project_in(&directory.canonicalize()?, &machines);
        let is_project_only = name.is_none()
            && environment.is_none()
            && root.get("machines").is_none()
            && access.is_empty()
            && bindings.listed.is_empty();
        invariants
            .iter()
            .for_each(|it| bindings.reserve(&machines[it.machine].name, &it.query, it.place.clone()));
        bindings.check_grants(&access)?;
        let origins = root.optional("dev", |table| {
            table.allow_keys(&["origins"])?;
            table.list("origins", |origin| origin.parsed(api::parse_origin))
        })?;
        let (project, origins) = (project.unwrap_or_default(), origins.unwrap_or_default());
        Ok(Application {
            name,
            environment,
            project,
            is_project_only,
            machines,
            access,
            bindings,
            origins,
            invariants,
            simulation,
        })
    }

    /// The environment with which its names in the cluster end.
    pub fn suffix(&self) -> Option<&str> {
        environment::of(&self.machines[0].name)
    }

    /// Adds the machine that stores the site's files, unless the file lists it.
    pub fn with_site_machine(mut self) -> Application {
        if let Some(site) = self.bindings.site().filter(|site| !self.has_machine(&site.machine)) {
            self.machines.push(MachineSpec::new(site.machine.clone(), MachineCode::BuiltinKv));
        }
        self
    }

    pub fn has_machine(&self, name: &str) -> bool {
        self.machines.iter().any(|machine| machine.name == name)
    }

    /// Whether a pattern matches one of its machines.
    pub fn is_matched_by(&self, pattern: &str) -> bool {
        self.machines.iter().any(|machine| environment::matches(pattern, &machine.name))
    }

    /// Its machines, roles, issuers, destinations and bindings.
    pub fn parts(&self) -> Vec<ApplicationPart> {
        let mut parts = Vec::from_iter(self.machines.iter().map(|it| PartKind::Machine.named(&it.name)));
        parts.extend(self.access.roles.iter().map(|it| PartKind::Role.named(&it.name)));
        parts.extend(self.access.issuers.iter().map(|it| PartKind::Issuer.named(&it.name)));
        parts.extend(self.access.destinations.iter().map(|(_, it)| PartKind::Destination.named(&it.name)));
        parts.extend(self.bindings.listed.iter().map(|(_, it)| it.part()));
        parts
    }
}

/// The name of the project in a folder, if one of the machines comes from there.
fn project_in(folder: &Path, machines: &[MachineSpec]) -> Option<String> {
    machines.iter().find_map(|machine| match &machine.code {
        MachineCode::Project(path, project) if path == folder => Some(project.name.clone()),
        _ => None,
    })
}

fn parse_name(name: &str) -> Result<String, String> {
    catalog::check_name(name).map_err(|why| format!("it follows the rules for machines, and {why}"))?;
    Ok(name.into())
}

fn read_machines(root: &FileItem) -> anyhow::Result<Vec<MachineSpec>> {
    let (listed, directory) = (root.table("machines")?, &root.file.directory);
    if let Some((_, item)) = listed.get(MACHINES_MAX) {
        return Err(item
            .error(format_args!("an application has at most {MACHINES_MAX} machines: split it"))
            .into());
    }
    if listed.is_empty() {
        if let Some(table) = APPLICATION_KEYS.iter().find_map(|key| root.get(key))
            && root.get("name").is_none()
        {
            return Err(table.error("the file has no machine: add `[machines.NAME]` with its `path`").into());
        }
        let project = Project::of(directory)?;
        let name = project.name.clone();
        return Ok(vec![MachineSpec::new(name, MachineCode::Project(directory.canonicalize()?, project))]);
    }
    let (mut machines, mut folders) = (Vec::new(), BTreeSet::new());
    for (name, item) in listed {
        let machine = MachineSpec::read(name, &item)?;
        if let Some((_, folder)) = machine.clients.iter().find(|(_, folder)| !folders.insert(folder.clone()))
        {
            return Err(item
                .error(format_args!("two clients have the folder {folder:?}: give each its own"))
                .into());
        }
        machines.push(machine);
    }
    Ok(machines)
}

/// The folders of an application's projects. Needs none of its secrets.
pub fn project_folders(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let file = ApplicationFile::read(directory, FileUse::MachinesOnly)?;
    let tree = file.parse()?;
    let root = FileItem::root(&file, &tree);
    let mut listed = root.table("machines")?;
    let mut folders = BTreeSet::from_iter(listed.is_empty().then(|| directory.to_owned()));
    if let Some(simulation) = root.get("simulate") {
        listed.extend(simulation.table("stand_ins")?);
    }
    for (_, item) in listed.iter().filter(|(_, item)| item.get("module").is_none()) {
        folders.insert(
            item.optional("path", FileItem::text)?.map_or(directory.to_owned(), |it| directory.join(it)),
        );
    }
    Ok(folders.into_iter().collect())
}
