//! Connects this crate's traits to a component's imports and exports, which are generated from the contract.
//! Only the macros use this module.
//!
//! The worlds are generated in parts, because a crate can export an interface only once. The parts that a
//! component uses determine its world: the linker removes every import that the component's code does not
//! call.

use std::io::{self, Read, Write};
use std::marker::PhantomData;
use std::sync::Once;

use self::both::exports::statehouse::machine::behavior;
use self::both::statehouse::machine::{events, leases, log, types};
use self::outbox::statehouse::machine::messages;
use crate::host::{EventKind, Host, LeaseFailure, LogLevel, Map, Outbox};
use crate::machine::{Answer, LeaseEnd, Refusal, Resident, Stored, Upgrade};
use crate::{Change, Outcome, SendFailure, Status, Store, View};

/// The interfaces of both worlds.
#[allow(missing_docs, reason = "generated")]
pub mod both {
    wit_bindgen::generate!({
        path: "wit",
        generate_all,
        inline: "package statehouse:rust;
            world both {
                include statehouse:machine/host@0.1.0;
                export statehouse:machine/behavior@0.1.0;
            }",
        world: "statehouse:rust/both",
        pub_export_macro: true,
        export_macro_name: "export_behavior",
        default_bindings_module: "statehouse_guest::component::both",
    });
}

/// The additional import of stored components.
mod stored {
    wit_bindgen::generate!({
        path: "wit",
        generate_all,
        inline: "package statehouse:rust;
            world stored-only { import statehouse:machine/store@0.1.0; }",
        world: "statehouse:rust/stored-only",
    });
}

/// The additional interfaces of resident components.
#[allow(missing_docs, reason = "generated")]
pub mod resident {
    wit_bindgen::generate!({
        path: "wit",
        generate_all,
        inline: "package statehouse:rust;
            world resident-only {
                import statehouse:machine/snapshot-stream@0.1.0;
                export statehouse:machine/snapshot@0.1.0;
            }",
        world: "statehouse:rust/resident-only",
        pub_export_macro: true,
        export_macro_name: "export_snapshot",
        default_bindings_module: "statehouse_guest::component::resident",
    });
}

/// The import of machines that ask for the user.
mod identity {
    wit_bindgen::generate!({
        path: "wit",
        generate_all,
        inline: "package statehouse:rust;
            world identity-only { import statehouse:machine/identity@0.1.0; }",
        world: "statehouse:rust/identity-only",
    });
}

/// The import of machines that use timers, messages or webhooks.
mod outbox {
    wit_bindgen::generate!({
        path: "wit",
        generate_all,
        inline: "package statehouse:rust;
            world messages-only { import statehouse:machine/messages@0.1.0; }",
        world: "statehouse:rust/messages-only",
    });
}

/// The import of machines that draw random numbers. It lists the whole interface, because WASI's C library
/// also declares it, and the two must agree.
mod random {
    wit_bindgen::generate!({
        inline: "package statehouse:rust;
            world random-only { import wasi:random/random@0.2.0; }
            package wasi:random@0.2.0 {
                interface random {
                    get-random-bytes: func(len: u64) -> list<u8>;
                    get-random-u64: func() -> u64;
                }
            }",
        world: "statehouse:rust/random-only",
        generate_all,
    });
}

/// Returns 8 random bytes, derived from the current input.
pub fn random_u64() -> u64 {
    random::wasi::random::random::get_random_u64()
}

/// The user of the current input or query. Not a method of [`Host`]: every component would then import it,
/// and only clusters of version 5 and later have it.
pub fn user() -> Option<String> {
    #[cfg(feature = "typed")]
    crate::typed::access::need_caller();
    identity::statehouse::machine::identity::user()
}

/// Supplies bytes to the crate `getrandom`, which `uuid`, `rand` and many others use.
///
/// # Safety
/// `to` has room for `len` bytes, as `getrandom` promises.
#[cfg(feature = "random")]
#[unsafe(no_mangle)]
unsafe extern "Rust" fn __getrandom_v03_custom(to: *mut u8, len: usize) -> Result<(), getrandom::Error> {
    for at in (0..len).step_by(8) {
        let bytes = random_u64().to_le_bytes();
        // SAFETY: the copy ends within the `len` bytes.
        unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), to.add(at), bytes.len().min(len - at)) };
    }
    Ok(())
}

/// The contract's limit on a line of the log.
const LOG_LINE_BYTES_MAX: usize = 4 << 10;

/// Logs the messages of panics, because this target's standard library prints nothing.
fn log_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        std::panic::set_hook(Box::new(|panic| {
            let message = panic.to_string();
            log::write(log::Level::Error, &message[..message.floor_char_boundary(LOG_LINE_BYTES_MAX)]);
        }));
    });
}

