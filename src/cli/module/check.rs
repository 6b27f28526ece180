//! `statehouse module check`: the determinism certificate of a component, and the test of its snapshots.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use serde_json::{Value, json};
use statehouse_internal_runtime::trial::check::growth::{GrowthLimits, grow};
use statehouse_internal_runtime::trial::check::users::TestUsers;
use statehouse_internal_runtime::wasm::prepare::link;

use super::super::settings::{self, Assignment};
use super::super::{AlreadyPrinted, Global, Usage, duration, output, payload, typed};
use super::snapshot_report;
use super::users::{self, UserOptions};
use crate::cli::machine::rollback::listed;
use crate::interface::{FunctionKind, Interface, Sampler, breaking_changes};
use crate::machine::batch::Operation;
use crate::machine::guest::World;
use crate::tables::compare::{Schema, SchemaChange, Switch};
use crate::toolchain::compiler;
use crate::toolchain::terminal::progress::{self, Progress};
use crate::toolchain::terminal::text;
use crate::trial::Inspected;
use crate::trial::check::generate::{Rng, make_typed};
use crate::trial::check::{
    Certificate, CheckedUse, Comparison, Spread, Tally, TestAction, certify, generate,
};
use crate::wasm::compile::LocalCompiler;
use crate::wasm::validate::Rejected;
use crate::wasm::{Codegen, GuestSettings, describe};

/// Default number of generated commands, if no file of commands is given.
pub(super) const COUNT_DEFAULT: usize = 1_000;

/// Maximum number of generated commands. Their results are kept in memory.
const COUNT_MAX: u64 = 100_000;

/// How long a resident machine's state grows after each save in `module dev`.
const QUICK_GROW_TIME: Duration = Duration::from_secs(1);

/// Check that a component is deterministic: list its imports, and compare the results of the same commands in
/// one batch and in many, from snapshots, beside failures, on another replica and in other machine code
#[derive(Debug, Args)]
#[command(
    after_help = "Exits with 1 if the results differ, and shows the first input with a difference, with both \
        results. Also exits with 1 if nodes would reject the component, and lists every reason with its \
        remedy.\n\nFor a resident machine, it also repeats and varies the commands that enlarge the state, \
        and saves and restores that state at ever larger sizes. It exits with 1 if a snapshot does not bring \
        the machine back, and otherwise shows the largest size that it has tested.\n\nA file of commands has \
        one command on each line, as text. It can also have these objects:\n  {\"text\": \"...\"}  {\"hex\": \
        \"00ff\"}  {\"advance_ms\": 10000}  {\"grant_ms\": 10000, \"id\": 7}  {\"revoke\": 7}  {\"query\": \
        \"...\"}  {\"query_hex\": \"00ff\"}\nWith --count, more commands are generated from those of the \
        file or, without a file, from words in the component's data. The summary shows how many inputs were \
        accepted: a certificate says little if most are refused.\n\nFor a typed machine, commands, queries \
        and a missing configuration are generated from its types, and the file can have lines such as `call \
        transfer A B 30`.\n\nThe line `user ann --role seller --claims {\"name\":\"Ann\"}` sets the user of \
        the lines below it; without types, write {\"as_user\": \"ann --role seller\"}. Generated commands \
        come from all named users in turn or, without any, from ann, bob and nobody.\n\nExamples:\n  \
        statehouse module check notes.component.wasm --commands examples.txt --count 5000\n  statehouse \
        module check notes.component.wasm --commands exactly-these.txt\n  statehouse module check \
        bank.component.wasm --against deployed.component.wasm\n  statehouse module check \
        counter.component.wasm --seed 7 --count 2000 --json"
)]
pub struct Check {
    /// The component, or a core module that carries component metadata
    file: PathBuf,
    /// The configuration that the machine is created with
    #[arg(long, visible_alias = "init", value_name = "TEXT|@FILE|-", allow_negative_numbers = true)]
    argument: Option<OsString>,
    /// Set the machine's `input_fuel` or `input_write_bytes`; may be given several times
    #[arg(long, value_name = "NAME=VALUE", value_parser = settings::input_limit)]
    set: Vec<Assignment>,
    /// Check a stored machine as with `machine share-instances`, so that results must not depend on globals
    #[arg(long)]
    share_instances: bool,
    #[command(flatten)]
    caller: UserOptions,
    /// File of commands, one on each line
    #[arg(long, value_name = "FILE")]
    commands: Option<PathBuf>,
    /// The component that this one is to replace: fail first if that would break clients or could lose data
    #[arg(long, value_name = "FILE")]
    against: Option<PathBuf>,
    /// Only warn of the changes that could lose or hide data
    #[arg(long, requires = "against")]
    accept_data_loss: bool,
    /// Only compare with that component, and run no commands
    #[arg(long, requires = "against", conflicts_with_all = ["commands", "count"])]
    compare_only: bool,
    /// Seed for generated commands, sizes of batches, snapshots and failures
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Number of commands to generate [default: 1000, or 0 with --commands]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=COUNT_MAX))]
    count: Option<u64>,
    /// Grow a resident machine's snapshot to this size
    #[arg(long, value_name = "BYTES", default_value_t = 8 << 20)]
    grow_bytes: u64,
    /// Stop growing it after this much processor time, and test the size that it has reached
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = duration::timeout)]
    grow_time: Duration,
    /// For `module dev`: compile in the least time, and print only findings
    #[arg(long, hide = true)]
    quick: bool,
    /// For `module dev`: compile without optimisation
    #[arg(long, hide = true)]
    draft: bool,
}

