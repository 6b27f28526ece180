//! The functions behind the `TestHost` that `#[machine]` generates.

use std::collections::BTreeSet;
use std::io::Write;
use std::panic::Location;
use std::sync::Mutex;

use statehouse_codec::{Mode, Object, Shape, Type, decode, encode_call, encode_object};

use super::migration::{self, MIGRATIONS};
use super::runtime::{ACCESS_DENIED, Interface, TYPED_ERROR, check_refusal};
use super::versions::write_row;
use super::writes::count_key;
use super::{AccessDenied, AsKey, FailedRow, Key, Migration, Table, View, indexing};
use crate::{Answer, Event, Refusal, Status, Stored, TestHost};

impl TestHost {
    /// Ends a message as if the receiver's function had returned `result`, and applies its reply. An `Err`
    /// arrives as a typed error.
    ///
    /// # Panics
    /// If no message with this id is waiting.
    pub fn answer(&mut self, id: u64, result: &impl Type) {
        match result.to_outcome() {
            Ok(json) => self.settle(id, Status::Answered, 0, json),
            Err(json) => self.settle(id, Status::Refused, TYPED_ERROR, json),
        }
    }

    /// Stores a row as a former version of the machine would have. The next upgrade converts the table, and
    /// builds its indexes and count.
    pub fn set_former_row<K: Key, V: Type>(
        &mut self,
        table: &Table<K, V>,
        version: u32,
        key: impl AsKey<K>,
        value: &impl Type,
    ) {
        let key = test_view(self, |view| table.with_key(view, key, |key| key.clone()));
        let mut row = Vec::new();
        write_row(version, value, &mut row);
        self.edit(|store| {
            store.set(&key, &row);
            migration::forget(store, table.layout.stored_name);
            table.layout.indexes.iter().for_each(|index| store.delete(&index.mark()));
            store.delete(&count_key(table.layout.stored_name));
        });
    }

    /// The progress of each table whose version is above 1.
    ///
    /// # Panics
    /// If the machine has no such table.
    pub fn migrations(&self) -> Vec<Migration> {
        let answer = self.query(MIGRATIONS);
        read(&answer.unwrap_or_else(|_| panic!("the machine has no table with `#[table(version = ..)]`")))
    }

    /// Advances the clock until the conversion that an upgrade has started is over, and returns its result.
    /// Each step takes a millisecond.
    ///
    /// # Panics
    /// If a step crashes, or if the machine has no table whose version is above 1.
    pub fn finish_migrations(&mut self) -> Vec<Migration> {
        self.finish_steps(migration::STEP, "the conversion of rows");
        self.migrations()
    }

    /// Advances the clock until the indexes and counts that an upgrade has started are built. Returns the
    /// first unreadable and duplicate rows of each table, with the table's first name.
    ///
    /// # Panics
    /// If a step crashes.
    pub fn finish_indexes(&mut self) -> Vec<(String, FailedRow)> {
        self.finish_steps(indexing::STEP, "the building of indexes");
        self.inspect(|_, store| indexing::failures(store.map))
    }

    fn finish_steps(&mut self, command: &[u8], work: &str) {
        while let Some(step) = self.outbox().into_iter().find(|entry| entry.payload == command) {
            assert!(step.reason.is_empty(), "{work} has stopped: {}", step.reason);
            self.advance(step.due_ms.saturating_sub(self.time_ms()));
        }
    }
}

pub fn test_events<E: Type>(host: &TestHost) -> Vec<(String, E)> {
    let typed = |event: Event| (String::from_utf8_lossy(&event.key).into(), read(&event.value));
    host.events().into_iter().map(typed).collect()
}

pub fn test_view<T>(host: &TestHost, read: impl FnOnce(&View) -> T) -> T {
    host.inspect(|view, store| {
        let view = View::new(view, store);
        let value = read(&view);
        check_refusal(&view).unwrap_or_else(|refusal| panic!("the read was {refusal}"));
        value
    })
}

