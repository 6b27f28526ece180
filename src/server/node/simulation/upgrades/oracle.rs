//! A model of upgrades that copies the whole state, and the checks of a machine against it.

use std::collections::BTreeSet;

use prost::Message;

use super::replica::State;
use super::tripwire::TripwireModel;
use crate::id::{Digest, Revision};
use crate::machine::batch::{Act, Batch, Operation, Upgrade};
use crate::machine::isolation::InstanceRule;
use crate::machine::lease;
use crate::machine::outcome::{HostCode, Outcome, OutcomeAt};
use crate::machine::principal::{CallerKind, Principal};
use crate::machine::random::SEED_ROW;
use crate::machine::resident::Replacement;
use crate::machine::scripted_guest::{Memory, text_of};
use crate::machine::versions::{
    CHANGES_MAX, CheckedUpgrade, History, KeptState, Rollback, Safeguards, VersionAct, VersionStep,
};
use crate::machine::view::{Table, View};
use crate::node::simulation::Counts;

/// The part of a machine that a rollback of the state restores.
#[derive(Clone)]
struct Contents {
    module: Digest,
    /// The modules to which rollbacks return, the next one last.
    earlier: Vec<Digest>,
    data: Memory,
    /// The number of leases that the guest has granted itself.
    timers: u64,
    commands: u64,
}

pub(super) struct Oracle {
    present: Contents,
    /// With the end of its time.
    kept: Option<(Contents, u64)>,
    /// The end of the guard's time, and the crashes that are left until it fires.
    guard: Option<(u64, u32)>,
    /// The end users that have crashed under that guard, and whether one crash fires it.
    crashed_users: (BTreeSet<String>, bool),
    /// The last change if it is an upgrade, and whether it left the module as it was.
    last_upgrade: Option<(Upgrade, bool)>,
    /// Whether a guard has failed since the last change.
    has_alarm: bool,
    /// The index of the last change.
    last_index: u64,
    /// While the state is rolled back: the revision before.
    lost_revision: Option<Revision>,
    time_ms: u64,
    /// No rollback changes it.
    seed: Option<Vec<u8>>,
    instance_rule: InstanceRule,
    /// Whether the sharing began under the present module.
    is_sharing_new: bool,
    pub tripwire: TripwireModel,
    pub counts: Counts,
}

impl Oracle {
    pub fn new() -> Oracle {
        let module = State::created().applied.module.expect("it is created");
        let present = Contents { module, earlier: Vec::new(), data: Memory::new(), timers: 0, commands: 0 };
        let counts = Counts::default();
        Oracle {
            present,
            kept: None,
            guard: None,
            crashed_users: (BTreeSet::new(), false),
            last_upgrade: None,
            has_alarm: false,
            last_index: 0,
            lost_revision: None,
            time_ms: 0,
            seed: None,
            instance_rule: InstanceRule::default(),
            is_sharing_new: false,
            tripwire: TripwireModel::default(),
            counts,
        }
    }

    /// Follows a batch, and compares the machine after it, which has this `data`.
    pub fn see(&mut self, batch: &Batch, outcomes: &[OutcomeAt], state: &State, data: &Memory) {
        self.time_ms = state.applied.time.0;
        self.guard = self.guard.filter(|(until_ms, left)| self.time_ms < *until_ms || *left == 0);
        if self.kept.take_if(|(_, until_ms)| *until_ms <= state.applied.time.0).is_some() {
            self.counts.add("expired state");
        }
        self.tripwire.expire(self.time_ms);
        batch.operations.iter().zip(outcomes).for_each(|(operation, first)| self.follow(operation, first));
        if self.tripwire.end_batch() {
            self.counts.add("tripped tripwire");
        }
        let safeguards = Safeguards::read(&*state.rows).expect("memory has no faults");
        assert_eq!(safeguards.has_guard_fired(), matches!(self.guard, Some((_, 0))), "the guard miscounts");
        assert_eq!(safeguards.kept_at(self.time_ms).is_some(), self.kept.is_some(), "a state is kept or not");
        assert_eq!(state.applied.module, Some(self.present.module));
        let history = History::read(&*state.rows).expect("memory has no faults");
        self.last_index = history.last_index();
        if history.previous().is_some() || history.changes.len() < CHANGES_MAX {
            assert_eq!(history.previous(), self.present.earlier.last().copied(), "the previous module");
        }
        assert_eq!(state.rows.get(Table::Leases, SEED_ROW).expect("memory has no faults"), self.seed);
        assert_eq!(InstanceRule::read(&*state.rows).expect("memory has no faults"), self.instance_rule);
        if state.applied.is_rolling_back {
            assert!(self.lost_revision.is_some(), "a rollback began by itself");
            return;
        }
        if let Some(revision) = self.lost_revision.take() {
            assert!(state.applied.history_first > revision.next(), "watchers do not learn of the fork");
        }
        assert!(*data == self.present.data, "the data differs: {data:?}, not {:?}", self.present.data);
        let leases =
            lease::ids_after(&*state.rows, 0, usize::MAX).expect("memory has no faults").len() as u64;
        assert_eq!(leases, state.applied.leases.live);
        assert_eq!(leases - state.applied.leases.sessions, self.present.timers);
    }