/// The inputs of a check, and their origin.
struct Inputs {
    actions: Vec<TestAction>,
    users: TestUsers,
    examples: usize,
    made: usize,
    words: usize,
    is_typed: bool,
    seed: u64,
}

impl Check {
    /// Fails if a component would break the clients of the one in the file `former`, or could lose its data.
    fn check_compatible(
        &self,
        former: &Path,
        component: &[u8],
        compiler: &LocalCompiler,
    ) -> anyhow::Result<()> {
        let name = former.display();
        let schema = |component: &[u8]| Schema::of(component).map_err(anyhow::Error::msg);
        let read = || schema(&Inspected::look(&super::file::read(former)?, compiler.compiler())?.0.component);
        let (present, next) = (read().with_context(|| format!("--against {name}"))?, schema(component)?);
        if present.interface.is_none() && present.description.is_none() {
            return Err(Usage(format!(
                "--against: {name} has no interface to compare: name a typed component"
            ))
            .into());
        }
        let changes = present.interface.as_ref().map(|own| breaking_changes(own, next.interface.as_deref()));
        let heading = format!("the component would break the clients of {name}:");
        let mut problems = listed(&heading, &changes.unwrap_or_default());
        let change = SchemaChange::new(&present, &next, Switch::Upgrade);
        problems.extend(change.index_obstacle().map(str::to_owned));
        let losses =
            listed(&format!("the component could lose or hide data of {name}:"), &change.possible_losses());
        if !losses.is_empty() && !self.accept_data_loss {
            problems.push(losses.join("\n"));
            problems.push("A machine without such data accepts it; `--accept-data-loss` does so here".into());
        }
        anyhow::ensure!(problems.is_empty(), "{}", problems.join("\n"));
        output::notice(format_args!("the interface is compatible with that of {name}"));
        match (&present.description, &next.description) {
            _ if !losses.is_empty() => output::notice(format_args!("warning: {}", losses.join("\n"))),
            (Some(_), Some(_)) => output::notice("so are the tables and tasks"),
            (None, None) => {}
            _ => output::notice("warning: the tables were not compared: only one component describes them"),
        }
        Ok(())
    }

