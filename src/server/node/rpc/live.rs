//! The messages by which a node without a replica relays live queries.

use bytes::Bytes;
use prost::Message;

use super::{RpcResult, decode_reply, digest_of, encode_reply, not_understood};
use crate::error::Error;
use crate::id::{Digest, Index, Revision};
use crate::messages::QueryResponse;
use crate::messages::live::LiveAnswer;

/// The whole state of a stream, so that any replica can serve its next round.
#[derive(Clone, PartialEq, Message)]
pub struct LivePoll {
    #[prost(string, tag = "1")]
    pub machine: String,
    /// Tells apart the machines that have had this name.
    #[prost(fixed64, tag = "2")]
    pub incarnation: u64,
    /// The subscriber, as guests see it.
    #[prost(string, tag = "3")]
    pub user: String,
    /// The digest of the module for which the calls are encoded.
    #[prost(bytes = "vec", tag = "4")]
    pub module: Vec<u8>,
    #[prost(message, repeated, tag = "5")]
    pub calls: Vec<LiveCall>,
    /// The index of the last round.
    #[prost(uint64, optional, tag = "6")]
    pub after: Option<u64>,
    #[prost(uint64, tag = "7")]
    pub min_index: u64,
    /// Whether to wait a while for a changed answer.
    #[prost(bool, tag = "8")]
    pub waits: bool,
    /// Whether the stream has had a round. Its first begins with a linearizable read, also if it resumes.
    #[prost(bool, tag = "9")]
    pub has_begun: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct LiveCall {
    #[prost(bytes = "bytes", tag = "1")]
    pub request: Bytes,
    /// The hash of the answer that the subscriber has.
    #[prost(string, tag = "2")]
    pub hash: String,
    #[prost(uint64, optional, tag = "3")]
    pub refresh_ms: Option<u64>,
}

/// The changed answers of a stream at one index.
pub struct LiveRound {
    pub index: Index,
    pub revision: Revision,
    /// If it is not the module of the calls, none of them has run.
    pub module: Digest,
    pub answers: Vec<LiveAnswer>,
}

/// The encoded form of a [`LiveRound`].
#[derive(Clone, PartialEq, Message)]
pub struct RelayedRound {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    revision: u64,
    #[prost(bytes = "vec", tag = "3")]
    module: Vec<u8>,
    #[prost(message, repeated, tag = "4")]
    answers: Vec<RelayedAnswer>,
}

#[derive(Clone, PartialEq, Message)]
struct RelayedAnswer {
    #[prost(uint32, tag = "1")]
    call: u32,
    #[prost(string, tag = "2")]
    hash: String,
    /// Encoded like the response to a forwarded query.
    #[prost(bytes = "bytes", tag = "3")]
    reply: Bytes,
}

impl From<LiveRound> for RpcResult {
    fn from(LiveRound { index, revision, module, answers }: LiveRound) -> RpcResult {
        let encode = |LiveAnswer { call, hash, outcome }| {
            let reply =
                encode_reply(outcome.map(|outcome| QueryResponse { index, revision, outcome }.into()));
            RelayedAnswer { call: call as u32, hash, reply }
        };
        let (module, answers) = (module.0.to_vec(), answers.into_iter().map(encode).collect());
        RpcResult::Live(RelayedRound { index: index.0, revision: revision.0, module, answers })
    }
}

impl RpcResult {
    /// The answer to a poll.
    pub fn live_round(self, poll: &LivePoll) -> Result<LiveRound, Error> {
        let RpcResult::Live(round) = self else { return Err(not_understood()) };
        if round.answers.iter().any(|answer| answer.call as usize >= poll.calls.len()) {
            return Err(not_understood());
        }
        let decode = |RelayedAnswer { call, hash, reply }| {
            let outcome = decode_reply(reply).and_then(RpcResult::answered).map(|response| response.outcome);
            LiveAnswer { call: call as usize, hash, outcome }
        };
        Ok(LiveRound {
            index: Index(round.index),
            revision: Revision(round.revision),
            module: digest_of(&round.module)?,
            answers: round.answers.into_iter().map(decode).collect(),
        })
    }
}
