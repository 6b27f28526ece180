//! Jumps of a machine's time age no key, no event of a hook, no history and no kept state.

use proptest::collection::vec;
use proptest::prelude::*;

use super::properties::Stored;
use crate::id::ClusterVersion;
use crate::machine::aging::TimeGap;
use crate::machine::batch::{Act, Batch, Grant, Operation, Upgrade};
use crate::machine::clock_step::ClockStep;
use crate::machine::outcome::Outcome;
use crate::machine::retention::{self, Found};
use crate::machine::settings::Settings;
use crate::machine::triggers::{EVENT_TTL_MS, Trigger};
use crate::machine::versions::{History, Rollback, Safeguards, VersionAct};
use crate::machine::{idempotency, lease, outbox};

/// Everything in these tests is kept as long as an event of a hook.
const TTL_MS: u64 = EVENT_TTL_MS;
const YEAR_MS: i64 = 365 * 86_400_000;

#[derive(Clone, Copy, Debug)]
enum Jump {
    Step(i64),
    Gap(i64),
}

fn jumps() -> impl Strategy<Value = Vec<Jump>> {
    vec(prop_oneof![(-YEAR_MS..YEAR_MS).prop_map(Jump::Step), (1..YEAR_MS).prop_map(Jump::Gap)], 1..6)
}

struct AgingMachine {
    stored: Stored,
    version: ClusterVersion,
}

impl AgingMachine {
    /// A machine that has just got a key, an event of a hook, history, a kept state and a guard.
    fn new(version: ClusterVersion) -> AgingMachine {
        let mut machine = AgingMachine { stored: Stored::created(), version };
        let ttl_ms = Some(TTL_MS);
        let settings = Settings { idempotency_ttl_ms: ttl_ms, history_ms: ttl_ms, ..Settings::default() };
        machine.apply(50 * YEAR_MS as u64, Act::Configure(settings).into());
        assert!(machine.runs("key") && machine.runs(&Trigger::Event(0).to_field()));
        machine.upgrade(8);
        machine
    }

    fn now_ms(&self) -> u64 {
        self.stored.applied_state.time.0
    }

    fn apply(&mut self, pause_ms: u64, operation: Operation) -> Outcome {
        self.stored.apply_in(self.version.0, pause_ms, vec![operation]).remove(0).outcome
    }

    fn wait(&mut self, pause_ms: u64) {
        self.apply(pause_ms, Act::ExpireKeys(()).into());
    }

    fn upgrade(&mut self, byte: u8) {
        let module = vec![byte; 32];
        let upgrade = Upgrade { module, keep_ms: TTL_MS, guard_ms: TTL_MS, ..Upgrade::default() };
        assert!(matches!(self.apply(0, Act::Upgrade(upgrade).into()), Outcome::Ok(_)));
    }

    /// Whether a command with this key is applied.
    fn runs(&mut self, key: &str) -> bool {
        let revision = self.stored.applied_state.revision;
        self.apply(0, Operation { idempotency_key: key.into(), ..Operation::command("emit a 1".into()) });
        self.stored.applied_state.revision > revision
    }

    fn jump(&mut self, jump: Jump) {
        let from_ms = self.now_ms();
        let (Jump::Step(by_ms) | Jump::Gap(by_ms)) = jump;
        let to_ms = from_ms.saturating_add_signed(by_ms);
        let operation = match jump {
            Jump::Step(_) => VersionAct::StepClock(ClockStep { from_ms, to_ms, may_rewind: true }).into(),
            Jump::Gap(_) => TimeGap { from_ms }.into(),
        };
        let begins_term = matches!(jump, Jump::Gap(_));
        let version = self.version.0;
        self.stored.apply(&Batch { time_ms: to_ms, operations: vec![operation], begins_term, version });
    }

    fn safeguards(&self) -> Safeguards {
        Safeguards::read(&self.stored.view).unwrap()
    }

    fn history(&self) -> Found {
        retention::look(&self.stored.view, &self.stored.applied_state, self.now_ms()).unwrap()
    }