/// The imports of both worlds.
pub(crate) struct Imports;

impl From<leases::Failure> for LeaseFailure {
    fn from(failure: leases::Failure) -> LeaseFailure {
        match failure {
            leases::Failure::UnknownLease => LeaseFailure::UnknownLease,
            leases::Failure::TooMany => LeaseFailure::TooMany,
        }
    }
}

impl Host for Imports {
    fn emit(&self, kind: EventKind, key: &[u8], value: &[u8]) {
        let kind = match kind {
            EventKind::Put => events::Kind::Put,
            EventKind::Delete => events::Kind::Delete,
        };
        events::emit(kind, key, value);
    }

    fn grant(&self, ttl_ms: u64) -> Result<u64, LeaseFailure> {
        Ok(leases::grant(ttl_ms)?)
    }

    fn revoke(&self, lease: u64) -> Result<(), LeaseFailure> {
        Ok(leases::revoke(lease)?)
    }

    fn attach(&self, lease: u64, key: &[u8]) -> Result<(), LeaseFailure> {
        Ok(leases::attach(lease, key)?)
    }

    fn detach(&self, key: &[u8]) {
        leases::detach(key);
    }

    fn remaining(&self, lease: u64) -> Result<u64, LeaseFailure> {
        Ok(leases::remaining(lease)?)
    }

    fn log(&self, level: LogLevel, message: &str) {
        let level = match level {
            LogLevel::Debug => log::Level::Debug,
            LogLevel::Info => log::Level::Info,
            LogLevel::Warn => log::Level::Warn,
            LogLevel::Error => log::Level::Error,
        };
        log::write(level, message);
    }
}

/// The import that only stored components have.
pub(crate) struct StoreImport;

impl Map for StoreImport {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        stored::statehouse::machine::store::get(key)
    }

    fn get_many(&self, keys: &[Vec<u8>]) -> Vec<Option<Vec<u8>>> {
        stored::statehouse::machine::store::get_many(keys)
    }

    fn set(&self, key: &[u8], value: &[u8]) {
        stored::statehouse::machine::store::set(key, value);
    }

    fn delete(&self, key: &[u8]) {
        stored::statehouse::machine::store::delete(key);
    }

    fn delete_span(&self, start: &[u8], end: Option<&[u8]>) {
        stored::statehouse::machine::store::delete_span(start, end);
    }

    fn scan(&self, start: &[u8], end: Option<&[u8]>, limit: u32, backward: bool) -> Vec<(Vec<u8>, Vec<u8>)> {
        let pairs = stored::statehouse::machine::store::scan(start, end, limit, backward);
        pairs.into_iter().map(|pair| (pair.key, pair.value)).collect()
    }
}

/// The import that only clusters of version 8 and later have.
pub(crate) struct MessagesImport;

impl From<messages::Failure> for SendFailure {
    fn from(failure: messages::Failure) -> SendFailure {
        match failure {
            messages::Failure::OutboxFull => SendFailure::OutboxFull,
            messages::Failure::TooLarge => SendFailure::TooLarge,
            messages::Failure::TooFar => SendFailure::TooFar,
            messages::Failure::BadName => SendFailure::BadName,
        }
    }
}

impl Outbox for MessagesImport {
    fn schedule(&self, command: &[u8], at_ms: u64, interval_ms: u64) -> Result<u64, SendFailure> {
        Ok(messages::schedule(command, at_ms, interval_ms)?)
    }

    fn cancel(&self, timer: u64) -> bool {
        messages::cancel(timer)
    }

    fn send(&self, machine: &str, command: &[u8], reply: Option<&[u8]>) -> Result<u64, SendFailure> {
        Ok(messages::send(machine, command, reply)?)
    }

    fn post(&self, destination: &str, body: &[u8], reply: Option<&[u8]>) -> Result<u64, SendFailure> {
        Ok(messages::post(destination, body, reply)?)
    }

    fn current_timer(&self) -> Option<u64> {
        messages::current_timer()
    }

    fn current_sender(&self) -> Option<String> {
        messages::current_sender()
    }

    fn current_outcome(&self) -> Option<Outcome> {
        let messages::Outcome { id, status, code, body } = messages::current_outcome()?;
        let status = match status {
            messages::Status::Answered => Status::Answered,
            messages::Status::Refused => Status::Refused,
            messages::Status::Failed => Status::Failed,
            messages::Status::UnknownReceiver => Status::UnknownReceiver,
            messages::Status::Denied => Status::Denied,
            messages::Status::Unknown => Status::Unknown,
        };
        Some(Outcome { id, status, code, body })
    }
}

fn change(context: &types::Context) -> Change<'static> {
    Change {
        host: &Imports,
        index: context.index,
        offset: context.offset,
        time_ms: context.time,
        revision: context.revision,
    }
}

