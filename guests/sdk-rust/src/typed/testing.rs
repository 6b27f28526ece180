//! The functions behind the `TestHost` that `#[machine]` generates.

use statehouse_codec::{Mode, Object, Shape, Type, decode, encode_call, encode_object};

use super::View;
use super::runtime::{Interface, TYPED_ERROR};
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
    // Panics if types have the same name, which would otherwise show only in `module build`.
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
