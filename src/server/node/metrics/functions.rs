//! Counters for the calls of functions, and their metrics, with a bounded number of labels.
//!
//! Promises: a function keeps its label, or its place in the sum of the others, so no counter goes down.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;

use super::machines::{Definition, OTHERS};
use super::seconds;
use crate::machine::input_records::{CallKind, CallResult, Cost};
use crate::node::rpc::FunctionCounts;

/// This many combinations of machine, function and kind have labels of their own.
const LABELS_MAX: usize = 500;
/// Each bucket of time ends at twice the bound of the one before. The last also takes calls beyond its 34 s.
pub const BUCKETS: usize = 24;
const FIRST_BOUND_NS: u64 = 4_000;
/// The metrics join this many buckets into one.
const JOINED_BUCKETS: usize = 2;

const COUNTERS: [Definition<FunctionCounts>; 4] = [
    ("function_calls", "Inputs that this node led, and queries that it ran", FunctionCounts::calls),
    ("function_refusals", "Calls that were refused", |counts| counts.refusals),
    ("function_crashes", "Calls that trapped or used up their budget", |counts| counts.crashes),
    ("function_fuel", "Fuel that calls used", |counts| counts.fuel),
];

pub fn bucket_bound_ns(bucket: usize) -> u64 {
    FIRST_BOUND_NS << bucket
}

#[derive(Debug, Default)]
pub struct CallCounters {
    /// Whether these are in the metrics under a label of their own.
    pub is_labelled: bool,
    refusals: AtomicU64,
    crashes: AtomicU64,
    fuel: AtomicU64,
    time_ns: AtomicU64,
    buckets: [AtomicU64; BUCKETS],
}

impl CallCounters {
    pub fn count(&self, result: CallResult, cost: Cost) {
        let bucket = cost.time_ns.div_ceil(FIRST_BOUND_NS).next_power_of_two().ilog2() as usize;
        self.buckets[bucket.min(BUCKETS - 1)].fetch_add(1, Relaxed);
        self.fuel.fetch_add(cost.fuel, Relaxed);
        self.time_ns.fetch_add(cost.time_ns, Relaxed);
        let failures = match result {
            CallResult::Answered => return,
            CallResult::Refused => &self.refusals,
            CallResult::Crashed => &self.crashes,
        };
        failures.fetch_add(1, Relaxed);
    }

    /// The numbers of these counters and the `others` together, without the function that they belong to.
    pub fn read(&self, others: Option<&CallCounters>) -> FunctionCounts {
        let sum = |counter: &dyn Fn(&CallCounters) -> &AtomicU64| {
            counter(self).load(Relaxed) + others.map_or(0, |others| counter(others).load(Relaxed))
        };
        FunctionCounts {
            refusals: sum(&|it| &it.refusals),
            crashes: sum(&|it| &it.crashes),
            fuel: sum(&|it| &it.fuel),
            time_ns: sum(&|it| &it.time_ns),
            buckets: (0..BUCKETS).map(|bucket| sum(&|it| &it.buckets[bucket])).collect(),
            ..FunctionCounts::default()
        }
    }
}

type Labels = [(&'static str, String); 3];

fn labels(machine: &str, function: &str, kind: &str) -> Labels {
    [("machine", machine.into()), ("function", function.into()), ("kind", kind.into())]
}

/// The metrics of all functions. A label is free again once its replica is closed.
#[derive(Debug, Default)]
pub struct FunctionMetrics {
    labelled: Mutex<BTreeMap<Labels, Weak<CallCounters>>>,
    others: Arc<CallCounters>,
}

impl FunctionMetrics {
    /// The counters for a function: its own if a label is free.
    pub fn counters(&self, machine: &str, function: &str, kind: CallKind) -> Arc<CallCounters> {
        let key = labels(machine, if function.is_empty() { OTHERS } else { function }, kind.name());
        let mut labelled = self.labelled.lock();
        labelled.retain(|_, counters| counters.strong_count() > 0);
        if labelled.len() == LABELS_MAX && !labelled.contains_key(&key) {
            return self.others.clone();
        }
        let counters = Arc::new(CallCounters { is_labelled: true, ..CallCounters::default() });
        labelled.insert(key, Arc::downgrade(&counters));
        counters
    }
}

impl Collector for FunctionMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let labelled = self.labelled.lock().clone().into_iter();
        let mut all = Vec::from_iter(labelled.filter_map(|(key, it)| Some((key, it.upgrade()?.read(None)))));
        all.push((labels(OTHERS, OTHERS, OTHERS), self.others.read(None)));
        for (name, help, value) in COUNTERS {
            let mut metric =
                encoder.encode_descriptor(name, &format!("{help}."), None, MetricType::Counter)?;
            for (key, counts) in &all {
                metric.encode_family(key)?.encode_counter::<NoLabelSet, u64, u64>(&value(counts), None)?;
            }
        }
        let (help, unit) = ("Time that calls ran in their guest.", Unit::Seconds);
        let mut metric = encoder.encode_descriptor("function", help, Some(&unit), MetricType::Histogram)?;
        for (key, counts) in &all {
            let bounds = (JOINED_BUCKETS - 1..BUCKETS - 1).step_by(JOINED_BUCKETS);
            let bounds = bounds.map(|bucket| seconds(bucket_bound_ns(bucket))).chain([f64::INFINITY]);
            let sums = counts.buckets.chunks(JOINED_BUCKETS).map(|joined| joined.iter().sum::<u64>());
            let (sum, buckets) = (seconds(counts.time_ns), Vec::from_iter(bounds.zip(sums)));
            metric.encode_family(key)?.encode_histogram::<NoLabelSet>(sum, counts.calls(), &buckets, None)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::registry::Registry;

    use super::*;

    #[test]
    fn functions_over_the_limit_share_one_label_until_one_is_free() {
        let (metrics, mut registry) = (Arc::new(FunctionMetrics::default()), Registry::default());
        registry.register_collector(Box::new(metrics.clone()));
        let call = |number: usize| {
            let counters = metrics.counters("m", &format!("f{number}"), CallKind::Command);
            counters.count(CallResult::Crashed, Cost { time_ns: 512_000 + number as u64 % 2, fuel: 7 });
            counters
        };
        let mut held = Vec::from_iter((0..LABELS_MAX + 10).map(call));
        drop(held.remove(0));
        held.push(call(999));
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        assert_eq!(text.matches("function_calls_total{").count(), LABELS_MAX + 1);
        assert!(text.contains("\"f999\"") && !text.contains("\"f0\""));
        let of_others = |part: &str| {
            let line = text.lines().find(|line| line.contains(part) && line.contains(OTHERS)).unwrap();
            line.rsplit(' ').next().unwrap()
        };
        let parts = ["crashes", "fuel", "le=\"0.000128", "le=\"0.000512", "+Inf"];
        assert_eq!(parts.map(of_others), ["10", "70", "0", "5", "10"]);
    }
}
