//! The request with which a node asks another for the next events of a watch, and its response.

use bytes::Bytes;
use prost::Message;

use crate::error::Error;
use crate::id::Revision;
use crate::machine::event::{Event, EventKind};
use crate::watch::{KeySpan, RevisionEvents, Selection};

/// Asks for the next events of a watch.
#[derive(Clone, PartialEq, Message)]
pub struct WatchPoll {
    #[prost(string, tag = "1")]
    pub machine: String,
    /// The next revision; 0 for a watch that starts now.
    #[prost(uint64, tag = "2")]
    from: u64,
    /// The key, or the start of the range.
    #[prost(bytes = "bytes", tag = "3")]
    start: Bytes,
    /// The end of the range, exclusive; absent if it has no end.
    #[prost(bytes = "bytes", optional, tag = "4")]
    end: Option<Bytes>,
    /// Whether `start` is the only key.
    #[prost(bool, tag = "5")]
    key_only: bool,
    #[prost(bool, tag = "6")]
    puts: bool,
    #[prost(bool, tag = "7")]
    deletes: bool,
    /// How long to wait for events, in milliseconds.
    #[prost(uint64, tag = "8")]
    pub wait_ms: u64,
    /// The id that the machine must have.
    #[prost(string, tag = "9")]
    pub machine_id: String,
}

impl WatchPoll {
    /// The request of a watch that has everything before `from`.
    pub fn new(machine: &str, selection: &Selection, from: Revision, wait_ms: u64) -> WatchPoll {
        let (start, end, key_only) = match &selection.span {
            KeySpan::Key(key) => (key.clone(), None, true),
            KeySpan::Range { start, end } => (start.clone(), end.clone(), false),
        };
        WatchPoll {
            machine: machine.to_owned(),
            from: from.0,
            start,
            end,
            key_only,
            puts: selection.takes(EventKind::Put),
            deletes: selection.takes(EventKind::Delete),
            wait_ms,
            machine_id: String::new(),
        }
    }

    /// The events that the watch selects.
    ///
    /// # Errors
    /// See [`KeySpan`] and [`Selection`].
    pub fn selection(&self) -> Result<Selection, Error> {
        let span = match self.key_only {
            true => KeySpan::key(self.start.clone())?,
            false => KeySpan::range(self.start.clone(), self.end.clone())?,
        };
        Selection::new(span, self.puts, self.deletes)
    }

    /// The next revision; `None` for a watch that starts now.
    pub fn from(&self) -> Option<Revision> {
        (self.from > 0).then_some(Revision(self.from))
    }
}

/// The next events of a watch.
#[derive(Clone, PartialEq, Message)]
pub struct WatchPollResponse {
    /// The requested revision, or the next one when the watch started.
    #[prost(uint64, tag = "1")]
    begun: u64,
    #[prost(message, repeated, tag = "2")]
    revised: Vec<RevisionMessage>,
    /// The revision after these events.
    #[prost(uint64, tag = "3")]
    next: u64,
    /// Whether these are all events that there were.
    #[prost(bool, tag = "4")]
    pub complete: bool,
}

#[derive(Clone, PartialEq, Message)]
struct RevisionMessage {
    #[prost(uint64, tag = "1")]
    revision: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    time_ms: u64,
    #[prost(message, repeated, tag = "4")]
    events: Vec<EventMessage>,
}

#[derive(Clone, PartialEq, Message)]
struct EventMessage {
    #[prost(bool, tag = "1")]
    delete: bool,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    value: Bytes,
    #[prost(uint32, tag = "4")]
    ordinal: u32,
}

impl WatchPollResponse {
    /// The selected events from `begun` up to `next`, exclusive.
    pub fn new(
        begun: Revision,
        revised: Vec<RevisionEvents>,
        next: Revision,
        complete: bool,
    ) -> WatchPollResponse {
        let revised = revised.into_iter().map(RevisionMessage::from).collect();
        WatchPollResponse { begun: begun.0, revised, next: next.0, complete }
    }

    /// The requested revision, or the next one when the watch started.
    pub fn begun(&self) -> Revision {
        Revision(self.begun)
    }

    /// The revision after these events.
    pub fn next(&self) -> Revision {
        Revision(self.next)
    }

    /// The events.
    pub fn revised(self) -> impl Iterator<Item = RevisionEvents> {
        self.revised.into_iter().map(RevisionEvents::from)
    }
}

impl From<RevisionEvents> for RevisionMessage {
    fn from(revised: RevisionEvents) -> RevisionMessage {
        let RevisionEvents { revision, index, time_ms, events } = revised;
        let words = |event: Event| EventMessage {
            delete: event.kind == EventKind::Delete,
            key: event.key,
            value: event.value,
            ordinal: event.ordinal,
        };
        RevisionMessage {
            revision: revision.0,
            index,
            time_ms,
            events: events.into_iter().map(words).collect(),
        }
    }
}

impl From<RevisionMessage> for RevisionEvents {
    fn from(words: RevisionMessage) -> RevisionEvents {
        let RevisionMessage { revision, index, time_ms, events } = words;
        let revision = Revision(revision);
        let event = |words: EventMessage| {
            let EventMessage { delete, key, value, ordinal } = words;
            let kind = if delete { EventKind::Delete } else { EventKind::Put };
            Event { revision, ordinal, kind, key, value, index, time_ms }
        };
        RevisionEvents { revision, index, time_ms, events: events.into_iter().map(event).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_is_the_same_on_both_sides() {
        let spans = [
            KeySpan::key("k").unwrap(),
            KeySpan::prefix("k").unwrap(),
            KeySpan::range("k", None).unwrap(),
            KeySpan::all(),
        ];
        for span in spans {
            for (puts, deletes) in [(true, true), (true, false), (false, true)] {
                let selection = Selection::new(span.clone(), puts, deletes).unwrap();
                let words = WatchPoll::new("m", &selection, Revision(7), 5);
                let back = WatchPoll::decode(&*words.encode_to_vec()).unwrap();
                assert_eq!((back.selection().unwrap(), back.from()), (selection, Some(Revision(7))));
            }
        }
    }

    #[test]
    fn events_are_the_same_on_both_sides() {
        let event = |ordinal, kind| Event {
            revision: Revision(4),
            ordinal,
            kind,
            key: Bytes::from_static(b"k"),
            value: Bytes::from_static(b"v"),
            index: 9,
            time_ms: 11,
        };
        let events = vec![event(1, EventKind::Put), event(3, EventKind::Delete)];
        let revised = RevisionEvents { revision: Revision(4), index: 9, time_ms: 11, events };
        let words = WatchPollResponse::new(Revision(2), vec![revised.clone()], Revision(6), true);
        let back = WatchPollResponse::decode(&*words.encode_to_vec()).unwrap();
        assert_eq!((back.begun(), back.next(), back.complete), (Revision(2), Revision(6), true));
        assert_eq!(back.revised().collect::<Vec<_>>(), [revised]);
    }
}
