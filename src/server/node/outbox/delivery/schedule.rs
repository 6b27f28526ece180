//! Decides when the lanes of an outbox are read, and which of their entries are taken.
//!
//! Deleted rows slow a scan on disk until they are compacted, and an outbox deletes rows all the time. So a
//! scan begins where the lane's entries can begin, and looks far ahead at most once a second: cancelled
//! timers leave their deleted rows in the future.

use std::collections::{BTreeSet, HashMap};

use super::pace::Pace;
use crate::error::Fault;
use crate::machine::outbox::{Due, Lane};

/// The most requests of one machine to one destination at the same time.
pub(super) const WEBHOOKS_MAX: usize = 16;
/// The least time between two scans of a lane that look further ahead than this.
const HORIZON_MS: u64 = 1_000;
/// The pause of a lane after a job has failed. Each further failure doubles it.
const PAUSE_MS_FIRST: u64 = 25;
const PAUSE_MS_MAX: u64 = 2_000;
/// A chain of messages has this many hops at full speed. After those, a lane pauses after each delivery.
const FAST_HOPS_MAX: u32 = 100;
const CHAIN_PAUSE_MS: u64 = 100;

/// The lanes that may have entries. Times are log time.
#[derive(Default)]
pub(super) struct Schedule {
    lanes: HashMap<Lane, LaneState>,
    /// The lanes by the time of their next visit.
    visits: BTreeSet<(u64, Lane)>,
}

#[derive(Default)]
struct LaneState {
    /// No entry is due before this time.
    floor_ms: u64,
    visit_ms: Option<u64>,
    /// Scans end at this time, until it has come.
    horizon_ms: u64,
    /// The first entry of each job that is under way.
    running: Vec<u64>,
    pace: Pace,
    /// The jobs that have failed in a row, and the end of the pause after them.
    failures: u32,
    resume_ms: u64,
    /// The least hops of the entries that were noted between the last two jobs, and since the last.
    hops: u32,
    next_hops: Option<u32>,
}

impl Schedule {
    /// Notes an entry. Entries must be noted in the order of their batches.
    pub fn add(&mut self, lane: Lane, due_ms: u64) {
        let state =
            self.lanes.entry(lane.clone()).or_insert(LaneState { floor_ms: due_ms, ..LaneState::default() });
        state.floor_ms = state.floor_ms.min(due_ms);
        self.plan(&lane, due_ms);
    }

    /// Ends the pauses and horizons of all lanes, because the time may have gone back.
    pub fn end_pauses(&mut self) {
        self.lanes.values_mut().for_each(|state| (state.resume_ms, state.horizon_ms) = (0, 0));
    }

    /// Notes the hops of the entries that were just added to a lane.
    pub fn note_hops(&mut self, lane: &Lane, hops: u32) {
        if let (Lane::Machine(_), Some(state)) = (lane, self.lanes.get_mut(lane)) {
            state.next_hops = Some(state.next_hops.map_or(hops, |known| known.min(hops)));
        }
    }

    /// The hops of a lane's last job.
    pub fn hops(&self, lane: &Lane) -> u32 {
        self.lanes.get(lane).map_or(0, |state| state.hops)
    }

    /// Whether a lane may have entries.
    pub fn has(&self, lane: &Lane) -> bool {
        self.lanes.contains_key(lane)
    }

    /// The time of the next visit. Unless there `is_room` for more jobs, only timers and deadlines have one.
    pub fn next_ms(&self, is_room: bool) -> Option<u64> {
        self.next_visit(is_room).map(|(visit_ms, _)| visit_ms)
    }

    fn next_visit(&self, is_room: bool) -> Option<(u64, &Lane)> {
        if is_room {
            return self.visits.first().map(|(visit_ms, lane)| (*visit_ms, lane));
        }
        let own = [Lane::Timers, Lane::Deadlines].map(|lane| self.lanes.get_key_value(&lane));
        own.into_iter().flatten().filter_map(|(lane, state)| Some((state.visit_ms?, lane))).min()
    }

    /// Takes a lane whose visit is due.
    pub fn pop(&mut self, now_ms: u64, is_room: bool) -> Option<Lane> {
        let (visit_ms, lane) = self.next_visit(is_room).filter(|(visit_ms, _)| *visit_ms <= now_ms)?;
        let lane = lane.clone();
        self.visits.remove(&(visit_ms, lane.clone()));
        self.lanes.get_mut(&lane)?.visit_ms = None;
        Some(lane)
    }

