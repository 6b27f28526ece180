//! A host for tests: one machine in this process, with no cluster and no WebAssembly.
//!
//! Time stands still until [`TestHost::advance`] moves it. Leases then end as in a cluster: by deadline, then
//! by id, each as a separate input. Timers fire in the same order. Messages and webhooks wait until
//! [`TestHost::settle`] ends them. Exceeding a limit of the contract panics, where a node would trap. The
//! host also panics if a resident machine changes its memory and then refuses the input.

mod access;
mod caller;
mod coverage;
#[cfg(feature = "typed")]
mod cursors;
mod delivery;
mod globals;
mod guest;
mod json;
mod outbox;
mod replay;
mod script;
mod simulated;
mod syntax;

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

#[cfg(feature = "typed")]
pub(crate) use self::access::{current_verdict, grant_access};
use self::caller::{CALLER, Caller};
pub(crate) use self::caller::{claims, roles, user};
#[cfg(feature = "typed")]
pub(crate) use self::cursors::{open_cursor, seal_cursor};
use self::guest::{Guest, Input, ResidentGuest, StoredGuest};
pub use self::outbox::{Entry, EntryKind};
pub use self::replay::Replay;
pub use self::simulated::Event;
use self::simulated::{Checkpoint, Origin, Simulated, State, check};
use crate::host::EventKind;
use crate::machine::{Answer, LeaseEnd, Refusal, Resident, Stored, Upgrade};
use crate::{Change, View};

/// The time at which a test begins: 14 November 2023.
const START_MS: u64 = 1_700_000_000_000;
const ANSWER_BYTES_MAX: usize = 4 << 20;
const REFUSAL_BYTES_MAX: usize = 4 << 10;

thread_local!(static DRAWN: Cell<u64> = const { Cell::new(0) });

