//! Builds and loads an application, and checks the names in its file. All runs share the result.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Context;
use bytes::Bytes;
use serde_json::Value;
use statehouse_internal_server::node::KV_COMPONENT;

use super::bindings::{self, SimulatedSchedule};
use super::callers::{self, SimulatedUser};
use super::invariants::Invariant;
use crate::cli::application::{Application, FileUse, MachineCode, MachineOverrides, MachineSpec, unknown};
use crate::cli::{Usage, module, settings, typed};
use crate::interface::{Function, Interface};
use crate::machine::settings::Settings;
use crate::tables::compare::Schema;
use crate::toolchain::terminal::text;
use crate::toolchain::{compiler, project_build};
use crate::trial::Inspected;
use crate::trial::host::TrialModule;
use crate::wasm::{Codegen, Engine, EngineSettings};

/// The engine's room for the instances of each machine. Half of them may stay warm for queries.
const INSTANCES_PER_MACHINE: u32 = 32;

/// One version of a machine's code.
#[derive(Clone)]
pub struct SimulatedModule {
    pub trial: TrialModule,
    pub schema: Schema,
}

impl SimulatedModule {
    pub fn interface(&self) -> Option<&Interface> {
        self.schema.interface.as_deref()
    }

    /// The name and the kind of each command, query and task.
    pub fn functions(&self) -> Vec<(&str, &'static str)> {
        let mut all = Vec::new();
        if let Some(interface) = self.interface() {
            all.extend(interface.commands.iter().map(|it| (it.name.as_str(), "command")));
            all.extend(interface.queries.iter().map(|it| (it.name.as_str(), "query")));
        }
        let tasks = self.schema.description.iter().flat_map(|description| &description.tasks);
        all.extend(tasks.map(|it| (it.name.as_str(), "task")));
        all
    }
}

pub struct SimulatedMachine {
    pub name: String,
    pub module: SimulatedModule,
    /// The module that it begins with, and the argument of the upgrade from there.
    pub former: Option<(SimulatedModule, Bytes)>,
    pub init: Bytes,
    pub settings: Settings,
    /// The functions that no user calls, and that need not succeed. The empty name stands for all.
    excluded: BTreeSet<String>,
    /// Calls that the author has written, each with its arguments.
    pub examples: Vec<(Function, Value)>,
}

impl SimulatedMachine {
    pub fn excludes(&self, function: &str) -> bool {
        self.excluded.contains("") || self.excluded.contains(function)
    }

    /// Its interface. The error is for a line of a file that needs one.
    pub fn interface(&self) -> Result<&Interface, String> {
        self.module.interface().ok_or_else(|| format!("the machine {} has no interface", self.name))
    }

    fn add_example(&mut self, line: &str) -> Result<(), String> {
        let (_, function, call) = typed::read_call(self.interface()?, line)?;
        let mut call: Value = serde_json::from_slice(&call).map_err(|why| why.to_string())?;
        let example = (function.clone(), call[&function.name].take());
        self.examples.push(example);
        Ok(())
    }
}

pub struct Blueprint {
    pub application: Application,
    /// The application's machines in their order, and then the stand-ins.
    pub machines: Vec<SimulatedMachine>,
    pub users: Vec<SimulatedUser>,
    pub invariants: Vec<Invariant>,
    pub schedules: Vec<SimulatedSchedule>,
    /// The ways in which its users differ from real ones.
    pub notes: Vec<String>,
}

impl Blueprint {
    pub fn build(
        directory: &Path,
        from: Option<&Path>,
        overrides: &MachineOverrides,
    ) -> anyhow::Result<Blueprint> {
        let application = Application::read(directory, FileUse::Simulation, overrides, None)?;
        let former = from.map(|path| former_machines(&application, path, overrides)).transpose()?;
        let ((users, notes), stand_ins) = (callers::of(&application)?, &application.simulation.stand_ins);
        let mut loader = ModuleLoader::new(application.machines.len() + stand_ins.len())?;
        let mut machines = Vec::new();
        for spec in &application.machines {
            let machine = loader.machine(spec, former.iter().flatten().find(|it| it.name == spec.name));
            machines.push(machine.with_context(|| format!("cannot simulate {}", spec.name))?);
        }
        if from.is_some() && machines.iter().all(|machine| machine.former.is_none()) {
            let text = "--from has no other version of any machine: give an earlier one, with the same names";
            return Err(Usage(text.into()).into());
        }
        let interfaces = Vec::from_iter(machines.iter().map(|it| (it.name.as_str(), it.module.interface())));
        application.access.check_functions(&interfaces)?;
        application.bindings.check_commands(&interfaces)?;
        for spec in stand_ins {
            let machine = loader.machine(spec, None);
            machines.push(machine.with_context(|| format!("cannot simulate the stand-in {}", spec.name))?);
        }
        for (place, line) in &application.simulation.excluded {
            exclude(&mut machines, line).map_err(|why| Usage(format!("{place}: {why}")))?;
        }
        for (place, line) in &application.simulation.examples {
            let added = split_machine(&machines, line).and_then(|(at, call)| machines[at].add_example(call));
            added.map_err(|why| Usage(format!("{place}: {why}")))?;
        }
        let invariants = application.invariants.iter().map(|spec| Invariant::new(spec, &machines));
        let invariants = invariants.collect::<Result<_, _>>()?;
        let schedules = bindings::schedules(&application, &machines).map_err(Usage)?;
        Ok(Blueprint { schedules, users, notes, application, machines, invariants })
    }

