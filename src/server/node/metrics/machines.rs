//! Metrics for each machine, with a bounded number of labels.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::Label;
use crate::machine::apply::{Applied, Note};
use crate::machine::batch::{Act, Batch};
use crate::machine::outcome::{HostCode, Outcome};
use crate::messages::OutboxStatus;

/// This many machines have a label of their own.
const LABELS_MAX: usize = 100;
/// The label for the sum of the others. No machine can have this name.
pub(super) const OTHERS: &str = "_other";

/// The name of a machine, the figures of its replica, and its outbox if it has one.
pub type MachineFigures = (String, MachineUsage, Option<OutboxStatus>);

/// The figures of one replica.
#[derive(Clone, Copy, Debug, Default)]
pub struct MachineUsage {
    pub commands: u64,
    pub refusals: u64,
    pub traps: u64,
    pub exhausted: u64,
    /// The inputs among `traps` and `exhausted` that no client sent.
    pub unattended_crashes: u64,
    pub query_traps: u64,
    pub query_exhausted: u64,
    pub fuel: u64,
    pub busy_ms: u64,
    /// The bytes of the applied batches.
    pub batch_bytes: u64,
    pub state_bytes: u64,
    /// The memory of a resident machine's instance after its last batch; 0 if it is unknown.
    pub memory_bytes: u64,
    pub watches: u64,
    /// The bytes of the state that is kept from before the last upgrade.
    pub kept_bytes: u64,
    pub has_guard_alarm: bool,
    /// The rows that the last migration could not convert.
    pub unconverted_rows: u32,
    /// Whether a resident guest has failed to save or to restore its last snapshot.
    pub has_failed_save: bool,
}

impl MachineUsage {
    /// Counts the clients' commands in an applied batch, and the crashes of its other inputs.
    pub fn count(&mut self, batch: &Batch, bytes: usize, applied: &Applied) {
        self.batch_bytes += bytes as u64;
        for note in &applied.notes {
            if let Note::Unattended(_, _, code) = note {
                self.unattended_crashes += 1;
                self.traps += u64::from(*code == HostCode::Trapped);
                self.exhausted += u64::from(*code == HostCode::Exhausted);
            }
        }
        let operations = batch.operations.iter().zip(&applied.outcomes);
        for (_, at) in operations.filter(|(operation, _)| matches!(operation.act, Some(Act::Command(_)))) {
            self.commands += 1;
            match at.outcome {
                Outcome::Ok(_) => {}
                Outcome::Host(HostCode::Trapped) => self.traps += 1,
                Outcome::Host(HostCode::Exhausted) => self.exhausted += 1,
                Outcome::Refused(_) | Outcome::Host(_) => self.refusals += 1,
            }
        }
    }
}

/// The name of a metric, its help, and its value.
pub(super) type Definition<T = MachineUsage> = (&'static str, &'static str, fn(&T) -> u64);

const COUNTERS: [Definition; 9] = [
    ("machine_commands", "Commands that the replica has applied", |usage| usage.commands),
    ("machine_refusals", "Commands that the machine or the host refused", |usage| usage.refusals),
    ("machine_traps", "Inputs that trapped", |usage| usage.traps),
    ("machine_exhausted", "Inputs that ran out of fuel", |usage| usage.exhausted),
    ("machine_unattended_crashes", "Timers, messages and ends of leases that crashed", |usage| {
        usage.unattended_crashes
    }),
    ("machine_query_traps", "Queries that trapped at this replica", |usage| usage.query_traps),
    ("machine_query_exhausted", "Queries that used up their budget", |usage| usage.query_exhausted),
    ("machine_fuel", "Fuel that inputs used; small commands of builtin:kv use none", |usage| usage.fuel),
    ("machine_busy_milliseconds", "Time in which the replica was applying", |usage| usage.busy_ms),
];
const GAUGES: [Definition; 6] = [
    ("machine_state_bytes", "Estimated size on disk, as of the last flush", |usage| usage.state_bytes),
    ("machine_watches", "Open watches of the replica", |usage| usage.watches),
    ("machine_kept_state_bytes", "Bytes kept for a rollback of the last upgrade", |usage| usage.kept_bytes),
    ("machine_guard_alarm", "1 if the guard of an upgrade has fired", |usage| usage.has_guard_alarm.into()),
    ("machine_unconverted_rows", "Rows that the last migration left", |usage| usage.unconverted_rows.into()),
    ("machine_save_failed", "1 if a resident guest cannot save or restore itself", |usage| {
        usage.has_failed_save.into()
    }),
];
const OUTBOX_GAUGES: [Definition<OutboxStatus>; 8] = [
    ("machine_outbox_timers", "Timers and replies that wait", |outbox| outbox.timers),
    ("machine_outbox_messages", "Messages that wait", |outbox| outbox.messages),
    ("machine_outbox_webhooks", "Webhooks that wait", |outbox| outbox.webhooks),
    ("machine_outbox_retrying", "Waiting entries whose last attempt failed", |outbox| outbox.retrying),
    ("machine_outbox_failed", "Entries that wait for an operator", |outbox| outbox.failed),
    ("machine_outbox_bytes", "Bytes that count against the setting outbox_bytes", |outbox| outbox.bytes),
    ("machine_outbox_paused", "1 if the outbox is paused", |outbox| outbox.paused.into()),
    ("machine_outbox_blocked", "Lanes that make no progress; 0 except on the leader", |outbox| {
        outbox.blocked
    }),
];