    pub fn run(self, global: &Global) -> anyhow::Result<()> {
        let configuration = payload::read(self.argument.as_deref().unwrap_or_default(), false)?;
        if self.quick {
            progress::disable_lines();
        }
        let compiler = compiler::cached()?.with_draft(self.draft);
        let (inspected, rejected) = Inspected::look(&super::file::read(&self.file)?, compiler.compiler())?;
        if !rejected.is_empty() {
            return refuse(global, &inspected, &rejected);
        }
        let interface = inspected.interface()?;
        if let Some(former) = &self.against {
            self.check_compatible(former, &inspected.component, &compiler)?;
        }
        if self.compare_only {
            return global.print(json!({ "compatible": true }), "no commands were run");
        }
        let configuration = self.configuration(interface.as_ref(), configuration)?;
        let inputs = self.inputs(&inspected, interface.as_ref())?;
        let optimised = self.compile(&compiler, &inspected, Codegen::Optimised)?;
        // An interpreter takes long to compile, and no save changes its machine code.
        let skips_plain = self.quick && link::has_libraries(&inspected.component);
        let plain =
            (!skips_plain).then(|| self.compile(&compiler, &inspected, Codegen::Plain)).transpose()?;
        let code = (optimised.as_slice(), plain.as_deref());
        let limits = Some(settings::settings(&self.set));
        let creation = Operation::create_settled(inspected.digest, configuration, limits);
        let creation = Operation { user: self.caller.user()?, ..creation };
        let checked = CheckedUse {
            creation: creation.clone(),
            actions: &inputs.actions,
            users: inputs.users.clone(),
            shares_instances: self.share_instances,
            seed: self.seed,
        };
        let progress = Progress::start("running the commands");
        let certificate = certify(&inspected, code, checked)?;
        drop(progress);
        let growth = (inspected.world == World::Resident).then(|| {
            let _progress = Progress::start("growing the state");
            grow(&inspected, &optimised, creation, (&inputs.actions, &inputs.users), self.growth_limits())
        });
        let growth = growth.transpose()?;
        if self.quick {
            show_findings(&certificate)?;
            growth.iter().try_for_each(snapshot_report::show_failure)?;
        } else if global.json {
            let mut object = certificate_json(component_json(&inspected, &[])?, &inputs, &certificate);
            if let Some(growth) = &growth {
                object["snapshots"] = snapshot_report::json(growth);
            }
            output::json(&object)?;
        } else {
            show_component(&inspected, &[])?;
            show_certificate(&inputs, &certificate)?;
            growth.iter().try_for_each(snapshot_report::show)?;
            output::line(match certificate.holds() {
                true => "deterministic: no difference was found",
                false => "NOT deterministic",
            })?;
            growth.iter().try_for_each(snapshot_report::show_verdict)?;
        }
        let is_restorable = growth.is_none_or(|growth| growth.failure().is_none());
        if certificate.holds() && is_restorable { Ok(()) } else { Err(AlreadyPrinted.into()) }
    }

    fn growth_limits(&self) -> GrowthLimits {
        let time = if self.quick { QUICK_GROW_TIME } else { self.grow_time };
        GrowthLimits { bytes: self.grow_bytes, time, call_time: GuestSettings::default().snapshot }
    }

    fn compile(
        &self,
        compiler: &LocalCompiler,
        inspected: &Inspected,
        codegen: Codegen,
    ) -> anyhow::Result<Vec<u8>> {
        let _progress = Progress::start(match codegen {
            Codegen::Optimised => "compiling the component",
            _ => "compiling the component without optimisation",
        });
        let code = match self.quick {
            true => compiler.compile_quickly(&inspected.component, codegen),
            false => compiler.compile(&inspected.component, codegen),
        };
        Ok(code.map_err(compiler::not_compiled)?)
    }

