//! Measures the work and the size of the machines that a node leads, and turns the measurements into figures
//! that are steady enough to plan with.

use std::sync::Arc;

use super::planner::{BUSY_LOAD_MIN, LARGE_BYTES_MIN};
use crate::id::NodeId;
use crate::node::disk::DiskLevel;
use crate::node::replica::context::NodeContext;
use crate::node::replica::machine::{Machine, NotOpen};
use crate::node::replica::sizes::Sizes;
use crate::node::rpc::LoadReport;

/// The work of a command besides its fuel, and the fuel of a microsecond. Unlike measured times, these
/// figures are the same on every node.
const COMMAND_US: u64 = 20;
const FUEL_PER_US: u64 = 1_000;

/// A replica with this many watchers does not move for balance: a node serves few watches without a replica.
const WATCHERS_MIN: usize = 100;

/// The time over which loads are averaged.
const AVERAGE_MS: u64 = 30_000;

/// Makes the reports of a node.
#[derive(Default)]
pub struct Meter {
    sizes: Sizes,
}

impl Meter {
    pub fn report(&mut self, machines: &[Arc<Machine>], context: &NodeContext) -> LoadReport {
        self.sizes.begin();
        let mut report =
            LoadReport { is_disk_low: context.disks.own() >= DiskLevel::Low, ..LoadReport::default() };
        for machine in machines.iter().filter(|it| !matches!(it.open, Err(NotOpen::Elsewhere))) {
            let group = machine.record.group();
            let Ok(open) = machine.serving() else {
                report.unfit.push(group.0);
                continue;
            };
            if open.watches.used() >= WATCHERS_MIN {
                report.watched.push(group.0);
            }
            if open.replica.is_leader() {
                let index = open.replica.read_state().applied.index;
                let bytes = self.sizes.of(group, index, || open.file_bytes(context));
                let usage = *open.replica.usage.lock();
                report.groups.push(group.0);
                report.work_us.push(usage.commands * COMMAND_US + usage.fuel / FUEL_PER_US);
                report.bytes.push(bytes);
            }
        }
        report
    }
}

/// A machine as its leader has reported it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sample {
    pub leader: NodeId,
    pub at_ms: u64,
    pub work_us: u64,
    pub bytes: u64,
}

/// The figures of a machine. They ignore small changes, so that noise moves nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Figures {
    pub last: Sample,
    average_load: u64,
    /// Microseconds of work a second.
    pub load: u64,
    pub bytes: u64,
}

impl Figures {
    pub fn add(&mut self, sample: Sample) {
        let last = std::mem::replace(&mut self.last, sample);
        // Another node, or one that has restarted, counts from another start.
        if last.leader == sample.leader && sample.at_ms > last.at_ms && sample.work_us >= last.work_us {
            let work = 1_000 * (sample.work_us - last.work_us) + self.average_load * AVERAGE_MS;
            self.average_load = work / (sample.at_ms - last.at_ms + AVERAGE_MS);
        }
        follow(&mut self.load, self.average_load, BUSY_LOAD_MIN / 4);
        follow(&mut self.bytes, sample.bytes, LARGE_BYTES_MIN / 16);
    }
}

/// Sets `figure` to `measured` if they differ by more than a quarter, and by more than `noise`.
fn follow(figure: &mut u64, measured: u64, noise: u64) {
    if figure.abs_diff(measured) > noise.max(*figure / 4) {
        *figure = measured;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_follows_the_work_but_not_its_noise_or_a_change_of_leader() {
        let (mut figures, mut sample) =
            (Figures::default(), Sample { leader: NodeId(1), ..Sample::default() });
        let mut run = |seconds: u64, leader, work_us: fn(u64) -> u64| {
            let loads = (0..seconds).map(|second| {
                let start = if sample.leader == NodeId(leader) { sample.work_us } else { 1 << 40 };
                (sample.leader, sample.work_us) = (NodeId(leader), start + work_us(second));
                sample.at_ms += 1_000;
                figures.add(sample);
                figures.load
            });
            Vec::from_iter(loads)
        };
        let steady = run(300, 1, |_| 400_000)[299];
        assert!((300_000..=400_000).contains(&steady), "{steady}");
        let noisy = run(100, 2, |second| second % 2 * 700_000);
        assert!(noisy.iter().all(|load| *load == steady), "{noisy:?}");
        assert!(run(300, 2, |_| 0)[299] < BUSY_LOAD_MIN);
    }
}
