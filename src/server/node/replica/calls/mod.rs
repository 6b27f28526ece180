//! Keeps the output and the figures of a replica's calls in memory.
//!
//! Promises: a batch is recorded once, after its commit and before its state is published. A call that prints
//! nothing and does not crash takes no lock of the whole node. `builtin:kv` and the catalog have no figures.
//!
//! # Layout
//! - `output`: the records of one call; `buffers`: keeps those of all replicas
//! - `figures`: counts the calls of each function

mod buffers;
mod figures;
mod output;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, OnceLock};

use self::buffers::LogBuffer;
pub use self::buffers::LogBuffers;
use self::figures::Figures;
use self::output::CallOutput;
pub use self::output::{GAP, readable};
use super::context::NodeContext;
use super::{Replica, query_log};
use crate::id::{Digest, GroupId, Index};
use crate::machine::apply::{Applied, Note};
use crate::machine::batch::{AppliedState, Batch};
use crate::machine::call::LogLine;
use crate::machine::guest::Ending;
pub use crate::machine::input_records::CallKind;
use crate::machine::input_records::{CallResult, Cost, InputRecords, MeasuredInput};
use crate::machine::table_editor;
use crate::messages::calls::LogRecord;
use crate::node::module_cache::builtin::is_known_kv;
use crate::node::module_cache::function_names::claimed_name;
use crate::node::rpc::{CallLogPart, QueryPosition};
use crate::time::{Clock, WallOffset};
use crate::wasm::instance::{last_query_fuel, peek_fuel_used};

/// A call into a guest that has ended.
struct EndedCall<'a> {
    module: Option<Digest>,
    kind: CallKind,
    /// The command or the request.
    bytes: &'a [u8],
    result: CallResult,
    cost: Cost,
}

impl EndedCall<'_> {
    fn of_input(input: &MeasuredInput, module: Option<Digest>) -> EndedCall<'_> {
        let MeasuredInput { kind, result, cost, .. } = *input;
        EndedCall { module, kind, bytes: &input.command, result, cost }
    }

    fn function(&self, context: &NodeContext) -> &str {
        context.function_names.checked(self.module, self.kind, claimed_name(self.bytes))
    }

    /// The fields that describe the call in each of its records.
    fn heading(&self, user: &str, context: &NodeContext) -> LogRecord {
        LogRecord {
            kind: self.kind.name().into(),
            function: self.function(context).into(),
            user: table_editor::shown(user).into_owned(),
            ..LogRecord::default()
        }
    }
}

/// The output and the figures of one replica.
pub struct ReplicaCalls {
    pub figures: Figures,
    /// Most machines never print.
    buffer: OnceLock<LogBuffer>,
    /// The last index whose state came from the disk or a snapshot.
    skipped_to: AtomicU64,
    /// The last batch that was recorded. A repaired replica may apply it again.
    recorded_to: AtomicU64,
}

impl ReplicaCalls {
    /// For a replica that opens with the state at `index`.
    pub fn new(machine: &str, index: Index) -> ReplicaCalls {
        ReplicaCalls {
            figures: Figures::new(machine),
            buffer: OnceLock::new(),
            skipped_to: AtomicU64::new(index.0),
            recorded_to: AtomicU64::new(0),
        }
    }

    /// The machine's name.
    pub fn machine(&self) -> &str {
        &self.figures.machine
    }

    /// Notes that a snapshot stands in for the inputs up to `index`.
    pub fn skip_to(&self, index: Index) {
        self.skipped_to.fetch_max(index.0, Ordering::AcqRel);
    }

    /// Records a committed batch. Only the replica that `has_led` it counts it in the metrics.
    pub fn record_batch(
        &self,
        (encoded, batch): (&[u8], &Batch),
        (applied, inputs): (&Applied, &[MeasuredInput]),
        has_led: bool,
        context: &NodeContext,
    ) {
        let (index, module) = (applied.head.index.0, applied.head.module);
        if self.recorded_to.fetch_max(index, Ordering::Relaxed) >= index {
            return;
        }
        let time_ms = || WallOffset::wall_ms(encoded, batch.time_ms).unwrap_or(batch.time_ms);
        // Every idle machine would otherwise have counters for its creation.
        for input in inputs.iter().filter(|it| !matches!(it.kind, CallKind::Init | CallKind::Upgrade)) {
            self.figures.count(&EndedCall::of_input(input, module), has_led, time_ms, context);
            if let Some(payer) = &input.payer {
                context.work.charge_input(&self.figures.machine, payer, input);
            }
        }
        let outputs = outputs_of(&applied.notes, inputs);
        if outputs.is_empty() {
            return;
        }
        let time_ms = time_ms();
        for (offset, output) in outputs {
            let input = inputs.binary_search_by_key(&offset, |input| input.offset).map(|at| &inputs[at]);
            let heading = input.map(|input| EndedCall::of_input(input, module).heading(&input.user, context));
            let heading = LogRecord { time_ms, index, ..heading.unwrap_or_default() };
            self.buffer(context).add_inputs(output.into_records(&heading));
        }
    }

    /// Records a finding about the snapshot of a resident machine at `index`.
    pub fn record_snapshot(&self, index: Index, is_failure: bool, text: &str, context: &NodeContext) {
        let record = LogRecord {
            time_ms: context.cluster_clock.wall_ms(),
            index: index.0,
            node: context.name.clone(),
            kind: "snapshot".into(),
            level: if is_failure { "error" } else { "warn" }.into(),
            text: readable(text),
            ..LogRecord::default()
        };
        self.buffer(context).add_queries(vec![record]);
    }

