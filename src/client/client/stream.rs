//! Streams of commands or queries: many requests from one task, and commands in a fixed order.
//!
//! The caller chooses an id for each, which comes back with its answer; answers arrive in any order. A sender
//! waits while the node has as many requests of the stream in flight as it accepts.

use bytes::Bytes;
use futures_util::StreamExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::{Client, query_message};
use crate::error::Error;
use crate::messages::{Applied, Consistency, QueryResponse};
use crate::proto::status;
use crate::proto::v1::{self, apply_stream_response, query_stream_response};

/// Messages that may wait in this process to be sent.
const QUEUE: usize = 1_024;

/// Sends commands. Dropping it ends the stream once everything sent is answered.
#[derive(Clone)]
pub struct ApplySender {
    messages: mpsc::Sender<v1::ApplyStreamRequest>,
}

/// Receives the outcomes of commands.
pub struct ApplyAnswers {
    answers: Streaming<v1::ApplyStreamResponse>,
    address: String,
    sender: mpsc::WeakSender<v1::ApplyStreamRequest>,
}

/// Sends queries. Dropping it ends the stream once everything sent is answered.
#[derive(Clone)]
pub struct QuerySender {
    messages: mpsc::Sender<v1::QueryStreamRequest>,
}

/// Receives the answers to queries.
pub struct QueryAnswers {
    answers: Streaming<v1::QueryStreamResponse>,
    address: String,
    sender: mpsc::WeakSender<v1::QueryStreamRequest>,
}

impl Client {
    /// Opens a stream of commands to the node that answered last.
    ///
    /// # Errors
    /// Network errors.
    pub async fn apply_stream(&self) -> Result<(ApplySender, ApplyAnswers), Error> {
        self.with_login(|| async {
            let (messages, queue) = mpsc::channel(QUEUE);
            let peer = self.nodes.current();
            let opened = self.commands(peer).apply_stream(ReceiverStream::new(queue)).await;
            let answers = opened.map_err(|e| peer.error(&e))?.into_inner();
            let (address, sender) = (peer.address.clone(), messages.downgrade());
            Ok((ApplySender { messages }, ApplyAnswers { answers, address, sender }))
        })
        .await
    }

    /// Opens a stream of queries to the node that answered last.
    ///
    /// # Errors
    /// Network errors.
    pub async fn query_stream(&self) -> Result<(QuerySender, QueryAnswers), Error> {
        self.with_login(|| async {
            let (messages, queue) = mpsc::channel(QUEUE);
            let peer = self.nodes.current();
            let opened = self.commands(peer).query_stream(ReceiverStream::new(queue)).await;
            let answers = opened.map_err(|e| peer.error(&e))?.into_inner();
            let (address, sender) = (peer.address.clone(), messages.downgrade());
            Ok((QuerySender { messages }, QueryAnswers { answers, address, sender }))
        })
        .await
    }
}

/// Checks a stream that has ended without an error. If more can still be sent on it, a node, or a proxy in
/// front of it, has ended it early and may owe answers.
///
/// # Errors
/// `Unavailable` if the sender still exists.
pub(super) fn check_end<T>(sender: &mpsc::WeakSender<T>, address: &str) -> Result<(), Error> {
    match sender.upgrade() {
        None => Ok(()),
        Some(_) => Err(Error::Unavailable(format!("{address} ended the stream without a reason"))),
    }
}

/// The response to a command on a stream, or its error.
pub(super) fn applied_of(result: Option<apply_stream_response::Result>) -> Result<v1::ApplyResponse, Error> {
    match result.ok_or_else(no_result)? {
        apply_stream_response::Result::Applied(applied) => Ok(applied),
        apply_stream_response::Result::Failure(failure) => Err(status::from_failure(failure)),
    }
}

/// The response to a query on a stream, or its error.
pub(super) fn answered_of(result: Option<query_stream_response::Result>) -> Result<v1::QueryResponse, Error> {
    match result.ok_or_else(no_result)? {
        query_stream_response::Result::Answered(answered) => Ok(answered),
        query_stream_response::Result::Failure(failure) => Err(status::from_failure(failure)),
    }
}

fn no_result() -> Error {
    Error::Unknown("an answer without a result: the node may be newer".into())
}

fn ended<T>(_: T) -> Error {
    Error::Unavailable("the stream has ended; its last answer says why".into())
}

impl ApplySender {
    /// Sends a command. Waits while the node accepts no more.
    ///
    /// # Errors
    /// `Unavailable` if the stream has ended: this command was not sent.
    pub async fn send(&self, id: u64, machine: &str, command: impl Into<Bytes>) -> Result<(), Error> {
        let (machine, command) = (machine.into(), command.into());
        let message = v1::ApplyStreamRequest { id, machine, command, ..Default::default() };
        self.messages.send(message).await.map_err(ended)
    }
}

impl ApplyAnswers {
    /// The next answer: the command's id and outcome. `None` when the sender is dropped and everything is
    /// answered.
    ///
    /// # Errors
    /// The stream has ended early: commands without an answer may or may not have been applied.
    pub async fn next(&mut self) -> Result<Option<(u64, Result<Applied, Error>)>, Error> {
        let Some(answer) = self.answers.next().await else {
            let ended = check_end(&self.sender, &self.address);
            return ended.map(|()| None).map_err(|why| Error::Unknown(why.to_string()));
        };
        let answer = answer.map_err(|e| status::from_status(&e, &self.address))?;
        Ok(Some((answer.id, applied_of(answer.result).and_then(TryInto::try_into))))
    }
}

impl QuerySender {
    /// Sends a query. Waits while the node accepts no more.
    ///
    /// # Errors
    /// `Unavailable` if the stream has ended: this query was not sent.
    pub async fn send(
        &self,
        id: u64,
        machine: &str,
        request: impl Into<Bytes>,
        consistency: Consistency,
    ) -> Result<(), Error> {
        let query = Some(query_message(machine, request.into(), consistency));
        self.messages.send(v1::QueryStreamRequest { id, query }).await.map_err(ended)
    }
}

impl QueryAnswers {
    /// The next answer: the query's id and result. `None` when the sender is dropped and everything is
    /// answered.
    ///
    /// # Errors
    /// The stream has ended early.
    pub async fn next(&mut self) -> Result<Option<(u64, Result<QueryResponse, Error>)>, Error> {
        let Some(answer) = self.answers.next().await else {
            return check_end(&self.sender, &self.address).map(|()| None);
        };
        let answer = answer.map_err(|e| status::from_status(&e, &self.address))?;
        Ok(Some((answer.id, answered_of(answer.result).and_then(TryInto::try_into))))
    }
}
