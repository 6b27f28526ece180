//! The functions behind the `TestHost` that `#[machine]` generates.

use statehouse_codec::{Mode, Object, Shape, Type, decode, encode_call, encode_object};

use super::migration::{self, MIGRATE, MIGRATIONS};
use super::runtime::{Interface, TYPED_ERROR};
use super::versions::{Versioned, write_row};
use super::{AsKey, Key, Migration, Table, View};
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

    /// Stores a row as a former version of the machine would have. The next upgrade converts the table.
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
            migration::forget(store, table.name());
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
        while let Some(step) = self.outbox().into_iter().find(|entry| entry.payload == MIGRATE) {
            assert!(step.reason.is_empty(), "the conversion of rows has stopped: {}", step.reason);
            self.advance(step.due_ms.saturating_sub(self.time_ms()));
        }
        self.migrations()
    }
}

pub fn test_events<E: Type>(host: &TestHost) -> Vec<(String, E)> {
    let typed = |event: Event| (String::from_utf8_lossy(&event.key).into(), read(&event.value));
    host.events().into_iter().map(typed).collect()
}

pub fn test_view<T>(host: &TestHost, read: impl FnOnce(&View) -> T) -> T {
    host.inspect(|view, store| read(&View::new(view, store)))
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

pub fn test_command<R: Type>(host: &mut TestHost, name: &str, arguments: impl FnOnce(&mut Object)) -> R {
    result(host.apply(&encode_call(name, arguments)))
}

pub fn test_query<R: Type>(host: &TestHost, name: &str, arguments: impl FnOnce(&mut Object)) -> R {
    result(host.query(&encode_call(name, arguments)))
}

fn checked(interface: &Interface, host: TestHost) -> TestHost {
    // Panics if types or tables have the same name, which would otherwise show only in `module build`.
    interface.to_wit();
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
