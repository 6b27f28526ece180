//! Timers, messages to other machines and webhooks, in bytes. They are entries of the machine's outbox, and
//! are undone with the input that made them.

use std::borrow::Cow;
use std::fmt;

use crate::Change;
use crate::host::Outbox;

/// The reason why a timer, a message or a webhook was not added to the outbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "typed", derive(statehouse_codec::Type))]
pub enum SendFailure {
    /// The outbox has as many bytes as the machine's setting `outbox_bytes` allows.
    OutboxFull,
    /// A command or body has more than 1 MiB.
    TooLarge,
    /// The time is more than 3,650 days ahead, or the interval is longer than that.
    TooFar,
    /// No machine or destination can have this name.
    BadName,
}

impl SendFailure {
    /// The name in the contract, such as `outbox-full`.
    pub fn name(self) -> &'static str {
        match self {
            SendFailure::OutboxFull => "outbox-full",
            SendFailure::TooLarge => "too-large",
            SendFailure::TooFar => "too-far",
            SendFailure::BadName => "bad-name",
        }
    }
}

impl fmt::Display for SendFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SendFailure::OutboxFull => {
                "the outbox has reached the setting `outbox_bytes`: try again later, drop failed entries, or \
                 raise the setting"
            }
            SendFailure::TooLarge => "a command or body has more than 1 MiB: send it in parts",
            SendFailure::TooFar => "a delay or interval is longer than 3,650 days: choose a shorter one",
            SendFailure::BadName => {
                "no machine or destination can have this name: use 1 to 63 of a-z, 0-9, `-`, `_` and `.`, \
                 beginning with a letter or digit"
            }
        })
    }
}

impl std::error::Error for SendFailure {}

/// How a message or a webhook ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The receiver applied the command, or the destination responded with a status of 200 to 299.
    Answered,
    /// The receiver refused the command, or the destination responded with a status that a retry would not
    /// change.
    Refused,
    /// The command was not applied, because it crashed or exceeded a limit; or the request never arrived.
    Failed,
    /// No machine or destination has this name.
    UnknownReceiver,
    /// This machine may not use the receiver or the destination.
    Denied,
    /// It may or may not have taken effect: for example, an operator dropped it.
    Unknown,
}

impl Status {
    /// The name in the contract, such as `unknown-receiver`.
    pub fn name(self) -> &'static str {
        match self {
            Status::Answered => "answered",
            Status::Refused => "refused",
            Status::Failed => "failed",
            Status::UnknownReceiver => "unknown-receiver",
            Status::Denied => "denied",
            Status::Unknown => "unknown",
        }
    }
}

/// The end of a message or a webhook, as its reply receives it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The id that sending returned.
    pub id: u64,
    /// How it ended.
    pub status: Status,
    /// The code of the receiver's refusal, or the HTTP status; otherwise 0.
    pub code: u32,
    /// The answer, the refusal's message, or the first 64 KiB of the response. If it was neither answered nor
    /// refused, an explanation in English.
    pub body: Vec<u8>,
}

impl Outcome {
    /// The body as text, with U+FFFD in place of invalid UTF-8.
    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.body)
    }
}

/// A machine that calls one of these methods imports `messages`.
impl Change<'_> {
    /// Sets a timer, and returns its id. This machine receives `command` when the log's clock has reached
    /// `at_ms`. With an `interval_ms` above 0, it does so again at each multiple of the interval after
    /// `at_ms`; ticks that were missed are left out.
    ///
    /// # Errors
    /// `OutboxFull`, `TooLarge` or `TooFar`.
    pub fn schedule(&self, command: &[u8], at_ms: u64, interval_ms: u64) -> Result<u64, SendFailure> {
        self.outbox().schedule(command, at_ms, interval_ms)
    }

    /// Deletes a timer. Returns false if there is none with this id, for example because it has fired.
    /// With the id of a request, it ends the attempts; the reply still runs.
    pub fn cancel(&self, timer: u64) -> bool {
        self.outbox().cancel(timer)
    }

    /// Sends a command to a machine, exactly once and in the order of sending, and returns the message's id.
    /// When the message has ended, this machine receives the command `reply`. Without `reply`, a message that
    /// is not answered is kept as failed.
    ///
    /// # Errors
    /// `OutboxFull`, `TooLarge` or `BadName`.
    pub fn send(&self, machine: &str, command: &[u8], reply: Option<&[u8]>) -> Result<u64, SendFailure> {
        self.outbox().send(machine, command, reply)
    }

    /// Posts `body` to a destination that an operator has named, in any order, and returns
    /// the webhook's id. `reply` is as for [`send`](Change::send).
    ///
    /// # Errors
    /// `OutboxFull`, `TooLarge` or `BadName`.
    pub fn post(&self, destination: &str, body: &[u8], reply: Option<&[u8]>) -> Result<u64, SendFailure> {
        self.outbox().post(destination, body, reply)
    }

    /// The timer's id, if a timer sent this command.
    pub fn timer(&self) -> Option<u64> {
        self.outbox().current_timer()
    }

    /// The sending machine's name, if this command is a message.
    pub fn sender(&self) -> Option<String> {
        self.outbox().current_sender()
    }

    /// The outcome, if this command is the reply of a message or webhook.
    pub fn outcome(&self) -> Option<Outcome> {
        self.outbox().current_outcome()
    }

    /// Not a trait object, so that the linker removes the imports that a machine does not call.
    #[cfg(target_family = "wasm")]
    fn outbox(&self) -> impl Outbox {
        crate::component::MessagesImport
    }

    #[cfg(not(target_family = "wasm"))]
    fn outbox(&self) -> &dyn Outbox {
        self.host.outbox()
    }
}
