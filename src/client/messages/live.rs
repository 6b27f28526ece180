//! The messages of a stream of live queries.

use bytes::Bytes;

use crate::error::Error;
use crate::id::{Index, Revision};
use crate::machine::outcome::Refusal;

/// The most calls of one stream.
pub const CALLS_MAX: usize = 256;

/// The machine's answer or refusal, or the reason why a call has neither.
pub type LiveOutcome = Result<Result<Bytes, Refusal>, Error>;

/// One message. After it, the latest answers of all calls are those of its index.
#[derive(Clone, Debug, Default)]
pub struct LiveUpdate {
    /// Where another stream can resume.
    pub position: String,
    /// The index of the state.
    pub index: Index,
    /// The revision of the state.
    pub revision: Revision,
    /// Whether the stream could not resume, because the machine was replaced or restored.
    pub is_reset: bool,
    /// The answers that have changed.
    pub answers: Vec<LiveAnswer>,
}

/// The new answer of one call.
#[derive(Clone, Debug)]
pub struct LiveAnswer {
    /// The position of the call in the request.
    pub call: usize,
    /// Equal for equal outcomes, on all nodes.
    pub hash: String,
    /// The result of the query.
    pub outcome: LiveOutcome,
}

impl LiveAnswer {
    /// Creates an answer with the hash of its outcome.
    pub fn new(call: usize, outcome: LiveOutcome) -> LiveAnswer {
        let mut hasher = blake3::Hasher::new();
        match &outcome {
            Ok(Ok(answer)) => hasher.update(b"a").update(answer),
            Ok(Err(Refusal { code, message })) => hasher.update(format!("r{code} {message}").as_bytes()),
            Err(why) => hasher.update(format!("e{} {why}", why.kind().0).as_bytes()),
        };
        LiveAnswer { call, hash: hex::encode(&hasher.finalize().as_bytes()[..16]), outcome }
    }

    /// The size of the outcome.
    pub fn size_bytes(&self) -> usize {
        match &self.outcome {
            Ok(Ok(answer)) => answer.len(),
            Ok(Err(refusal)) => refusal.message.len(),
            Err(why) => why.to_string().len(),
        }
    }
}
