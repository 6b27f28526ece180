//! Requests to other nodes and their responses, which share a connection in any order.
//!
//! Promises: each request ends, with a response or with an error that says whether it may have been handled;
//! the error is [`RpcError::NotSent`] only if no byte of the request can have reached the other node.
//! Requests in flight are limited in number and bytes, by the sender and by the receiver: a request over the
//! limit is refused instead of queued, so that Raft's messages, which share the connection, are never held
//! back.

use std::collections::HashMap;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Why a request has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// Not handled: no byte of the request can have reached the other node.
    #[error("the request was not sent: {0}")]
    NotSent(String),
    /// Not handled: the request arrived, and the other node refused it.
    #[error("the other node refused the request: {0}")]
    Refused(String),
    /// Perhaps handled: the request was sent, and no response arrived.
    #[error("the request was sent, and whether it was handled is unknown: {0}")]
    Unknown(String),
}

impl RpcError {
    /// Whether the other node may have handled the request.
    pub fn perhaps_done(&self) -> bool {
        matches!(self, RpcError::Unknown(_))
    }
}

/// A request on the wire.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct AskFrame {
    #[prost(uint64, tag = "1")]
    pub(super) id: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) request: Bytes,
}

/// A response on the wire.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct AnswerFrame {
    #[prost(uint64, tag = "1")]
    pub(super) id: u64,
    #[prost(oneof = "Answer", tags = "2, 3, 4")]
    pub(super) answer: Option<Answer>,
}

/// The result of a request.
#[derive(Clone, PartialEq, prost::Oneof)]
pub(super) enum Answer {
    /// The response of the node's host.
    #[prost(bytes = "bytes", tag = "2")]
    Given(Bytes),
    /// The request was refused, for this reason.
    #[prost(string, tag = "3")]
    Refused(String),
    /// The request was accepted, but there is no response, for this reason.
    #[prost(string, tag = "4")]
    Lost(String),
}

/// Upper bound for the bytes that the encoding adds to a request or a response.
pub(super) const ENVELOPE_BYTES: usize = 32;

/// Limits of the requests in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct InFlightLimits {
    /// Their number.
    pub(super) count_max: usize,
    /// Their bytes in total.
    pub(super) bytes_max: usize,
}

impl InFlightLimits {
    /// Checks whether a request of `bytes` may join `count` others that have `held` bytes. The error is the
    /// reason against it.
    pub(super) fn admit(&self, count: usize, held: usize, bytes: usize) -> Result<(), String> {
        if count >= self.count_max {
            return Err(format!("{count} requests are in flight, which is the limit: try again later"));
        }
        // A single request may be as large as a frame.
        if held > 0 && held + bytes > self.bytes_max {
            return Err(format!(
                "{held} bytes of requests are in flight, and {bytes} more would exceed the limit of {}: try \
                 again later",
                self.bytes_max
            ));
        }
        Ok(())
    }
}

type Asker = oneshot::Sender<Result<Bytes, RpcError>>;

/// The requests on one connection that wait for a response.
pub(super) struct PendingRpcs {
    bounds: InFlightLimits,
    waiting: Mutex<WaitingRpcs>,
}

#[derive(Default)]
struct WaitingRpcs {
    last_id: u64,
    askers: HashMap<u64, (Asker, usize)>,
    bytes: usize,
}

impl PendingRpcs {
    pub(super) fn new(bounds: InFlightLimits) -> PendingRpcs {
        PendingRpcs { bounds, waiting: Mutex::default() }
    }

    /// Registers a request before it is queued. The receiver fails only if the request was forgotten.
    pub(super) fn begin(
        &self,
        bytes: usize,
    ) -> Result<(u64, oneshot::Receiver<Result<Bytes, RpcError>>), RpcError> {
        let mut waiting = self.waiting.lock();
        self.bounds.admit(waiting.askers.len(), waiting.bytes, bytes).map_err(RpcError::NotSent)?;
        let (asker, answer) = oneshot::channel();
        waiting.last_id += 1;
        let id = waiting.last_id;
        waiting.askers.insert(id, (asker, bytes));
        waiting.bytes += bytes;
        Ok((id, answer))
    }

    /// Ends a request with its result, which is dropped if nothing waits for it any more.
    pub(super) fn finish(&self, id: u64, result: Result<Bytes, RpcError>) {
        if let Some(asker) = self.remove(id) {
            // The receiver may have been dropped meanwhile.
            let _ = asker.send(result);
        }
    }

    /// Removes a request whose response is no longer needed.
    pub(super) fn forget(&self, id: u64) {
        self.remove(id);
    }

    fn remove(&self, id: u64) -> Option<Asker> {
        let mut waiting = self.waiting.lock();
        let (asker, bytes) = waiting.askers.remove(&id)?;
        waiting.bytes -= bytes;
        Some(asker)
    }

    /// Ends the request that a response belongs to.
    pub(super) fn answered(&self, frame: AnswerFrame) {
        let result = match frame.answer {
            Some(Answer::Given(bytes)) => Ok(bytes),
            Some(Answer::Refused(why)) => Err(RpcError::Refused(why)),
            Some(Answer::Lost(why)) => Err(RpcError::Unknown(why)),
            None => Err(RpcError::Unknown("this node does not know the kind of the response".into())),
        };
        self.finish(frame.id, result);
    }

    /// Ends all waiting requests with an error, because the connection has ended.
    pub(super) fn give_up(&self, why: impl Fn() -> RpcError) {
        let askers = {
            let mut waiting = self.waiting.lock();
            waiting.bytes = 0;
            std::mem::take(&mut waiting.askers)
        };
        for (asker, _) in askers.into_values() {
            // The receiver may have been dropped meanwhile.
            let _ = asker.send(Err(why()));
        }
    }

    /// The number of waiting requests.
    pub(super) fn len(&self) -> usize {
        self.waiting.lock().askers.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rpcs() -> PendingRpcs {
        PendingRpcs::new(InFlightLimits { count_max: 2, bytes_max: 100 })
    }

    #[test]
    fn requests_are_bounded_in_number_and_bytes_and_free_their_room_when_they_end() {
        let rpcs = rpcs();
        let (first, mut answer) = rpcs.begin(500).unwrap();
        let error = rpcs.begin(1).unwrap_err().to_string();
        assert!(error.contains("500 bytes") && error.contains("limit of 100"), "{error}");
        rpcs.finish(first, Ok("yes".into()));
        assert_eq!(answer.try_recv().unwrap(), Ok("yes".into()));
        let _second = rpcs.begin(50).unwrap();
        let (third, _) = rpcs.begin(50).unwrap();
        let error = rpcs.begin(0).unwrap_err();
        assert!(!error.perhaps_done() && error.to_string().contains("2 requests"), "{error}");
        rpcs.forget(third);
        rpcs.begin(50).unwrap();
    }

    #[test]
    fn answers_find_their_askers_and_the_rest_learn_that_they_will_not_know() {
        let rpcs = rpcs();
        let (first, mut first_answer) = rpcs.begin(1).unwrap();
        let (_, mut second_answer) = rpcs.begin(1).unwrap();
        let refused = |id| AnswerFrame { id, answer: Some(Answer::Refused("full".into())) };
        rpcs.answered(refused(first));
        rpcs.answered(refused(99));
        assert_eq!(first_answer.try_recv().unwrap(), Err(RpcError::Refused("full".into())));
        rpcs.give_up(|| RpcError::Unknown("cut".into()));
        assert_eq!(second_answer.try_recv().unwrap(), Err(RpcError::Unknown("cut".into())));
        assert_eq!(rpcs.len(), 0);
    }
}