fn view(view: &types::View) -> View<'static> {
    View { host: &Imports, index: view.index, time_ms: view.time, revision: view.revision }
}

fn told(answer: Answer) -> Result<Vec<u8>, types::Refusal> {
    answer.map_err(|Refusal { code, message }| types::Refusal { code, message })
}

fn lease_end(end: types::LeaseEnd) -> LeaseEnd {
    LeaseEnd { lease: end.lease, keys: end.keys }
}

fn upgrade(upgrade: types::Upgrade) -> Upgrade {
    Upgrade { previous: upgrade.previous, argument: upgrade.argument }
}

/// The exports of a stored machine.
pub struct StoredComponent<M>(PhantomData<M>);

impl<M: Stored> behavior::Guest for StoredComponent<M> {
    fn apply(context: types::Context, input: types::Input) -> Result<Vec<u8>, types::Refusal> {
        log_panics();
        let (change, store) = (&change(&context), &mut Store { map: &StoreImport });
        told(match input {
            types::Input::Created(configuration) => M::created(change, store, &configuration),
            types::Input::Command(command) => M::command(change, store, &command),
            types::Input::LeaseEnded(end) => M::lease_ended(change, store, &lease_end(end)),
            types::Input::Upgraded(to) => M::upgraded(change, store, &upgrade(to)),
        })
    }

    fn query(at: types::View, request: Vec<u8>) -> Result<Vec<u8>, types::Refusal> {
        log_panics();
        told(M::query(&view(&at), &Store { map: &StoreImport }, &request))
    }
}

/// Holds a resident machine's state. The macro implements it, because a static cannot be generic.
pub trait ResidentSlot {
    /// The machine.
    type Machine: Resident;
    /// Gives access to the state, which is `None` before its first use.
    fn with<T>(use_it: impl FnOnce(&mut Option<Self::Machine>) -> T) -> T;
}

/// The exports of a resident machine.
pub struct ResidentComponent<S>(PhantomData<S>);

impl<S: ResidentSlot> behavior::Guest for ResidentComponent<S> {
    fn apply(context: types::Context, input: types::Input) -> Result<Vec<u8>, types::Refusal> {
        log_panics();
        let change = &change(&context);
        S::with(|slot| {
            let state = slot.get_or_insert_default();
            told(match input {
                types::Input::Created(configuration) => state.created(change, &configuration),
                types::Input::Command(command) => state.command(change, &command),
                types::Input::LeaseEnded(end) => state.lease_ended(change, &lease_end(end)),
                types::Input::Upgraded(to) => state.upgraded(change, &upgrade(to)),
            })
        })
    }

    fn query(at: types::View, request: Vec<u8>) -> Result<Vec<u8>, types::Refusal> {
        log_panics();
        S::with(|slot| told(slot.get_or_insert_default().query(&view(&at), &request)))
    }
}

impl<S: ResidentSlot> resident::exports::statehouse::machine::snapshot::Guest for ResidentComponent<S> {
    fn save() -> Result<(), String> {
        log_panics();
        let mut stream = io::BufWriter::with_capacity(CHUNK_BYTES, SnapshotStream);
        S::with(|slot| slot.get_or_insert_default().save(&mut stream))?;
        stream.flush().map_err(|error| error.to_string())
    }

    fn restore() -> Result<(), String> {
        log_panics();
        let mut stream = io::BufReader::with_capacity(CHUNK_BYTES, SnapshotStream);
        let state = S::Machine::restore(&mut stream)?;
        S::with(|slot| *slot = Some(state));
        Ok(())
    }
}

/// Size of the chunks in which a snapshot is written and read.
const CHUNK_BYTES: usize = 256 << 10;

/// The import that only resident components have.
struct SnapshotStream;

impl Write for SnapshotStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        if !chunk.is_empty() {
            resident::statehouse::machine::snapshot_stream::write(chunk);
        }
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for SnapshotStream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if into.is_empty() {
            return Ok(0);
        }
        // At most a chunk, so it fits.
        let limit = into.len().min(CHUNK_BYTES) as u32;
        let chunk = resident::statehouse::machine::snapshot_stream::read(limit);
        into[..chunk.len()].copy_from_slice(&chunk);
        Ok(chunk.len())
    }
}

/// Supplies bytes to version 0.2 of `getrandom`, which `rand` 0.8 uses.
#[cfg(all(feature = "random", target_os = "unknown"))]
mod getrandom_before_03 {
    #[allow(clippy::unnecessary_wraps, reason = "the signature that `getrandom` requires")]
    fn fill(bytes: &mut [u8]) -> Result<(), getrandom_02::Error> {
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&super::random_u64().to_le_bytes()[..chunk.len()]);
        }
        Ok(())
    }

    getrandom_02::register_custom_getrandom!(fill);
}