pub fn test_new<M: Stored + 'static>(interface: &Interface, arguments: impl FnOnce(&mut Object)) -> TestHost {
    let created = TestHost::stored::<M>(&encode_object(arguments));
    checked(interface, created.unwrap_or_else(|refusal| panic!("the machine was not created: {refusal}")))
}

pub fn test_create<M: Stored + 'static, F: Type>(
    interface: &Interface,
    user: Option<&str>,
    arguments: impl FnOnce(&mut Object),
) -> Result<TestHost, F> {
    let created = TestHost::stored_as::<M>(user, &encode_object(arguments));
    created.map(|host| checked(interface, host)).map_err(|refusal| read(error_json(refusal).as_bytes()))
}

pub fn test_upgrade<M: Stored + 'static, F: Type>(
    interface: &Interface,
    previous: &TestHost,
    arguments: impl FnOnce(&mut Object),
) -> Result<TestHost, F> {
    let mut host = previous.copy_stored::<M>();
    let answer = host.upgrade_stored::<M>(&encode_object(arguments));
    answer.map(|_| checked(interface, host)).map_err(|refusal| read(error_json(refusal).as_bytes()))
}

pub fn test_command<R: Type>(
    interface: &Interface,
    host: &mut TestHost,
    name: &str,
    arguments: impl FnOnce(&mut Object),
) -> R {
    let known = host.used_tables().len();
    let answer = host.apply(&encode_call(name, arguments));
    if host.used_tables().len() > known {
        warn_of_undescribed_tables(interface, host);
    }
    result(answer)
}

/// Reports the tables that `#[machine]` could not find in the source, once in a process.
fn warn_of_undescribed_tables(interface: &Interface, host: &TestHost) {
    static REPORTED: Mutex<BTreeSet<&Location>> = Mutex::new(BTreeSet::new());
    let described = interface.described();
    for (prefix, place) in host.used_tables() {
        if let Some(name) = prefix.strip_suffix(&[0])
            && described.iter().all(|known| known.table.layout().stored_name.as_bytes() != name)
            && REPORTED.lock().is_ok_and(|mut reported| reported.insert(place))
        {
            // `eprintln!` would be hidden when the test passes.
            _ = writeln!(
                std::io::stderr(),
                "warning: the table at {place} is missing from the machine's description, so upgrades cannot \
                 check it: name its constant in `#[machine(tables(..))]`"
            );
        }
    }
}

pub fn test_query<R: Type>(host: &TestHost, name: &str, arguments: impl FnOnce(&mut Object)) -> R {
    result(host.query(&encode_call(name, arguments)))
}

pub fn test_guarded_query<R: Type>(
    host: &TestHost,
    name: &str,
    arguments: impl FnOnce(&mut Object),
) -> Result<R, AccessDenied> {
    match host.query(&encode_call(name, arguments)) {
        Err(Refusal { code: ACCESS_DENIED, .. }) => Err(AccessDenied),
        answer => Ok(result(answer)),
    }
}

fn checked(interface: &Interface, host: TestHost) -> TestHost {
    // Panics if types or tables have the same name, which would otherwise show only in `module build`.
    interface.to_wit();
    warn_of_undescribed_tables(interface, &host);
    host
}

/// Turns an answer back into the value that the function returned.
fn result<R: Type>(answer: Answer) -> R {
    match answer {
        Ok(json) if matches!(R::SHAPE, Shape::Result(..)) => read(&[b"{\"ok\":", &json[..], b"}"].concat()),
        Ok(json) => read(&json),
        Err(refusal) => read(format!("{{\"err\":{}}}", error_json(refusal)).as_bytes()),
    }
}

fn error_json(refusal: Refusal) -> String {
    assert!(refusal.code == TYPED_ERROR, "the call was {refusal}");
    refusal.message
}

fn read<T: Type>(json: &[u8]) -> T {
    decode(json, Mode::Lenient).unwrap_or_else(|error| panic!("cannot read the machine's output: {error}"))
}