    /// The records of the inputs after `after` up to the published index `applied`, and of later queries.
    pub fn read_log(&self, after: (Index, QueryPosition), applied: Index) -> CallLogPart {
        let part = self.buffer.get().map(|buffer| buffer.read(after, applied)).unwrap_or_default();
        CallLogPart { applied: applied.0, skipped_to: self.skipped_to.load(Ordering::Acquire), ..part }
    }

    fn buffer(&self, context: &NodeContext) -> &LogBuffer {
        self.buffer.get_or_init(|| context.log_buffers.open())
    }
}

/// The output of each input that has any, by its offset.
fn outputs_of<'a>(notes: &'a [Note], inputs: &'a [MeasuredInput]) -> BTreeMap<u32, CallOutput<'a>> {
    let mut outputs = BTreeMap::new();
    for input in inputs.iter().filter(|input| input.result == CallResult::Crashed) {
        // A note replaces this reason, unless this replica has skipped the input without trying it.
        let crash = Some("the input ran out of fuel or stack at the leader");
        outputs.insert(input.offset, CallOutput { lines: input.lines.iter().collect(), crash });
    }
    for note in notes {
        match note {
            Note::Line(offset, line) => outputs.entry(*offset).or_default().lines.push(line),
            Note::Ended(offset, reason) => outputs.entry(*offset).or_default().crash = Some(reason.as_str()),
            Note::Unattended(..) => {}
        }
    }
    outputs
}

/// Runs the batch at `index` of a machine that has `module`, and records its inputs if it has figures.
pub fn measure<T>(
    inputs: &mut InputRecords,
    (group, module, index): (GroupId, Option<Digest>, Index),
    run: impl FnOnce() -> T,
) -> T {
    static CLOCK: LazyLock<Clock> = LazyLock::new(Clock::start);
    if group == GroupId::CATALOG || module.is_some_and(is_known_kv) {
        return run();
    }
    inputs.record(index, || Cost { time_ns: CLOCK.elapsed_ns(), fuel: peek_fuel_used() }, run)
}

/// A query that runs on this thread. An attempt that will be repeated is dropped instead of ended.
pub struct QueryRun<'a> {
    kind: CallKind,
    replica: &'a Replica,
    context: &'a NodeContext,
    begun_ns: u64,
}

impl<'a> QueryRun<'a> {
    pub fn begin(kind: CallKind, replica: &'a Replica, context: &'a NodeContext) -> QueryRun<'a> {
        QueryRun { kind, replica, context, begun_ns: context.clock.elapsed_ns() }
    }

    /// For a caller that has just read the node's clock.
    pub fn begin_at(begun_ns: u64, replica: &'a Replica, context: &'a NodeContext) -> QueryRun<'a> {
        QueryRun { kind: CallKind::Query, replica, context, begun_ns }
    }

    /// Counts a query that got the answer or the refusal of an earlier run.
    pub fn count_reused(
        replica: &Replica,
        context: &NodeContext,
        applied: &AppliedState,
        request: &[u8],
        is_answered: bool,
    ) {
        let result = if is_answered { CallResult::Answered } else { CallResult::Refused };
        let cost = Cost { time_ns: 0, fuel: 0 };
        let call = EndedCall { module: applied.module, kind: CallKind::Query, bytes: request, result, cost };
        replica.calls.figures.count(&call, true, || context.cluster_clock.wall_ms(), context);
        context.metrics.query_cache.hits.inc();
    }

    /// Counts the query, which has read the state `applied`, and logs its lines and its crash.
    pub fn end(
        self,
        applied: &AppliedState,
        (user, request): (&str, &[u8]),
        lines: Vec<LogLine>,
        ending: &Ending,
    ) {
        self.report(applied, (user, request), lines, ending, true);
    }

    /// Logs the lines of a first part that has granted a verdict. The second part counts as the call.
    pub fn end_first_part(self, applied: &AppliedState, asked: (&str, &[u8]), lines: Vec<LogLine>) {
        self.report(applied, asked, lines, &Ending::Answer(Default::default()), false);
    }

    fn report(
        self,
        applied: &AppliedState,
        (user, request): (&str, &[u8]),
        lines: Vec<LogLine>,
        ending: &Ending,
        is_counted: bool,
    ) {
        let QueryRun { kind, replica, context, begun_ns } = self;
        let (result, crash) = match ending {
            Ending::Answer(_) => (CallResult::Answered, None),
            Ending::Refused(_) => (CallResult::Refused, None),
            Ending::Trapped(reason) | Ending::Exhausted(reason) => (CallResult::Crashed, Some(&**reason)),
            Ending::Fault(_) => return,
        };
        let cost = Cost { time_ns: context.clock.elapsed_ns() - begun_ns, fuel: last_query_fuel() };
        let call = EndedCall { module: applied.module, kind, bytes: request, result, cost };
        let time_ms = || context.cluster_clock.wall_ms();
        if is_counted && !applied.module.is_some_and(is_known_kv) {
            replica.calls.figures.count(&call, true, time_ms, context);
        }
        if crash.is_some() || !lines.is_empty() {
            let (index, node) = (applied.index.0, context.name.clone());
            let heading = LogRecord { time_ms: time_ms(), index, node, ..call.heading(user, context) };
            let output = CallOutput { lines: lines.iter().collect(), crash };
            replica.calls.buffer(context).add_queries(output.into_records(&heading));
            query_log::write(replica.group, lines);
        }
    }
}
