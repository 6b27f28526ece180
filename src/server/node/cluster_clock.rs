//! The cluster's time of day: a time that no minority of the voting nodes can move, and no majority quickly.
//!
//! A node keeps it as an offset from its monotonic clock. The offset rises only to a time that a majority of
//! the clocks has reached, and falls only to one that a majority has not passed. Without a majority it stays.
//!
//! Servers share their source of time, so a wrong majority is not rare, and a timer that has fired cannot be
//! recalled. A large step therefore counts only after the majority has shown it for [`STEP_HOLD_MS`].
//!
//! A node that starts takes the time of one that runs. If none runs, the clocks are the only evidence: a long
//! outage looks like a step. So a start holds only a step of over [`OUTAGE_MS_MAX`], and `machine::aging`
//! makes a smaller one harmless for the data that expires.
//!
//! # Layout
//! - `steady`: corrects the drift of the clock that times the machines

mod steady;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

pub use self::steady::SteadyClock;
use crate::id::LogTime;
use crate::time::{Clock, Now};

/// A node whose own clock is this close to the cluster's uses its own, which has no network's delay in it.
const TOLERANCE_MS: u64 = 100;

/// A machine that is further from the cluster's time is reported, and can be rewound. A larger change of the
/// clocks is a step.
pub const MACHINE_OFFSET_MS_MAX: u64 = 5_000;

/// How long a majority must show a step before the cluster's time takes it.
pub const STEP_HOLD_MS: u64 = 10_000;

/// A node whose clock is further beyond the last time in its logs takes that for a step.
const OUTAGE_MS_MAX: u64 = 90 * 24 * 60 * 60_000;

/// One round counts for at most this much of that time, because the process may have been stopped.
const ROUND_MS_MAX: u64 = 1_000;

/// The lead over the cluster's time from which the steady clock slows down. A smaller one may be noise.
const LEAD_MS_MAX: u64 = 500;

/// In place of an offset: no majority has answered yet.
const UNKNOWN: i64 = i64::MIN;

/// The wall clock's offset from the monotonic clock.
pub fn offset_ms(now: Now) -> i64 {
    now.wall_ms as i64 - now.monotonic_ms as i64
}