    /// Checks the configuration of a typed machine, or generates one if it is needed and was not given.
    fn configuration(&self, interface: Option<&Interface>, given: Bytes) -> anyhow::Result<Bytes> {
        let init = interface.and_then(|interface| interface.init.as_ref());
        match (typed::hook_input(init, "--init", given), init) {
            (Err(_), Some(init)) if self.argument.is_none() => {
                let mut chance = Rng::of(self.seed);
                let generated = Sampler::new(|end| chance.below(end)).without_extremes().arguments(init);
                let generated = init.canonical_arguments(generated.as_bytes()).map_err(anyhow::Error::msg)?;
                output::notice(format_args!(
                    "creating the machine with {generated}; --init sets another value"
                ));
                Ok(generated.into())
            }
            (checked, _) => Ok(checked?),
        }
    }

    fn inputs(&self, inspected: &Inspected, interface: Option<&Interface>) -> anyhow::Result<Inputs> {
        let mut examples = match &self.commands {
            None => Vec::new(),
            Some(file) => {
                let name = file.display().to_string();
                let lines = text::without_mark(text::read_file(file)?, &name)?;
                text::check_line_ends(&lines, &name)?;
                TestAction::read_all(&lines)
                    .map_err(Usage)
                    .with_context(|| format!("the commands in {name}"))?
            }
        };
        let is_typed = interface.is_some();
        let users = users::take_from(&mut examples, self.caller.user()?, is_typed)?;
        if self.commands.is_some() && examples.is_empty() && (users.named.is_empty() || self.count.is_none())
        {
            return Err(Usage("the file of commands has none: write one command on each line".into()).into());
        }
        if let Some(interface) = interface {
            examples.iter_mut().try_for_each(|example| encode_call(interface, example))?;
        }
        let made = match (self.count, &self.commands) {
            (Some(count), _) => usize::try_from(count)?,
            (None, Some(_)) => 0,
            (None, None) => COUNT_DEFAULT,
        };
        let words = if made > 0 { describe::words(&inspected.component) } else { Vec::new() };
        let mut actions = generate(&examples, &words, self.seed, made);
        if let Some(interface) = interface {
            make_typed(&mut actions[examples.len()..], interface, self.seed);
        }
        Ok(Inputs {
            actions,
            users,
            examples: examples.len(),
            made,
            words: words.len(),
            is_typed,
            seed: self.seed,
        })
    }
}

/// Replaces an example of the form `call FUNCTION ARGUMENTS` with that command or query.
fn encode_call(interface: &Interface, example: &mut TestAction) -> Result<(), Usage> {
    let TestAction::Command(line) = example else { return Ok(()) };
    let Some(call) = std::str::from_utf8(line).ok().and_then(|line| line.strip_prefix("call ")) else {
        return Ok(());
    };
    let read = typed::read_call(interface, call.trim());
    *example = match read.map_err(|why| Usage(format!("the line {:?}: {why}", format!("call {call}"))))? {
        (FunctionKind::Command, _, bytes) => TestAction::Command(bytes.into()),
        (FunctionKind::Query, _, bytes) => TestAction::Query(bytes.into()),
    };
    Ok(())
}

/// Prints a component that nodes would reject, with every reason. Does not run it.
fn refuse(global: &Global, inspected: &Inspected, rejected: &[Rejected]) -> anyhow::Result<()> {
    if global.json {
        let mut object = component_json(inspected, rejected)?;
        object["deterministic"] = Value::Null;
        output::json(&object)?;
        return Err(AlreadyPrinted.into());
    }
    show_component(inspected, rejected)?;
    for why in rejected {
        output::line(format_args!("REFUSED   {}", output::printable(why.to_string().as_bytes())))?;
    }
    output::line("NOT a machine: no node takes it, and nothing of it was run")?;
    Err(AlreadyPrinted.into())
}

/// Whether the component was rejected because of this import.
fn is_refused(import: &str, rejected: &[Rejected]) -> bool {
    let of_import = |why: &&Rejected| matches!(why, Rejected::Import { .. } | Rejected::Type { .. });
    rejected.iter().filter(of_import).any(|why| why.name() == Some(import))
}