    fn follow(&mut self, operation: &Operation, first: &OutcomeAt) {
        match (&operation.act, &first.outcome) {
            (_, Outcome::Host(HostCode::RollingBack)) => {
                assert!(self.lost_revision.is_some(), "an operation is refused without a rollback");
                self.counts.add("operation during a rollback");
            }
            (Some(Act::Command(text)), Outcome::Ok(_)) => {
                self.present.commands += 1;
                self.run(text);
            }
            (Some(Act::Command(_)), Outcome::Host(HostCode::Trapped)) => {
                self.crash(Principal::of(&operation.user))
            }
            (Some(Act::Upgrade(upgrade)), Outcome::Ok(_)) => self.upgrade(upgrade),
            (Some(Act::Version(VersionStep { step: Some(step), .. })), outcome) => match (step, outcome) {
                (VersionAct::Rollback(rollback), Outcome::Ok(answer)) => {
                    self.roll_back(rollback, answer, first)
                }
                (VersionAct::Rollback(rollback), _) => {
                    self.counts.add("stale rollback");
                    // The guard of an upgrade to the same module may have none to return to.
                    let gives_up = rollback.module.is_empty() && rollback.last_index == self.last_index;
                    let failed = self.guard.take_if(|(_, left)| *left == 0 && gives_up);
                    self.has_alarm |= failed.is_some();
                }
                (VersionAct::Tripwire(_), _) => self.tripwire.set(first.index.0, self.time_ms),
                (VersionAct::Upgrade(checked), _) => self.upgrade_checked(checked, outcome),
                (VersionAct::Replace(replacement), _) => self.replace(replacement, outcome),
                (VersionAct::Confirm(()), _) => (self.kept, self.guard, self.has_alarm) = (None, None, false),
                (VersionAct::Seed(seed), _) => self.seed = Some(seed.clone()),
                (VersionAct::Isolate(is_on), Outcome::Ok(_)) => self.switch(InstanceRule::Isolated, *is_on),
                (VersionAct::ShareInstances(is_on), Outcome::Ok(_)) => {
                    self.switch(InstanceRule::Shared, *is_on)
                }
                (
                    VersionAct::Continue(())
                    | VersionAct::Create(_)
                    | VersionAct::CrashedQueries(_)
                    | VersionAct::StepClock(_)
                    | VersionAct::Gap(_)
                    | VersionAct::BeginBuild(_)
                    | VersionAct::Build(_)
                    | VersionAct::AbandonBuild(_)
                    | VersionAct::Erase(_)
                    | VersionAct::Isolate(_)
                    | VersionAct::ShareInstances(_),
                    _,
                ) => {}
            },
            _ => {}
        }
    }

    fn crash(&mut self, caller: Principal<'_>) {
        let (Some((_, left)), (users, needs_two)) = (&mut self.guard, &mut self.crashed_users) else {
            return;
        };
        let counts = match caller.kind {
            CallerKind::Trusted => true,
            CallerKind::Anonymous => false,
            CallerKind::EndUser => users.insert(caller.name.to_owned()) && (users.len() > 1 || !*needs_two),
        };
        *left = left.saturating_sub(u32::from(counts));
        if !counts {
            self.counts.add("crash of a stranger that a guard ignores");
        }
    }

    fn upgrade_checked(&mut self, checked: &CheckedUpgrade, outcome: &Outcome) {
        let is_outdated = checked.present != self.present.module.0 || !self.tripwire.allows(checked.tripwire);
        let is_refused = matches!(outcome, Outcome::Host(HostCode::Invalid));
        assert_eq!(is_refused, is_outdated, "an upgrade must be refused exactly if its check is outdated");
        if is_outdated {
            self.counts.add("outdated upgrade");
        } else if checked.tripwire != 0 {
            self.counts.add("upgrade with a tripwire");
        }
        if let Outcome::Ok(_) = outcome {
            self.upgrade(&checked.upgrade);
        }
    }