    pub fn is_stand_in(&self, machine: usize) -> bool {
        machine >= self.application.machines.len()
    }

    pub fn is_invariant(&self, machine: usize, function: &str) -> bool {
        self.application.invariants.iter().any(|it| it.machine == machine && it.query == function)
    }
}

/// Reads a line's first word as a machine. Returns its position, and the rest of the line.
pub fn split_machine<'a>(machines: &[SimulatedMachine], line: &'a str) -> Result<(usize, &'a str), String> {
    let (name, rest) = super::script::first_word(line);
    let names = Vec::from_iter(machines.iter().map(|machine| machine.name.as_str()));
    let position =
        names.iter().position(|own| *own == name).ok_or_else(|| unknown("machine", name, &names))?;
    Ok((position, rest))
}

fn exclude(machines: &mut [SimulatedMachine], line: &str) -> Result<(), String> {
    let (position, function) = split_machine(machines, line)?;
    let names = Vec::from_iter(machines[position].module.functions().into_iter().map(|(name, _)| name));
    if !function.is_empty() && !names.contains(&function) {
        return Err(unknown("function", function, &names));
    }
    machines[position].excluded.insert(function.into());
    Ok(())
}

fn former_machines(
    application: &Application,
    path: &Path,
    overrides: &MachineOverrides,
) -> anyhow::Result<Vec<MachineSpec>> {
    match &application.machines[..] {
        _ if path.is_dir() => Ok(Application::read(path, FileUse::Simulation, overrides, None)?.machines),
        [only] => Ok(vec![MachineSpec { code: MachineCode::Component(path.into()), ..only.clone() }]),
        _ => Err(Usage("the application has several machines: give --from its earlier folder".into()).into()),
    }
}

/// Builds and compiles each module once.
struct ModuleLoader {
    engine: Engine,
    loaded: Vec<(MachineCode, SimulatedModule)>,
}

impl ModuleLoader {
    fn new(machines: usize) -> anyhow::Result<ModuleLoader> {
        let instances_max = INSTANCES_PER_MACHINE * (machines as u32 + 1);
        let settings = EngineSettings {
            instances_max,
            query_instances_max: instances_max / 2,
            ..EngineSettings::default()
        };
        Ok(ModuleLoader { engine: Engine::of(settings, Codegen::Optimised)?, loaded: Vec::new() })
    }

    fn machine(
        &mut self,
        spec: &MachineSpec,
        former: Option<&MachineSpec>,
    ) -> anyhow::Result<SimulatedMachine> {
        let (module, first_spec) = (self.load(&spec.code)?, former.unwrap_or(spec));
        let first = self.load(&first_spec.code)?;
        let init = first_spec.init.input(first.interface().and_then(|it| it.init.as_ref()))?;
        let former = match first.trial.digest == module.trial.digest {
            true => None,
            false => {
                Some((first, spec.argument.input(module.interface().and_then(|it| it.upgrade.as_ref()))?))
            }
        };
        let (name, settings) = (spec.name.clone(), settings::settings(&spec.settings));
        let mut machine = SimulatedMachine {
            name,
            module,
            former,
            init,
            settings,
            excluded: BTreeSet::new(),
            examples: Vec::new(),
        };
        if let MachineCode::Project(folder, _) = &spec.code
            && let scenario = folder.join("scenario.txt")
            && scenario.exists()
        {
            for call in text::file(&scenario)?.lines().filter_map(|line| line.trim().strip_prefix("call ")) {
                // A scenario may also call other versions. `module run` reports its mistakes.
                let _ = machine.add_example(call);
            }
        }
        Ok(machine)
    }

    fn load(&mut self, code: &MachineCode) -> anyhow::Result<SimulatedModule> {
        if let Some((_, module)) = self.loaded.iter().find(|(own, _)| own == code) {
            return Ok(module.clone());
        }
        let bytes = match code {
            MachineCode::BuiltinKv => KV_COMPONENT.to_vec(),
            MachineCode::Component(file) => module::file::read(file)?,
            MachineCode::Project(folder, project) => {
                let _lock = project_build::lock(folder);
                module::update::check(folder, project)?;
                project_build::run(folder, project, false, false)?.0
            }
        };
        let compiler = compiler::cached()?;
        let inspected = Inspected::of(&bytes, compiler.compiler())?;
        let compiled = compiler::compile_quickly(&compiler, &inspected.component)?;
        let component = inspected.load_compiled(&self.engine, &compiled)?;
        let schema = Schema::of(&inspected.component).map_err(anyhow::Error::msg)?;
        let module = SimulatedModule { trial: TrialModule { digest: inspected.digest, component }, schema };
        self.loaded.push((code.clone(), module.clone()));
        Ok(module)
    }
}