    /// Reads a lane, and returns the entries of each job to start. `scan` reads a state whose last batch has
    /// the timestamp `state_ms`, as [`due`](crate::machine::outbox::due) does.
    pub fn visit(
        &mut self,
        lane: &Lane,
        (state_ms, now_ms): (u64, u64),
        mut scan: impl FnMut((u64, u64), usize) -> Result<Vec<Due>, Fault>,
    ) -> Result<Vec<Vec<Due>>, Fault> {
        let Some(state) = self.lanes.get_mut(lane) else { return Ok(Vec::new()) };
        let (jobs_max, job_entries) = match lane {
            Lane::Timers | Lane::Deadlines | Lane::Machine(_) => (1, state.pace.entries_max()),
            Lane::Destination(_) => (WEBHOOKS_MAX, 1),
        };
        // The end of a job plans the next visit.
        if state.running.len() >= jobs_max {
            return Ok(Vec::new());
        }
        let until_ms = if now_ms < state.horizon_ms { state.horizon_ms } else { u64::MAX };
        if until_ms == u64::MAX {
            state.horizon_ms = now_ms + HORIZON_MS;
        }
        let mut found = scan((state.floor_ms, now_ms), jobs_max * job_entries)?;
        // Of the entries that are not due, only the first matters.
        if found.len() < jobs_max * job_entries {
            found.extend(scan((state.floor_ms.max(now_ms + 1), until_ms), 1)?);
        }
        // Later batches queue nothing before `state_ms`, also if they are noted only after the next scan.
        state.floor_ms = found.first().map_or(u64::MAX, |first| first.due_ms).min(state_ms);
        found.retain(|due| !state.running.contains(&due.id));
        let (due, later) = found.split_at(found.partition_point(|due| due.due_ms <= now_ms));
        let jobs = due.chunks(job_entries).take(jobs_max - state.running.len());
        let jobs: Vec<Vec<Due>> = jobs.map(<[Due]>::to_vec).collect();
        state.running.extend(jobs.iter().map(|job| job[0].id));
        if let Some(job) = jobs.first() {
            state.pace.start(job.len(), now_ms);
        }
        state.hops = state.next_hops.take_if(|_| !jobs.is_empty()).unwrap_or(state.hops);
        match later.first() {
            Some(next) => self.plan(lane, next.due_ms),
            None if until_ms < u64::MAX => self.plan(lane, until_ms),
            None if state.running.is_empty() => drop(self.lanes.remove(lane)),
            None => {}
        }
        Ok(jobs)
    }

    /// Notes that the job which has just started has another number of entries.
    pub fn resize_job(&mut self, lane: &Lane, entries: usize, now_ms: u64) {
        if let Some(state) = self.lanes.get_mut(lane) {
            state.pace.start(entries, now_ms);
        }
    }

    /// Notes the end of the job whose first entry is `id`.
    pub fn finish(&mut self, lane: &Lane, id: u64, is_success: bool, now_ms: u64) {
        let Some(state) = self.lanes.get_mut(lane) else { return };
        state.running.retain(|running| *running != id);
        if is_success {
            state.pace.finish(now_ms);
        }
        let pause_ms = match is_success {
            true => (state.hops > FAST_HOPS_MAX).then_some(CHAIN_PAUSE_MS),
            false => Some((PAUSE_MS_FIRST << state.failures.min(10)).min(PAUSE_MS_MAX)),
        };
        state.failures = if is_success { 0 } else { state.failures + 1 };
        if let Some(pause_ms) = pause_ms {
            state.resume_ms = now_ms + pause_ms;
            if let Some(visit_ms) = state.visit_ms.take() {
                self.visits.remove(&(visit_ms, lane.clone()));
            }
        }
        self.plan(lane, now_ms);
    }

