//! Timers, messages and webhooks with typed calls and outcomes.

use std::time::Duration;

use statehouse_codec::{Error, Mode, Shape, Type, decode, encode};

use super::Context;
use super::context::milliseconds;
use super::journal::Effect;
use super::runtime::TYPED_ERROR;
use crate::{Outcome, Request, Response, SendFailure, Status};

/// A task or command of this machine with its arguments, for a timer or a reply. For each such function,
/// `#[machine]` adds a function to `Machine` that returns one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a call does nothing until it is given to a timer, or as a reply"]
pub struct Call(pub(super) Vec<u8>);

impl Call {
    /// The command, as JSON.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// A command of another machine with its arguments. The functions that `#[remote]` declares return one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a call does nothing until it is given to `send`"]
pub struct RemoteCall(pub(super) Vec<u8>);

impl RemoteCall {
    /// The command, as JSON.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// A machine that has a task or calls one of these methods imports `messages`.
impl<E> Context<'_, E> {
    /// Sets a timer that makes `call` after a delay, and returns its id.
    ///
    /// # Errors
    /// `OutboxFull`, `TooLarge` or `TooFar`.
    pub fn after(&self, delay: Duration, call: Call) -> Result<u64, SendFailure> {
        self.at(self.time_ms().saturating_add(milliseconds(delay)), call)
    }

    /// Sets a timer that makes `call` when the log's clock has reached `time_ms`, and returns its id.
    ///
    /// # Errors
    /// `OutboxFull`, `TooLarge` or `TooFar`.
    pub fn at(&self, time_ms: u64, call: Call) -> Result<u64, SendFailure> {
        self.schedule(&call, time_ms, 0)
    }

    /// Sets a timer that makes `call` after each interval, without drift, and returns its id. Ticks that were
    /// missed are left out.
    ///
    /// # Errors
    /// `OutboxFull`, `TooLarge` or `TooFar`.
    ///
    /// # Panics
    /// If the interval is zero.
    pub fn every(&self, interval: Duration, call: Call) -> Result<u64, SendFailure> {
        assert!(!interval.is_zero(), "a timer's interval is zero: give 1 ms or more, or use `after`");
        let interval_ms = milliseconds(interval);
        self.schedule(&call, self.time_ms().saturating_add(interval_ms), interval_ms)
    }

    fn schedule(&self, call: &Call, time_ms: u64, interval_ms: u64) -> Result<u64, SendFailure> {
        let timer = self.change.schedule(&call.0, time_ms, interval_ms)?;
        self.journal.record(Effect::Started(timer, |change, timer| _ = change.cancel(timer)));
        Ok(timer)
    }

    /// Deletes a timer. Returns false if there is none with this id, for example because it has fired.
    /// With the id of a request, it ends the attempts; the reply still runs.
    pub fn cancel(&self, timer: u64) -> bool {
        let existed = self.change.cancel(timer);
        if existed {
            self.journal.record(Effect::Final("cancelled a timer"));
        }
        existed
    }

    /// Sends a command to a machine, exactly once and in the order of sending, and returns the message's id.
    /// When the message has ended, `reply` is called with its [`outcome`](Context::outcome). Without `reply`,
    /// a message that is not answered is kept as failed.
    ///
    /// # Errors
    /// `OutboxFull`, `TooLarge` or `BadName`.
    pub fn send(&self, machine: &str, call: RemoteCall, reply: Option<Call>) -> Result<u64, SendFailure> {
        let sent = self.change.send(machine, &call.0, reply.as_ref().map(Call::as_bytes));
        sent.inspect(|_| self.journal.record(Effect::Final("sent a message")))
    }

    /// Posts a value as JSON to a destination that an operator has named, in any order, and
    /// returns the webhook's id. `reply` is as for [`send`](Context::send).
    ///
    /// # Errors
    /// `OutboxFull`, `TooLarge` or `BadName`.
    pub fn post(
        &self,
        destination: &str,
        value: &impl Type,
        reply: Option<Call>,
    ) -> Result<u64, SendFailure> {
        self.post_bytes(destination, encode(value), reply)
    }

    /// Like [`post`](Context::post), for text or bytes in the destination's own format.
    ///
    /// # Errors
    /// `OutboxFull`, `TooLarge` or `BadName`.
    pub fn post_bytes(
        &self,
        destination: &str,
        body: impl AsRef<[u8]>,
        reply: Option<Call>,
    ) -> Result<u64, SendFailure> {
        let posted = self.change.post(destination, body.as_ref(), reply.as_ref().map(Call::as_bytes));
        posted.inspect(|_| self.journal.record(Effect::Final("posted a webhook")))
    }

    /// Sends an HTTP request below a destination, and returns its id. It is repeated until it gets a final
    /// response, is cancelled, or reaches its deadline. Then `reply` is called.
    ///
    /// # Errors
    /// Any [`SendFailure`]. A request that its destination does not allow ends as `Denied` instead.
    pub fn request(&self, destination: &str, request: &Request, reply: Call) -> Result<u64, SendFailure> {
        let sent = self.change.request(destination, request, &reply.0);
        sent.inspect(|_| self.journal.record(Effect::Final("sent a request")))
    }

    /// The rest of the [`outcome`](Context::outcome), if this call is the reply of a request.
    pub fn response(&self) -> Option<Response> {
        self.change.response()
    }

    /// The timer's id, if a timer made this call.
    pub fn timer(&self) -> Option<u64> {
        self.change.timer()
    }

    /// The sending machine's name, if this call is a message.
    pub fn sender(&self) -> Option<String> {
        self.change.sender()
    }

    /// The outcome, if this call is the reply of a message or webhook.
    pub fn outcome(&self) -> Option<Outcome> {
        self.change.outcome()
    }
}

impl Outcome {
    /// Reads the value that the receiver's function returned, or the JSON of a destination's response. If `R`
    /// is a `Result`, a typed error of the receiver becomes its `Err`.
    ///
    /// # Errors
    /// If the body is not an `R`, or if the outcome is neither an answer nor a typed error.
    pub fn decode<R: Type>(&self) -> Result<R, Error> {
        let case: &[u8] = match (self.status, R::SHAPE) {
            (Status::Answered, Shape::Result(..)) => b"{\"ok\":",
            (Status::Answered, _) => return decode(&self.body, Mode::Lenient),
            (Status::Refused, Shape::Result(..)) if self.code == TYPED_ERROR => b"{\"err\":",
            (status, _) => {
                let (status, code, text) = (status.name(), self.code, self.text());
                return Err(Error::new(format!("the outcome is `{status}` with code {code}: {text}")));
            }
        };
        decode(&[case, &self.body, b"}"].concat(), Mode::Lenient)
    }
}