/// The metrics of all machines, as of the last scrape.
#[derive(Default)]
pub struct MachineMetrics {
    counters: [Family<Label, Counter>; COUNTERS.len()],
    gauges: [Family<Label, Gauge>; GAUGES.len()],
    outbox_gauges: [Family<Label, Gauge>; OUTBOX_GAUGES.len()],
}

impl MachineMetrics {
    pub fn register(&self, registry: &mut Registry) {
        for (family, (name, help, _)) in self.counters.iter().zip(COUNTERS) {
            registry.register(name, help, family.clone());
        }
        for (family, (name, help, _)) in self.gauges.iter().zip(GAUGES) {
            registry.register(name, help, family.clone());
        }
        for (family, (name, help, _)) in self.outbox_gauges.iter().zip(OUTBOX_GAUGES) {
            registry.register(name, help, family.clone());
        }
    }

    /// Replaces all values. The first machines get the labels.
    pub fn set(&self, machines: Vec<MachineFigures>) {
        self.counters.iter().for_each(Family::clear);
        self.gauges.iter().chain(&self.outbox_gauges).for_each(Family::clear);
        let (labelled, others) = machines.split_at(machines.len().min(LABELS_MAX));
        labelled.chunks(1).for_each(|machine| self.set_sums(&machine[0].0, machine));
        if !others.is_empty() {
            self.set_sums(OTHERS, others);
        }
    }

    fn set_sums(&self, name: &str, machines: &[MachineFigures]) {
        let label = [("machine", name.to_owned())];
        let sum =
            |value: fn(&MachineUsage) -> u64| machines.iter().map(|(_, usage, _)| value(usage)).sum::<u64>();
        for (family, (_, _, value)) in self.counters.iter().zip(COUNTERS) {
            family.get_or_create(&label).inc_by(sum(value));
        }
        for (family, (_, _, value)) in self.gauges.iter().zip(GAUGES) {
            family.get_or_create(&label).inc_by(sum(value) as i64);
        }
        for outbox in machines.iter().filter_map(|(_, _, outbox)| outbox.as_ref()) {
            for (family, (_, _, value)) in self.outbox_gauges.iter().zip(OUTBOX_GAUGES) {
                family.get_or_create(&label).inc_by(value(outbox) as i64);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_over_the_limit_share_one_label() {
        let (metrics, mut registry, mut text) =
            (MachineMetrics::default(), Registry::default(), String::new());
        metrics.register(&mut registry);
        let usage = MachineUsage { traps: 2, ..MachineUsage::default() };
        metrics.set(vec![("deleted".into(), usage, Some(OutboxStatus::default()))]);
        metrics.set((0..1_000).map(|number| (format!("m{number}"), usage, None)).collect());
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        assert_eq!(text.matches("machine_traps_total{").count(), LABELS_MAX + 1);
        assert!(text.contains("machine_traps_total{machine=\"_other\"} 1800"), "{text}");
        assert!(!text.contains("machine_outbox_timers{"), "{text}");
    }
}
