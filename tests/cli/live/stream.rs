//! A stream of live queries as it is on the wire, with the latest answer of each call.

use std::time::Duration;

use prost::Message;
use statehouse::Error;
use statehouse_internal_client::messages::live::{LiveOutcome, LiveUpdate};
use statehouse_internal_client::proto::live::v1::answer::Outcome;
use statehouse_internal_client::proto::live::v1::live_queries_client::LiveQueriesClient;
use statehouse_internal_client::proto::live::v1::{Call, SubscribeRequest, SubscribeResponse};
use statehouse_internal_client::proto::status::from_status;
use tonic::{Request, Streaming};

use crate::harness::process::Node;

pub async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(120), future).await.expect("it happens in time")
}

/// An answer, a refusal or an error, as text.
pub fn text_of(outcome: &LiveOutcome) -> String {
    match outcome {
        Ok(Ok(answer)) => String::from_utf8_lossy(answer).into_owned(),
        Ok(Err(refusal)) => format!("refused {}", refusal.code),
        Err(why) => format!("{}: {why}", why.kind().1),
    }
}

#[derive(Default)]
pub struct Subscriber {
    /// Has the position and the hashes with which the stream resumes.
    pub request: SubscribeRequest,
    pub token: Option<String>,
    pub answers: Vec<String>,
    /// The size of the last message.
    pub message_bytes: usize,
    /// The number of patches in the last message.
    pub patches: usize,
    responses: Option<Streaming<SubscribeResponse>>,
}

impl Subscriber {
    pub fn new(machine: &str, requests: &[impl AsRef<[u8]>]) -> Subscriber {
        let calls =
            requests.iter().map(|it| Call { request: it.as_ref().to_vec().into(), ..Call::default() });
        let request =
            SubscribeRequest { machine: machine.into(), calls: calls.collect(), ..Default::default() };
        Subscriber { request, answers: vec![String::new(); requests.len()], ..Subscriber::default() }
    }

    pub fn with_token(self, token: &str) -> Subscriber {
        Subscriber { token: Some(token.into()), ..self }
    }

    /// Asks for patches and compression. The answers must be text.
    pub fn with_patches(mut self) -> Subscriber {
        (self.request.accept_patch, self.request.accept_gzip) = (true, true);
        self
    }

    pub async fn at(mut self, node: &Node) -> Subscriber {
        self.open(&node.client).await.unwrap();
        self
    }

    /// Opens or resumes the stream, and returns its first update.
    pub async fn open(&mut self, address: &str) -> Result<LiveUpdate, Error> {
        let stub = LiveQueriesClient::connect(format!("http://{address}")).await;
        let mut stub = stub.map_err(|why| Error::Unavailable(why.to_string()))?;
        let mut request = Request::new(self.request.clone());
        if let Some(token) = &self.token {
            request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
        }
        let response = soon(stub.subscribe(request)).await.map_err(|status| from_status(&status, address))?;
        self.responses = Some(response.into_inner());
        self.next().await
    }

    pub async fn next(&mut self) -> Result<LiveUpdate, Error> {
        let response = soon(self.responses.as_mut().unwrap().message()).await;
        let response = response.map_err(|status| from_status(&status, "the node"))?;
        let mut response = response.ok_or_else(|| Error::Unknown("the stream has ended".into()))?;
        (self.message_bytes, self.patches) = (response.encoded_len(), 0);
        for answer in &mut response.answers {
            let Some(Outcome::Encoded(encoded)) = &answer.outcome else { continue };
            assert!(self.request.accept_patch, "only a client that asks gets encoded answers");
            self.patches += usize::from(!encoded.base.is_empty());
            let call = answer.call as usize;
            assert!(answer.unpack(&self.request.calls[call].hash, self.answers[call].as_bytes()));
        }
        let update = LiveUpdate::from(response);
        self.request.after.clone_from(&update.position);
        for answer in &update.answers {
            self.request.calls[answer.call].hash.clone_from(&answer.hash);
            self.answers[answer.call] = text_of(&answer.outcome);
        }
        Ok(update)
    }

    /// Waits until the answer of a call contains `part`.
    pub async fn until(&mut self, call: usize, part: &str) {
        soon(async {
            while !self.answers[call].contains(part) {
                self.next().await.unwrap();
            }
        })
        .await;
    }

    /// Waits for the end of the stream.
    pub async fn end(&mut self) -> Error {
        soon(async {
            loop {
                if let Err(why) = self.next().await {
                    return why;
                }
            }
        })
        .await
    }
}