    fn upgrade(&mut self, upgrade: &Upgrade) {
        let module = upgrade.module().expect("a digest");
        let (is_same, last) = (module == self.present.module, self.last_upgrade.take());
        if let Some((first, was_same)) = &last
            && is_same
            && first.argument == upgrade.argument
            && !(*was_same && self.kept.is_none() && upgrade.keep_ms > 0)
        {
            self.counts.add("repeated upgrade");
            if first.keep_ms != upgrade.keep_ms {
                self.keep_longer(upgrade);
            }
            if (first.guard_ms, first.guard_crashes) != (upgrade.guard_ms, upgrade.guard_crashes) {
                self.start_guard(upgrade);
            }
            self.last_upgrade = Some((upgrade.clone(), *was_same));
            return;
        }
        self.counts.add("upgrade");
        self.tripwire.remove();
        let is_suspect = last.is_none() || self.has_alarm || matches!(self.guard, Some((_, 0)));
        if self.kept.as_ref().is_some_and(|(kept, _)| is_suspect || is_same && kept.module != module) {
            self.counts.add("upgrade that leaves the kept state");
        } else {
            self.kept = Some((self.present.clone(), 0));
        }
        self.keep_longer(upgrade);
        if !is_same {
            self.present.earlier.push(self.present.module);
            (self.present.module, self.guard, self.is_sharing_new) = (module, None, false);
        }
        self.start_guard(upgrade);
        (self.last_upgrade, self.has_alarm) = (Some((upgrade.clone(), is_same)), false);
        self.run(&upgrade.argument);
    }

    fn switch(&mut self, rule: InstanceRule, is_on: bool) {
        let former = self.instance_rule;
        if is_on {
            self.instance_rule = rule;
        } else if self.instance_rule == rule {
            self.instance_rule = InstanceRule::default();
        }
        if self.instance_rule != former {
            self.is_sharing_new = self.instance_rule == InstanceRule::Shared;
        }
    }

    /// A replacement changes the module and nothing else, also during a rollback.
    fn replace(&mut self, replacement: &Replacement, outcome: &Outcome) {
        let fits = replacement.replaces(self.present.module);
        assert_eq!(matches!(outcome, Outcome::Ok(_)), fits, "only the named module is replaced");
        if !fits {
            return;
        }
        self.counts.add("replacement");
        let module = replacement.module().expect("a digest");
        let is_same = module == self.present.module;
        if !is_same {
            self.present.earlier.push(self.present.module);
            self.is_sharing_new = false;
        }
        self.present.module = module;
        self.guard = None;
        self.has_alarm = false;
        // It counts as an upgrade, whose argument no later one repeats.
        self.last_upgrade = Some((Upgrade { argument: "none".into(), ..Upgrade::default() }, is_same));
    }

    fn keep_longer(&mut self, upgrade: &Upgrade) {
        let kept = self.kept.take().filter(|_| upgrade.keep_ms > 0);
        self.kept = kept.map(|(kept, until_ms)| (kept, until_ms.max(self.time_ms + upgrade.keep_ms)));
    }

    fn start_guard(&mut self, upgrade: &Upgrade) {
        if upgrade.guard_ms > 0 && !matches!(self.guard, Some((_, 0))) {
            self.guard = Some((self.time_ms + upgrade.guard_ms, upgrade.guard_crashes));
            self.crashed_users = (BTreeSet::new(), upgrade.guard_crashes == 1);
        }
    }

    fn roll_back(&mut self, rollback: &Rollback, answer: &[u8], first: &OutcomeAt) {
        assert!(self.tripwire.allows(rollback.tripwire), "a rollback is applied after an outdated check");
        self.tripwire.remove();
        if self.is_sharing_new {
            self.counts.add("rollback that ends the sharing");
            self.switch(InstanceRule::Shared, false);
        }
        let guard = self.guard.take();
        (self.last_upgrade, self.has_alarm) = (None, false);
        if rollback.with_state {
            self.counts.add("rollback with state");
            let (kept, _) = self.kept.take().expect("a state is kept");
            let lost = KeptState::decode(answer).expect("the answer of a rollback").commands;
            assert_eq!(lost, self.present.commands - kept.commands, "the lost commands are miscounted");
            (self.present, self.lost_revision) = (kept, Some(first.revision));
            return;
        }
        assert!(!rollback.by_guard || matches!(guard, Some((_, 0))), "a guard fires too early");
        self.counts.add(if rollback.by_guard { "rollback by a guard" } else { "rollback" });
        self.present.module = self.present.earlier.pop().expect("an earlier module");
    }

    /// Carries out an input of the scripted guest.
    fn run(&mut self, input: &[u8]) {
        for action in text_of(input).split("; ") {
            match action.split(' ').collect::<Vec<_>>()[..] {
                ["set" | "remember", key, value] => {
                    self.present.data.insert(key.into(), value.into());
                    self.tripwire.note_write(key, Some(value));
                }
                ["delete", key] => {
                    self.present.data.remove(key);
                    self.tripwire.note_write(key, None);
                }
                ["grant", _] => self.present.timers += 1,
                _ => {}
            }
        }
    }
}