/// The features of WebAssembly that a component uses. `None` if it exceeds a limit, because the search could
/// then take minutes.
fn features(inspected: &Inspected, rejected: &[Rejected]) -> anyhow::Result<Option<Vec<String>>> {
    if rejected.iter().any(|why| matches!(why, Rejected::OverBound { .. })) {
        return Ok(None);
    }
    Ok(Some(describe::features(&inspected.component)?))
}

/// Warns if too few inputs were accepted for the certificate to say much.
fn warnings(tally: &Tally) -> Vec<String> {
    let mut warnings = Vec::new();
    if tally.commands_accepted == 0 {
        warnings.push(
            "not one command was accepted, so this certificate says nothing about accepted commands: give \
             examples with --commands, or a user with --as, --role and --claims"
                .to_owned(),
        );
    } else if tally.accepted * 10 < tally.inputs {
        warnings.push(format!(
            "only {} of {} inputs were accepted: give more examples with --commands",
            tally.accepted, tally.inputs
        ));
    }
    warnings
}

fn show_component(inspected: &Inspected, rejected: &[Rejected]) -> anyhow::Result<()> {
    output::line(format_args!("digest    {}", inspected.digest))?;
    output::line(format_args!("bytes     {}", inspected.component.len()))?;
    output::line(format_args!("world     {}", inspected.world.name()))?;
    for import in &inspected.imports {
        let name = output::printable(import.as_bytes());
        match describe::given(import) {
            _ if is_refused(import, rejected) => output::line(format_args!("import    {name}: refused"))?,
            Some(given) => output::line(format_args!("import    {name}: {given}"))?,
            None => output::line(format_args!("import    {name}"))?,
        }
    }
    for export in &inspected.exports {
        output::line(format_args!("export    {}", output::printable(export.as_bytes())))?;
    }
    if let Some(features) = features(inspected, rejected)? {
        output::line(format_args!("features  {}", features.join(", ")))?;
    }
    Ok(())
}

fn show_certificate(inputs: &Inputs, certificate: &Certificate) -> anyhow::Result<()> {
    let Inputs { examples, made, words, seed, .. } = inputs;
    let source = if inputs.is_typed { "the types".into() } else { format!("{words} words") };
    let from = format!("{made} made up from seed {seed}, with {source} of the component");
    output::line(format_args!("lines     {examples} given, {from}"))?;
    let Tally { inputs, accepted, refused, trapped, exhausted, lease_ends, events, .. } = certificate.tally;
    output::line(format_args!(
        "inputs    {inputs}: {accepted} accepted, {refused} refused, {trapped} trapped, {exhausted} out of \
         budget; {lease_ends} ends of leases, {events} events"
    ))?;
    let Tally { queries, queries_answered, .. } = certificate.tally;
    output::line(format_args!("queries   {queries}: {queries_answered} answered, each asked twice"))?;
    if let Some(trap) = &certificate.first_trap {
        output::line(format_args!("trapped   {trap}"))?;
    }
    let cost = &certificate.cost;
    for (name, spread, unit) in
        [("fuel", cost.fuel, ""), ("time", cost.took_ns, " ns"), ("memory", cost.memory_bytes, " bytes")]
    {
        let (median, worst) = (spread.median, spread.worst);
        output::line(format_args!("{name:<9} {median}{unit} an input, at worst {worst}{unit}"))?;
    }
    for comparison in &certificate.comparisons {
        show_comparison(comparison)?;
    }
    for warning in warnings(&certificate.tally) {
        output::notice(format_args!("warning: {warning}"));
    }
    Ok(())
}