    fn begin_rollback(&mut self) {
        let module = self.safeguards().kept_at(self.now_ms()).expect("the state is kept").module.clone();
        let last_index = History::read(&self.stored.view).unwrap().last_index();
        let rollback = Rollback { module, last_index, with_state: true, ..Rollback::default() };
        assert!(matches!(self.apply(0, VersionAct::Rollback(rollback).into()), Outcome::Ok(_)));
    }

    fn end_rollback(&mut self) {
        while self.stored.applied_state.is_rolling_back {
            self.stored.apply_in(self.version.0, 0, vec![VersionAct::Continue(()).into(); 2]);
        }
    }

    /// Checks that the key and the event of the hook expire after exactly this time.
    fn assert_remembered_for(&mut self, left_ms: u64) {
        let expiry_ms = idempotency::next_expiry_ms(&self.stored.view, &self.stored.applied_state.settings);
        assert_eq!(expiry_ms.unwrap(), Some(self.now_ms() + left_ms));
        for (pause_ms, new_event, has_expired) in [(left_ms - 1, 1, false), (1, 2, true)] {
            self.wait(pause_ms);
            // Only a new event deletes old ones.
            assert!(self.runs(&Trigger::Event(new_event).to_field()));
            assert_eq!([self.runs("key"), self.runs(&Trigger::Event(0).to_field())], [has_expired; 2]);
        }
    }
}

proptest! {
    #[test]
    fn data_expires_after_its_elapsed_time_whatever_the_clocks_do(jumps in jumps()) {
        let mut machine = AgingMachine::new(ClusterVersion::ELAPSED_TIME);
        let left_ms = TTL_MS - 100 * jumps.len() as u64;
        for jump in jumps {
            machine.wait(100);
            machine.jump(jump);
        }
        let end_ms = machine.now_ms() + left_ms;
        let safeguards = machine.safeguards();
        prop_assert_eq!(safeguards.kept_at(0).map(|kept| kept.until_ms), Some(end_ms));
        prop_assert_eq!(safeguards.guard_at(0).map(|guard| guard.until_ms), Some(end_ms));
        prop_assert_eq!(machine.history(), Found::Within { until_ms: end_ms + TTL_MS / 8 + 1 });
        machine.assert_remembered_for(left_ms);
        prop_assert_eq!(machine.safeguards().kept_at(0).cloned(), None);
        machine.wait(TTL_MS / 8 + 1);
        // The events of the first key and of the first hook have the revisions 2 and 3.
        prop_assert!(matches!(machine.history(), Found::Cut(first) if first.0 == 4));
    }

    #[test]
    fn keys_keep_their_age_through_jumps_before_and_during_a_rollback(before in jumps(), during in jumps()) {
        let mut machine = AgingMachine::new(ClusterVersion::ELAPSED_TIME);
        machine.wait(100);
        before.into_iter().for_each(|jump| machine.jump(jump));
        machine.begin_rollback();
        during.into_iter().for_each(|jump| machine.jump(jump));
        machine.end_rollback();
        machine.assert_remembered_for(TTL_MS - 100);
    }
}

#[test]
fn a_state_that_was_kept_in_the_future_returns_with_its_leases_and_timers_rewound() {
    let mut machine = AgingMachine::new(ClusterVersion::ELAPSED_TIME);
    let now_ms = machine.now_ms();
    machine.jump(Jump::Step(YEAR_MS));
    machine.apply(0, Act::Grant(Grant { ttl_ms: 500, id: 9 }).into());
    machine.apply(0, Operation::command(format!("schedule {} 0 origin", machine.now_ms() + 700).into()));
    machine.upgrade(9);
    machine.jump(Jump::Step(-YEAR_MS));
    machine.begin_rollback();
    machine.end_rollback();
    let view = &machine.stored.view;
    assert_eq!(lease::find_in(view, 9).unwrap().map(|lease| lease.deadline_ms), Some(now_ms + 500));
    assert_eq!(outbox::lanes(view).unwrap(), [(outbox::Lane::Timers, now_ms + 700)]);
}

#[test]
fn a_step_of_cluster_version_10_still_ages_all_data() {
    let mut machine = AgingMachine::new(ClusterVersion::AGREED_TIME);
    machine.jump(Jump::Step(YEAR_MS));
    assert!(matches!(machine.history(), Found::Cut(_)));
    assert_eq!(machine.safeguards().kept_at(0), None);
    assert!(machine.runs("key"));
}