/// Waits until a large step since the node's last run has lasted, or has been corrected. A computer that
/// boots with a wrong clock gets the right one from the network within seconds. Blocks.
pub fn hold_step_at_start(last_logged: LogTime) {
    let clock = Clock::start();
    let step_ms = || clock.now().wall_ms.saturating_sub(last_logged.0);
    if last_logged.0 == 0 || step_ms() <= OUTAGE_MS_MAX {
        return;
    }

    tracing::warn!(
        days = step_ms() / (24 * 60 * 60_000),
        "the clock is far beyond the last entry of the log, so overdue timers will fire: stop the node \
         within 10 s if the clock is wrong"
    );
    while step_ms() > OUTAGE_MS_MAX && clock.elapsed_ns() / 1_000_000 < STEP_HOLD_MS {
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// The result of one round of probes. Times are offsets from this node's monotonic clock.
#[derive(Clone, Debug, Default)]
pub struct ClockRound {
    pub voters: usize,
    /// The clocks of the voters that have answered.
    pub clocks_ms: Vec<i64>,
    /// The cluster's time on the other nodes that know it, each with whether that node votes.
    pub relayed_ms: Vec<(i64, bool)>,
}

/// The cluster's time on this node.
pub struct ClusterClock {
    clock: Clock,
    /// Copies of the agreement's offset, and of that of a step that has yet to last.
    offset_ms: AtomicI64,
    pending_ms: AtomicI64,
    agreement: Mutex<Agreement>,
    pub(in crate::node) steady: Arc<SteadyClock>,
}

impl ClusterClock {
    pub fn new(clock: Clock, is_alone: bool) -> ClusterClock {
        let own_ms = is_alone.then(|| offset_ms(clock.now()));
        ClusterClock {
            clock,
            offset_ms: AtomicI64::new(own_ms.unwrap_or(UNKNOWN)),
            pending_ms: AtomicI64::new(UNKNOWN),
            agreement: Mutex::new(Agreement { offset_ms: own_ms, ..Agreement::default() }),
            steady: Arc::default(),
        }
    }

    /// The monotonic time, with the cluster's time as the wall time. That is 0 while it is unknown.
    pub fn now(&self) -> Now {
        let own = self.clock.now();
        Now { wall_ms: time_at(own, self.offset_ms.load(Ordering::Relaxed)), ..own }
    }

    pub fn is_known(&self) -> bool {
        self.offset_ms.load(Ordering::Relaxed) != UNKNOWN
    }

    /// The cluster's time, or the node's own during its start.
    pub fn wall_ms(&self) -> u64 {
        if self.is_known() { self.now().wall_ms } else { self.clock.now().wall_ms }
    }

    /// The time for tokens. It takes a step forward at once, because a refusal destroys nothing.
    pub fn token_ms(&self) -> u64 {
        match self.pending_ms.load(Ordering::Relaxed) {
            UNKNOWN => self.wall_ms(),
            pending_ms => self.wall_ms().max(time_at(self.clock.now(), pending_ms)),
        }
    }

    /// The size of the step that a majority shows, and that has yet to last.
    pub fn pending_step_ms(&self) -> Option<i64> {
        let agreement = self.agreement.lock();
        Some(agreement.step?.offset_ms - agreement.offset_ms?)
    }

    /// Whether the evidence agrees that a machine is in the future, if it is `ahead_ms` ahead of the
    /// cluster's time: a majority of the clocks is well behind it, and so is the cluster's time on all nodes.
    pub fn is_surely_ahead(&self, ahead_ms: i64) -> bool {
        self.agreement.lock().is_surely_ahead(ahead_ms)
    }

    /// Records a timestamp that this node has found in a log at its start.
    pub fn note_logged(&self, time: LogTime) {
        let floor_ms = &mut self.agreement.lock().floor_ms;
        *floor_ms = time.0.max(*floor_ms);
    }

    pub fn update(&self, round: ClockRound) {
        let mut agreement = self.agreement.lock();
        let monotonic_ms = self.clock.now().monotonic_ms;
        if let excess_ms @ 1.. = agreement.update(round, monotonic_ms) {
            self.steady.slow_down(excess_ms, monotonic_ms);
        }
        self.offset_ms.store(agreement.offset_ms.unwrap_or(UNKNOWN), Ordering::Relaxed);
        self.pending_ms.store(agreement.step.map_or(UNKNOWN, |step| step.offset_ms), Ordering::Relaxed);
    }
}

/// The time of day with an offset from the monotonic clock; 0 if that is unknown.
fn time_at(own: Now, agreed_ms: i64) -> u64 {
    match agreed_ms {
        UNKNOWN => 0,
        _ if agreed_ms.abs_diff(offset_ms(own)) <= TOLERANCE_MS => own.wall_ms,
        _ => own.monotonic_ms.saturating_add_signed(agreed_ms),
    }
}

/// Derives the cluster's time from rounds of probes.
#[derive(Debug, Default)]
struct Agreement {
    offset_ms: Option<i64>,
    step: Option<PendingStep>,
    /// The latest offset that the last round has not ruled out. `None` if it had no majority.
    latest_ms: Option<i64>,
    /// The latest timestamp in this node's logs at its start.
    floor_ms: u64,
    /// How much the steady clock has gained on the cluster's time, apart from steps.
    lead_ms: u64,
}

/// A step that has yet to last.
#[derive(Clone, Copy, Debug)]
struct PendingStep {
    offset_ms: i64,
    lasted_ms: u64,
    /// The monotonic time of the last round that has shown it.
    seen_ms: u64,
}

impl Agreement {
    /// Returns the time that the steady clock must lose.
    fn update(&mut self, mut round: ClockRound, monotonic_ms: u64) -> u64 {
        let relayed = || round.relayed_ms.iter().map(|(offset_ms, _)| *offset_ms);
        self.offset_ms = self.offset_ms.or(relayed().next());
        self.latest_ms = None;
        let majority = round.voters / 2 + 1;
        let Some(spare) = round.clocks_ms.len().checked_sub(majority) else { return 0 };
        round.clocks_ms.sort_unstable();
        let reached_ms = round.clocks_ms[spare];
        let unpassed_ms = round.clocks_ms[majority - 1];
        self.latest_ms = relayed().chain([unpassed_ms]).max();

        let floor_ms = self.floor_ms as i64 - monotonic_ms as i64;
        let known_ms = self.offset_ms.unwrap_or_else(|| break_tie(reached_ms, unpassed_ms, floor_ms));
        let shown_ms = known_ms.clamp(reached_ms, unpassed_ms);
        if is_near(shown_ms, known_ms) {
            self.offset_ms = Some(shown_ms);
            self.step = None;
            let lead_ms = self.lead_ms.saturating_add_signed(known_ms - shown_ms);
            self.lead_ms = lead_ms.min(LEAD_MS_MAX);
            return lead_ms - self.lead_ms;
        }

        let earlier = self.step.filter(|step| is_near(step.offset_ms, shown_ms));
        let lasted_ms =
            earlier.map_or(0, |step| step.lasted_ms + (monotonic_ms - step.seen_ms).min(ROUND_MS_MAX));
        // This node may have been suspended or cut off while the others have waited.
        let stepped = round.relayed_ms.iter().filter(|(it_ms, votes)| *votes && is_near(*it_ms, shown_ms));
        if lasted_ms >= STEP_HOLD_MS || stepped.count() >= majority {
            self.offset_ms = Some(shown_ms);
            self.step = None;
        } else {
            self.step = Some(PendingStep { offset_ms: shown_ms, lasted_ms, seen_ms: monotonic_ms });
        }
        0
    }

    fn is_surely_ahead(&self, ahead_ms: i64) -> bool {
        let Some((offset_ms, latest_ms)) = self.offset_ms.zip(self.latest_ms) else { return false };
        offset_ms + ahead_ms > latest_ms.max(offset_ms) + MACHINE_OFFSET_MS_MAX as i64
    }
}

fn is_near(one_ms: i64, other_ms: i64) -> bool {
    one_ms.abs_diff(other_ms) <= MACHINE_OFFSET_MS_MAX
}

/// The first time of a cluster that starts between two clocks. The last time in the log is a floor. Above it
/// the earlier time is the safer one, because a machine catches up by itself.
fn break_tie(earlier_ms: i64, later_ms: i64, floor_ms: i64) -> i64 {
    let is_later_nearer = later_ms.abs_diff(floor_ms) < earlier_ms.abs_diff(floor_ms);
    if is_later_nearer { later_ms } else { floor_ms.clamp(earlier_ms, later_ms) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 86_400_000;
    /// The offset of a right clock.
    const RIGHT_MS: i64 = 20_000 * DAY_MS;
    const ROUND_MS: u64 = 500;

    /// One node of a cluster. All times are errors: differences from the right time.
    struct Observer {
        agreement: Agreement,
        voters: usize,
        monotonic_ms: u64,
        lost_ms: u64,
    }

    impl Observer {
        fn starting(voters: usize, floor_ms: i64) -> Observer {
            let agreement = Agreement { floor_ms: (RIGHT_MS + floor_ms) as u64, ..Agreement::default() };
            Observer { agreement, voters, monotonic_ms: 0, lost_ms: 0 }
        }

        fn running(voters: usize) -> Observer {
            let mut observer = Observer::starting(voters, -DAY_MS);
            observer.watch(0, &vec![0; voters]);
            observer
        }

        fn round(&mut self, clocks_ms: &[i64], relayed_ms: &[i64]) -> Option<i64> {
            let round = ClockRound {
                voters: self.voters,
                clocks_ms: clocks_ms.iter().map(|error_ms| RIGHT_MS + error_ms).collect(),
                relayed_ms: relayed_ms.iter().map(|error_ms| (RIGHT_MS + error_ms, true)).collect(),
            };
            self.lost_ms += self.agreement.update(round, self.monotonic_ms);
            self.monotonic_ms += ROUND_MS;
            self.agreement.offset_ms.map(|offset_ms| offset_ms - RIGHT_MS)
        }

        /// The cluster's time after these clocks were seen for a while.
        fn watch(&mut self, for_ms: u64, clocks_ms: &[i64]) -> Option<i64> {
            for _ in 0..for_ms / ROUND_MS {
                self.round(clocks_ms, &[]);
            }
            self.round(clocks_ms, &[])
        }
    }

    #[test]
    fn half_of_the_clocks_move_nothing_and_confirm_no_rewind_whichever_nodes_answer() {
        for voters in 1..=7 {
            for wrong in 0..=voters / 2 {
                for right in 0..=voters - wrong {
                    for error_ms in [900, -900, DAY_MS, -DAY_MS] {
                        let clocks_ms = [vec![error_ms; wrong], vec![0; right]].concat();
                        let mut running = Observer::running(voters);
                        assert_eq!(running.watch(2 * STEP_HOLD_MS, &clocks_ms), Some(0), "{clocks_ms:?}");
                        let mut starting = Observer::starting(voters, -100);
                        let first_ms = starting.watch(0, &clocks_ms);
                        assert_eq!(first_ms, (wrong + right > voters / 2).then_some(0), "{clocks_ms:?}");
                        assert!(!running.agreement.is_surely_ahead(0));
                    }
                }
            }
        }
    }

    #[test]
    fn a_start_between_two_clocks_is_never_before_the_log() {
        let start = |floor_ms, clocks_ms: [i64; 2]| Observer::starting(3, floor_ms).watch(0, &clocks_ms);
        assert_eq!(start(-DAY_MS, [-365 * DAY_MS, 0]), Some(0));
        assert_eq!(start(-2 * DAY_MS, [-3 * DAY_MS, 0]), Some(-2 * DAY_MS));
        assert_eq!(start(-2 * DAY_MS, [-DAY_MS, 0]), Some(-DAY_MS));
        assert_eq!(start(DAY_MS, [0, 0]), Some(0), "a majority outweighs the log");
    }

    #[test]
    fn a_rewind_needs_a_majority_of_clocks_and_the_time_of_all_nodes() {
        let mut observer = Observer::running(3);
        let mut is_sure = |clocks_ms: &[i64], relayed_ms: &[i64]| {
            observer.round(clocks_ms, relayed_ms);
            observer.agreement.is_surely_ahead(DAY_MS)
        };
        assert!(is_sure(&[0, 0], &[0]) && is_sure(&[0, 0, DAY_MS], &[0, 0]));
        assert!(!is_sure(&[0, DAY_MS], &[0]) && !is_sure(&[0], &[]) && !is_sure(&[0, 0], &[DAY_MS]));
    }

    #[test]
    fn a_restarted_node_takes_the_time_that_another_has_kept() {
        for clocks_ms in [&[0, DAY_MS][..], &[-DAY_MS; 3], &[]] {
            assert_eq!(Observer::starting(3, -DAY_MS).round(clocks_ms, &[DAY_MS]), Some(DAY_MS));
        }
    }

    #[test]
    fn a_majority_moves_it_a_little_at_once_and_far_only_if_it_lasts() {
        for (voters, step_ms) in [(3, DAY_MS), (3, -DAY_MS), (1, DAY_MS), (1, -DAY_MS)] {
            let mut observer = Observer::running(voters);
            let all = |error_ms| vec![error_ms; voters];
            for _ in 0..3 {
                assert_eq!(observer.watch(STEP_HOLD_MS - ROUND_MS, &all(step_ms)), Some(0));
                assert_eq!(observer.watch(0, &all(0)), Some(0));
            }
            assert_eq!(observer.watch(STEP_HOLD_MS, &all(step_ms)), Some(step_ms));
            assert_eq!(observer.lost_ms, 0, "a step is no drift");
            assert_eq!(observer.watch(0, &all(step_ms + 800)), Some(step_ms + 800));
        }
    }

    #[test]
    fn a_pause_of_the_process_does_not_make_a_step_last() {
        let mut observer = Observer::running(3);
        observer.watch(0, &[DAY_MS; 3]);
        observer.monotonic_ms += 2 * STEP_HOLD_MS;
        assert_eq!(observer.watch(0, &[DAY_MS; 3]), Some(0));
    }

    #[test]
    fn a_node_does_not_wait_for_a_step_that_a_majority_has_taken() {
        let mut observer = Observer::running(3);
        assert_eq!(observer.round(&[DAY_MS; 3], &[DAY_MS, 0]), Some(0));
        assert_eq!(observer.round(&[DAY_MS; 3], &[DAY_MS; 2]), Some(DAY_MS));
    }

    #[test]
    fn a_fast_clock_loses_its_lead_and_noise_costs_no_time() {
        let mut fast = Observer::running(3);
        let mut noisy = Observer::running(3);
        for round in 1..=150 {
            fast.watch(0, &[0, -42 * round, -42 * round]);
            noisy.watch(0, &[round % 2 * 300; 3]);
        }
        assert_eq!([fast.lost_ms, noisy.lost_ms], [150 * 42 - LEAD_MS_MAX, 0]);
    }

    #[test]
    fn tokens_expire_by_a_step_forward_at_once_and_no_short_step_back_revives_them() {
        let clock = Clock::start();
        let cluster = ClusterClock::new(clock, true);
        for (step_ms, ahead_days) in [(DAY_MS, 1.0), (-DAY_MS, 0.0)] {
            let clocks_ms = vec![offset_ms(clock.now()) + step_ms];
            cluster.update(ClockRound { voters: 1, clocks_ms, relayed_ms: Vec::new() });
            let days = |time_ms: u64| ((time_ms as f64 - clock.now().wall_ms as f64) / DAY_MS as f64).round();
            assert_eq!([cluster.wall_ms(), cluster.token_ms()].map(days), [0.0, ahead_days]);
        }
    }
}