    /// Plans a visit for this time, unless an earlier one is planned.
    fn plan(&mut self, lane: &Lane, visit_ms: u64) {
        let Some(state) = self.lanes.get_mut(lane) else { return };
        let visit_ms = visit_ms.max(state.resume_ms);
        if state.visit_ms.is_some_and(|planned_ms| planned_ms <= visit_ms) {
            return;
        }
        if let Some(planned_ms) = state.visit_ms.replace(visit_ms) {
            self.visits.remove(&(planned_ms, lane.clone()));
        }
        self.visits.insert((visit_ms, lane.clone()));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The places of one lane, with the schedule that serves them.
    #[derive(Default)]
    struct Rig {
        schedule: Schedule,
        places: BTreeSet<(u64, u64)>,
        scans: u32,
    }

    impl Rig {
        fn add(&mut self, lane: &Lane, due_ms: u64, id: u64) {
            self.places.insert((due_ms, id));
            self.schedule.add(lane.clone(), due_ms);
        }

        fn start(&mut self, now_ms: u64) -> Vec<Vec<Due>> {
            let mut jobs = Vec::new();
            while let Some(lane) = self.schedule.pop(now_ms, true) {
                let scan = |(from_ms, until_ms), limit| {
                    self.scans += 1;
                    let places = self.places.range((from_ms, 0)..).take(limit);
                    let places = places.take_while(|(due_ms, _)| *due_ms <= until_ms);
                    Ok(places.map(|&(due_ms, id)| Due { due_ms, id }).collect())
                };
                jobs.extend(self.schedule.visit(&lane, (now_ms, now_ms), scan).unwrap());
            }
            jobs
        }

        fn finish(&mut self, lane: &Lane, job: &[Due], now_ms: u64) {
            job.iter().for_each(|due| assert!(self.places.remove(&(due.due_ms, due.id))));
            self.schedule.finish(lane, job[0].id, true, now_ms);
        }
    }

    #[test]
    fn timers_are_not_read_before_the_first_is_due() {
        let mut rig = Rig::default();
        (1..=10_000).for_each(|id| rig.add(&Lane::Timers, 5_000_000 + id, id));
        assert!(rig.start(5_000_000).is_empty());
        assert_eq!((rig.scans, rig.schedule.next_ms(true)), (0, Some(5_000_001)));
        assert_eq!(rig.start(5_000_001), [[Due { due_ms: 5_000_001, id: 1 }]]);
    }

    #[test]
    fn a_long_chain_pauses_its_lane_until_a_message_begins_another_chain() {
        let (mut rig, lane, mut now_ms, mut id) = (Rig::default(), Lane::Machine("pong".into()), 100, 0);
        // Queues messages at the moment when the last delivery has ended, and returns their delay.
        let mut delay_ms = |hops: &[u32]| {
            for hops in hops {
                id += 1;
                rig.add(&lane, now_ms, id);
                rig.schedule.note_hops(&lane, *hops);
            }
            let queued_ms = now_ms;
            now_ms = rig.schedule.next_ms(true).unwrap().max(now_ms);
            let job = rig.start(now_ms).remove(0);
            assert_eq!(Some(&rig.schedule.hops(&lane)), hops.iter().min());
            rig.finish(&lane, &job, now_ms);
            now_ms - queued_ms
        };
        assert!((0..=FAST_HOPS_MAX + 1).all(|hops| delay_ms(&[hops]) == 0));
        assert_eq!([delay_ms(&[102]), delay_ms(&[u32::MAX]), delay_ms(&[500, 0])], [CHAIN_PAUSE_MS; 3]);
        assert_eq!(delay_ms(&[0]), 0);
    }

    #[test]
    fn a_failed_job_pauses_its_lane_longer_each_time() {
        let (mut rig, lane, mut now_ms) = (Rig::default(), Lane::Machine("stock".into()), 100);
        rig.add(&lane, now_ms, 1);
        for pause_ms in [25, 50, 100, 200, 400, 800, 1_600, 2_000, 2_000] {
            assert_eq!(rig.start(now_ms)[0][0].id, 1);
            rig.add(&lane, now_ms, now_ms);
            rig.schedule.finish(&lane, 1, false, now_ms);
            now_ms += pause_ms;
            assert_eq!(rig.schedule.next_ms(true), Some(now_ms));
        }
    }

    #[test]
    fn timers_and_deadlines_are_visited_while_other_lanes_have_no_room() {
        let mut schedule = Schedule::default();
        schedule.add(Lane::Machine("stock".into()), 1);
        schedule.add(Lane::Timers, 2);
        schedule.add(Lane::Deadlines, 1);
        assert_eq!(schedule.pop(2, false), Some(Lane::Deadlines));
        assert_eq!((schedule.pop(2, false), schedule.pop(2, false)), (Some(Lane::Timers), None));
    }

    proptest! {
        /// Each step adds an entry with a delay, ends a job, and lets time pass.
        #[test]
        fn every_entry_starts_once_when_it_is_due_and_has_room(
            is_webhook: bool,
            steps in prop::collection::vec((prop::option::of(0..3_000u64), any::<bool>(), 0..200u64), 1..200),
        ) {
            let lane = if is_webhook { Lane::Destination("pay".into()) } else { Lane::Timers };
            let (mut rig, mut running, mut now_ms) = (Rig::default(), Vec::<Vec<Due>>::new(), 1);
            let ends = std::iter::repeat_n((None, true, 100), 300);
            for (id, (delay_ms, is_end, passed_ms)) in (1..).zip(steps.into_iter().chain(ends)) {
                delay_ms.into_iter().for_each(|delay_ms| rig.add(&lane, now_ms + delay_ms, id));
                if let Some(job) = running.pop_if(|_| is_end) {
                    rig.finish(&lane, &job, now_ms);
                }
                now_ms += passed_ms;
                running.extend(rig.start(now_ms));
                let started: BTreeSet<u64> = running.iter().flatten().map(|due| due.id).collect();
                prop_assert_eq!(started.len(), running.iter().flatten().count());
                prop_assert!(running.iter().flatten().all(|due| due.due_ms <= now_ms));
                let is_full = running.len() == if is_webhook { WEBHOOKS_MAX } else { 1 };
                let waits = rig.places.iter().any(|(due_ms, id)| *due_ms <= now_ms && !started.contains(id));
                prop_assert!(is_full || !waits);
            }
            prop_assert!(rig.places.is_empty() && !rig.schedule.has(&lane));
        }
    }
}