/// Prints the first difference, the first trap and the warnings, and nothing if there are none.
fn show_findings(certificate: &Certificate) -> anyhow::Result<()> {
    if let Some(comparison) =
        certificate.comparisons.iter().find(|comparison| comparison.difference.is_some())
    {
        show_comparison(comparison)?;
    }
    if let Some(trap) = &certificate.first_trap {
        output::line(format_args!("trapped   {trap}"))?;
    }
    for warning in warnings(&certificate.tally) {
        output::line(format_args!("warning: {warning}"))?;
    }
    Ok(())
}

fn show_comparison(comparison: &Comparison) -> anyhow::Result<()> {
    let Comparison { run, with, about, difference, hint } = comparison;
    let Some(difference) = difference else {
        let beside = with.map(|with| format!(", the same as {with}")).unwrap_or_default();
        return Ok(output::line(format_args!("ok        {run}{beside} ({about})"))?);
    };
    let with = with.unwrap_or("as it should be");
    let width = run.len().max(with.len());
    output::line(format_args!("DIFFERS   {run} ({about})"))?;
    let place = if difference.is_query { "after" } else { "at" };
    output::line(format_args!(
        "          {place} input {}, {}: {}",
        difference.number, difference.input, difference.what
    ))?;
    output::line(format_args!("            {with:width$}  {}", difference.expected))?;
    output::line(format_args!("            {run:width$}  {}", difference.found))?;
    Ok(output::line(format_args!("          {hint}"))?)
}

/// Formats a component as JSON, with every reason for its rejection.
fn component_json(inspected: &Inspected, rejected: &[Rejected]) -> anyhow::Result<Value> {
    let import = |name: &String| {
        let refused = is_refused(name, rejected);
        let gets = describe::given(name).filter(|_| !refused);
        json!({ "name": name, "gets": gets, "refused": refused })
    };
    let imports: Vec<Value> = inspected.imports.iter().map(import).collect();
    let refused = |why: &Rejected| json!({ "name": why.name(), "why": why.to_string() });
    let refused: Vec<Value> = rejected.iter().map(refused).collect();
    Ok(json!({
        "digest": inspected.digest.to_string(),
        "bytes": inspected.component.len(),
        "world": inspected.world.name(),
        "imports": imports,
        "exports": inspected.exports,
        "features": features(inspected, rejected)?,
        "refused": refused,
    }))
}

/// Adds the certificate to the JSON of its component.
fn certificate_json(mut object: Value, inputs: &Inputs, certificate: &Certificate) -> Value {
    let tally = &certificate.tally;
    let spread = |spread: Spread| json!({ "median": spread.median, "worst": spread.worst });
    object["lines"] = json!({ "given": inputs.examples, "made": inputs.made, "seed": inputs.seed });
    object["inputs"] = json!({
        "all": tally.inputs,
        "accepted": tally.accepted,
        "refused": tally.refused,
        "trapped": tally.trapped,
        "exhausted": tally.exhausted,
        "lease_ends": tally.lease_ends,
        "commands_accepted": tally.commands_accepted,
        "events": tally.events,
    });
    object["queries"] = json!({ "all": tally.queries, "answered": tally.queries_answered });
    object["cost"] = json!({
        "fuel": spread(certificate.cost.fuel),
        "time_ns": spread(certificate.cost.took_ns),
        "memory_bytes": spread(certificate.cost.memory_bytes),
    });
    object["first_trap"] = json!(certificate.first_trap);
    object["comparisons"] = certificate.comparisons.iter().map(comparison_json).collect();
    object["warnings"] = json!(warnings(tally));
    object["deterministic"] = json!(certificate.holds());
    object
}

fn comparison_json(comparison: &Comparison) -> Value {
    let difference = comparison.difference.as_ref().map(|difference| {
        json!({
            "input": difference.number,
            "command": difference.input,
            "is_query": difference.is_query,
            "what": difference.what,
            "expected": difference.expected,
            "found": difference.found,
            "hint": comparison.hint,
        })
    });
    json!({
        "run": comparison.run,
        "with": comparison.with,
        "about": comparison.about,
        "difference": difference,
    })
}