/// The next number of a sequence that is the same in each thread (SplitMix64).
pub(crate) fn random_u64() -> u64 {
    let drawn = DRAWN.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
    DRAWN.set(drawn);
    let mixed = (drawn ^ (drawn >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Runs one machine in a test.
pub struct TestHost {
    guest: Box<dyn Guest>,
    host: Simulated,
    /// The caller of the next commands and queries.
    caller: Caller,
    /// The machine that sends the next commands.
    sender: Option<String>,
    checks_globals: bool,
}

/// A lease that ended, with the machine's answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    /// The lease, with the keys that were attached.
    pub end: LeaseEnd,
    /// The result of the machine's `lease_ended`.
    pub answer: Answer,
}

/// A copy of a machine's state, with its events, leases, outbox and clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    state: State,
    memory: Vec<u8>,
}

impl TestHost {
    /// Creates a stored machine.
    ///
    /// # Errors
    /// The machine's refusal of the configuration.
    pub fn stored<M: Stored + 'static>(configuration: &[u8]) -> Result<TestHost, Refusal> {
        TestHost::stored_as::<M>(None, configuration)
    }

    pub(crate) fn stored_as<M: Stored + 'static>(
        user: Option<&str>,
        configuration: &[u8],
    ) -> Result<TestHost, Refusal> {
        TestHost::create(Box::new(StoredGuest::<M>::new()), user, configuration)
    }

    /// Creates a resident machine.
    ///
    /// # Errors
    /// The machine's refusal of the configuration.
    pub fn resident<M: Resident + 'static>(configuration: &[u8]) -> Result<TestHost, Refusal> {
        TestHost::create(Box::new(ResidentGuest::<M>::new()), None, configuration)
    }

    fn with(guest: Box<dyn Guest>, host: Simulated, caller: Caller) -> TestHost {
        TestHost { guest, host, caller, sender: None, checks_globals: globals::IS_CHECKED_BY_DEFAULT }
    }

    fn create(guest: Box<dyn Guest>, user: Option<&str>, configuration: &[u8]) -> Result<TestHost, Refusal> {
        let caller = Caller::named(user.map(str::to_owned));
        let mut host = TestHost::with(guest, Simulated::new(START_MS), caller);
        host.input(&Input::Created(configuration))?;
        Ok(host)
    }

    /// Applies a command.
    ///
    /// # Errors
    /// The machine's refusal.
    pub fn apply(&mut self, command: &[u8]) -> Answer {
        self.input(&Input::Command(command))
    }

    /// Sends a query.
    ///
    /// # Errors
    /// The machine's refusal.
    ///
    /// # Panics
    /// If a resident machine changes its state during the query, for example through a `Cell`.
    pub fn query(&self, request: &[u8]) -> Answer {
        CALLER.set(self.caller.clone());
        let before = self.guest.save();
        let (index, time_ms, revision) = self.host.place();
        let view = View { host: &self.host, index, time_ms, revision };
        let query = || self.host.reading(|| self.guest.query(&view, &self.host, request));
        let answer = access::run_parts(|| {
            if self.checks_globals && self.guest.is_stored() {
                let name = format!("the query {}", shown(request));
                globals::run_twice(&name, query, || self.host.drop_log_lines())
            } else {
                query()
            }
        });
        assert!(self.guest.save() == before, "the query changed the machine: {}", shown(request));
        check_answer(&answer);
        answer
    }

    /// Grants a lease as a client would. The machine may attach keys to it.
    pub fn grant(&mut self, ttl_ms: u64) -> u64 {
        self.host.grant_lease(ttl_ms, false)
    }

    /// Renews a lease for its full time, as a client would. Returns whether a client has this lease.
    pub fn renew(&mut self, lease: u64) -> bool {
        self.host.is_client_lease(lease) && self.host.renew(lease)
    }

    /// Revokes a lease as a client would, which calls `lease_ended`. `None` if no client has this lease.
    pub fn revoke(&mut self, lease: u64) -> Option<Ended> {
        self.host.is_client_lease(lease).then(|| self.end_lease(lease))?
    }

    fn end_lease(&mut self, id: u64) -> Option<Ended> {
        let (lease, keys) = self.host.end(id)?;
        let end = LeaseEnd { lease: id, keys };
        let answer = self.input(&Input::LeaseEnded(&end));
        if self.host.awaits_index(&answer) {
            self.host.end_later(lease, &end);
        }
        Some(Ended { end, answer })
    }

    /// Upgrades the machine to another stored component.
    ///
    /// # Errors
    /// The new component's refusal. The machine then keeps the previous component.
    pub fn upgrade_stored<M: Stored + 'static>(&mut self, argument: &[u8]) -> Answer {
        self.upgrade(Box::new(StoredGuest::<M>::new()), argument)
    }

    /// Upgrades the machine to another resident component, which restores the previous one's snapshot.
    ///
    /// # Errors
    /// The new component's refusal. The machine then keeps the previous component.
    ///
    /// # Panics
    /// If the new component cannot read the snapshot.
    pub fn upgrade_resident<M: Resident + 'static>(&mut self, argument: &[u8]) -> Answer {
        let mut next = ResidentGuest::<M>::new();
        next.restore(&self.guest.save());
        self.upgrade(Box::new(next), argument)
    }

    fn upgrade(&mut self, next: Box<dyn Guest>, argument: &[u8]) -> Answer {
        let former = std::mem::replace(&mut self.guest, next);
        let upgrade = Upgrade { previous: "0".repeat(64), argument: argument.to_vec() };
        let tables = self.host.tables.take();
        let answer = catch_unwind(AssertUnwindSafe(|| self.input(&Input::Upgraded(&upgrade))));
        if !matches!(answer, Ok(Ok(_))) {
            self.guest = former;
            self.host.tables.replace(tables);
        }
        answer.unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Takes a snapshot, and checks that the machine can restore it.
    ///
    /// # Panics
    /// If a resident machine restores another state than it saved.
    pub fn snapshot(&mut self) -> Snapshot {
        let snapshot = Snapshot { state: self.host.state(), memory: self.guest.save() };
        self.guest.restore(&snapshot.memory);
        assert!(self.guest.save() == snapshot.memory, "the machine does not restore what it saved");
        snapshot
    }

    /// Returns to a snapshot.
    pub fn restore(&mut self, snapshot: &Snapshot) {
        self.guest.restore(&snapshot.memory);
        self.host.set_state(snapshot.state.clone());
    }

    /// The log's clock.
    pub fn time_ms(&self) -> u64 {
        self.host.place().1
    }

    /// The revision of the last events; 1 before the first.
    pub fn revision(&self) -> u64 {
        self.host.place().2
    }

    /// All events so far.
    pub fn events(&self) -> Vec<Event> {
        self.host.state().events
    }

    /// The current leases, and the keys attached to each.
    pub fn leases(&self) -> Vec<LeaseEnd> {
        self.host.leases()
    }

    /// All pairs of a stored machine's map.
    pub fn pairs(&self) -> Vec<crate::Pair> {
        self.host.state().map.into_iter().collect()
    }

    /// The lines that the machine has logged.
    pub fn log(&self) -> Vec<(crate::LogLevel, String)> {
        self.host.log()
    }

    fn input(&mut self, input: &Input) -> Answer {
        let sender = self.sender.clone().filter(|_| matches!(input, Input::Command(_)));
        let origin = sender.map_or(Origin::Other, Origin::Machine);
        self.try_input(input, origin).unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Applies an input. If the machine panics, the input is undone, as on a node.
    fn try_input(&mut self, input: &Input, origin: Origin) -> std::thread::Result<Answer> {
        let (before, memory) = (self.host.checkpoint(), self.guest.save());
        let answer = catch_unwind(AssertUnwindSafe(|| self.call_guest(input, origin)));
        if let Ok(answer) = &answer {
            self.conclude(input, answer, before, &memory);
        } else {
            self.host.undo(before);
            self.guest.restore(&memory);
        }
        answer
    }

    /// Begins an input, and passes it to the machine. It panics where a node would trap.
    fn call_guest(&mut self, input: &Input, origin: Origin) -> Answer {
        CALLER.set(match (&origin, input) {
            (Origin::Timer(_) | Origin::Reply(..), _) | (_, Input::LeaseEnded(_)) => Caller::default(),
            (Origin::Machine(name), _) => {
                Caller::named(self.caller.user.as_ref().map(|_| format!("machine:{name}")))
            }
            (Origin::Other, _) => self.caller.clone(),
        });
        self.call_guest_at(input, origin, 0)
    }

    /// The same for an input at this offset of its batch, whose user has been set.
    fn call_guest_at(&mut self, input: &Input, origin: Origin, offset: u32) -> Answer {
        let (index, time_ms, revision) = self.host.begin(origin);
        let change = Change { host: &self.host, index, offset, time_ms, revision: revision + 1 };
        // A test can turn the check off only after the creation.
        let runs_twice = self.checks_globals && self.guest.is_stored() && !matches!(input, Input::Created(_));
        let mut apply = || self.guest.apply(&change, &self.host, input);
        let answer = if runs_twice {
            let before = self.host.checkpoint();
            globals::run_twice(input, apply, || {
                self.host.drop_log_lines();
                self.host.undo(before);
            })
        } else {
            apply()
        };
        check_answer(&answer);
        answer
    }

    /// Ends an input. If it was refused, the machine returns to the state `before` it.
    fn conclude(&self, input: &Input, answer: &Answer, before: Checkpoint, memory: &[u8]) {
        if answer.is_err() {
            self.host.undo(before);
            assert!(self.guest.save() == memory, "the machine refused, but changed: {input}");
        } else {
            self.host.finish();
        }
    }
}

#[cfg(feature = "typed")]
impl TestHost {
    /// Copies the state and the user to a host of the stored machine `M`.
    pub(crate) fn copy_stored<M: Stored + 'static>(&self) -> TestHost {
        let (guest, host) = (Box::new(StoredGuest::<M>::new()), Simulated::new(START_MS));
        let mut copy = TestHost::with(guest, host, self.caller.clone());
        copy.checks_globals = self.checks_globals;
        copy.restore(&Snapshot { state: self.host.state(), memory: self.guest.save() });
        copy
    }

    /// With the feature `strict`, the prefix and the declaration of each table that the module has used.
    pub(crate) fn used_tables(&self) -> Vec<(Vec<u8>, &'static std::panic::Location<'static>)> {
        self.host.tables.borrow().clone().into_iter().collect()
    }

    /// Changes the store between inputs.
    pub(crate) fn edit(&mut self, change: impl FnOnce(&mut crate::Store)) {
        self.host.reset_usage();
        change(&mut crate::Store { map: &self.host });
    }

    /// Runs `read` in place of a query.
    pub(crate) fn inspect<T>(&self, read: impl FnOnce(&View, &crate::Store) -> T) -> T {
        CALLER.set(self.caller.clone());
        let (index, time_ms, revision) = self.host.place();
        let view = View { host: &self.host, index, time_ms, revision };
        // A test may read with tables of its own, or of another version.
        let tables = self.host.tables.take();
        let value = self.host.reading(|| read(&view, &crate::Store { map: &self.host }));
        self.host.tables.replace(tables);
        value
    }
}

fn check_answer(answer: &Answer) {
    match answer {
        Ok(bytes) => check("bytes of an answer", bytes.len(), ANSWER_BYTES_MAX),
        Err(refusal) => {
            assert!(refusal.code != 0, "a refusal's code is never 0: the host would take it for a trap");
            check("bytes of a refusal", refusal.message.len(), REFUSAL_BYTES_MAX);
        }
    }
}

fn shown(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
