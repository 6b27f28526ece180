//! Live queries and events on a WebSocket, which takes none of a browser's six connections to a host.
//!
//! A browser cannot add headers to the handshake, so the token comes in a message. Each message is admitted
//! like a request with the headers of the handshake and that token.
//!
//! Promises: the handshake reveals nothing about a machine; a socket counts as idle until a message has been
//! admitted, so it cannot keep other clients out.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Request, StatusCode, header};
use axum::response::Response;
use futures_util::StreamExt;
use hyper::upgrade::OnUpgrade;
use serde_json::json;

use super::input::QueryString;
use super::live::HttpFeed;
use super::members::JsonMembers;
use super::problem::{self, Problem};
use super::route::{MachineAction, Route, SUBSCRIBE};
use super::websocket::{self, SocketEnd, WebSocket};
use super::{Admitted, HttpApi, code_of, environments, live_request};
use crate::api::audit;
use crate::api::http::connections::HttpConnection;
use crate::api::origins::header_text;
use crate::error::Error;
use crate::node::EncodedUpdate;
use crate::proto::MACHINE_ID;

/// An accepted handshake. It travels in the extensions of its response.
#[derive(Clone)]
pub struct SocketUpgrade {
    head: Parts,
    machine: String,
    /// Whether the socket is for live queries, and not for events.
    is_live: bool,
}

/// Answers a request that asks for a WebSocket on a path that has one.
pub fn accept(head: &Parts, route: Route<'_>) -> Option<Result<Response, Problem>> {
    let Route::Machine(machine, action @ (MachineAction::Live | MachineAction::Events)) = route else {
        return None;
    };
    header_text(head, "upgrade")?.eq_ignore_ascii_case("websocket").then(|| {
        let is_live = action == MachineAction::Live;
        if is_live {
            QueryString::of(head).finish("send the token and the calls as a message")?;
        }
        if let Some(refusal) = websocket::refuse_version(head) {
            return Ok(refusal);
        }
        let mut response = websocket::handshake(head)?;
        let upgrade = SocketUpgrade { head: head.clone(), machine: machine.into(), is_live };
        response.extensions_mut().insert(upgrade);
        Ok(response)
    })
}

impl SocketUpgrade {
    /// Serves the socket until it ends.
    pub async fn serve(self, api: &Arc<HttpApi>, connection: &Arc<HttpConnection>) {
        let SocketUpgrade { mut head, machine, is_live } = self;
        let Some(upgrade) = head.extensions.remove::<OnUpgrade>() else { return };
        let Ok(upgraded) = upgrade.await else { return };
        head.headers.remove(header::UPGRADE);
        let mut client = SocketClient { api, connection, head, machine };
        let mut socket = WebSocket::new(upgraded, api.context.clone()).await;
        let last = if is_live {
            let mut number = 0;
            let Err(end) = client.serve_live(&mut socket, &mut number).await;
            problem_of(end)
                .map(|problem| json!({ "request": number, "problem": problem.to_json() }).to_string())
        } else {
            Box::pin(client.serve_events(&mut socket)).await
        };
        Box::pin(socket.close(last)).await;
    }
}

fn problem_of(end: SocketEnd) -> Option<Problem> {
    match end {
        SocketEnd::Gone => None,
        SocketEnd::Refused(problem) => Some(*problem),
    }
}

/// The client of a socket.
struct SocketClient<'a> {
    api: &'a Arc<HttpApi>,
    connection: &'a Arc<HttpConnection>,
    /// The handshake, without its header `Upgrade`.
    head: Parts,
    machine: String,
}

impl SocketClient<'_> {
    /// Serves one request after the other, and keeps the `number` of the latest.
    async fn serve_live(
        &mut self,
        socket: &mut WebSocket,
        number: &mut u64,
    ) -> Result<Infallible, SocketEnd> {
        let (mut message, mut replaced) = (socket.receive_first().await?, None);
        loop {
            let opened = Box::pin(self.subscribe(socket, message, number, replaced)).await;
            let (mut feed, mut update) = opened.inspect_err(|problem| self.api.count_error(problem))?;
            message = loop {
                let text = feed.message(update, *number).await;
                socket.send(feed.unsent.count(text)).await?;
                update = tokio::select! {
                    message = socket.receive() => break message?,
                    update = feed.next() => update?,
                };
            };
            replaced = Some(feed);
        }
    }

    async fn subscribe(
        &mut self,
        socket: &mut WebSocket,
        message: Bytes,
        number: &mut u64,
        replaced: Option<HttpFeed>,
    ) -> Result<(HttpFeed, EncodedUpdate), Problem> {
        let (api, connection) = (self.api, self.connection);
        let mut members = JsonMembers::parse(&message)?;
        *number = members.take_number("request")?.unwrap_or(0);
        socket.set_part_bytes(members.take_number("part-bytes")?)?;
        let accepted = live_request::accepted_encodings(members.take_text("encodings")?.as_deref(), false);
        let head = self.head_with_token(&mut members)?;
        let had_users = api.context.node.has_rules();
        api.guard.check(&api.context, &head, &connection.client)?;
        let (caller, entry) = api.identify(connection, &head, SUBSCRIBE).await?;
        let admitted = Admitted { api, connection, head: &head, caller, had_users, route: None };
        let opened = async {
            // A socket stays with its first machine, since a later stream takes over the former one's runs.
            if replaced.is_none() {
                let name =
                    environments::resolve(&api.context.node, &head, &connection.client, &self.machine)?;
                self.machine = name.into_owned();
            }
            admitted.caller.check_known(&api.context.node, &self.machine)?;
            admitted.open_feed(live_request::from_json(&self.machine, members, accepted)?, replaced).await
        };
        match entry {
            None => opened.await,
            Some(entry) => audit::follow(entry, opened, code_of).await,
        }
    }

    /// Passes the response to an ordinary request for events on. Returns the last message.
    async fn serve_events(&self, socket: &mut WebSocket) -> Option<String> {
        let request =
            socket.receive_first().await.and_then(|message| Ok(self.events_request(socket, &message)?));
        let response = match request {
            Ok(request) => Box::pin(self.api.answer(self.connection, request)).await,
            Err(end) => problem_of(end)?.into_response(),
        };
        if response.status() != StatusCode::OK {
            let (status, problem) = (response.status().as_u16(), problem::document_in(response).await);
            return Some(format!(r#"{{"status":{status},"problem":{problem}}}"#));
        }
        let end = forward_events(response, socket).await.err()?;
        problem_of(end).map(|problem| problem.to_event())
    }

    fn events_request(&self, socket: &mut WebSocket, message: &[u8]) -> Result<Request<Body>, Error> {
        let mut members = JsonMembers::parse(message)?;
        let mut head = self.head_with_token(&mut members)?;
        if let Some(id) = members.take_text("last-event-id")? {
            head.headers
                .insert(HeaderName::from_static("last-event-id"), header_value("last-event-id", &id)?);
        }
        socket.set_part_bytes(members.take_number("part-bytes")?)?;
        members.finish("the message has `token`, `last-event-id` and `part-bytes`")?;
        Ok(Request::from_parts(head, Body::empty()))
    }

    fn head_with_token(&self, members: &mut JsonMembers<'_>) -> Result<Parts, Error> {
        let mut head = self.head.clone();
        if let Some(token) = members.take_text("token")? {
            head.headers.insert(header::AUTHORIZATION, header_value("token", &format!("Bearer {token}"))?);
        }
        Ok(head)
    }
}

fn header_value(field: &str, text: &str) -> Result<HeaderValue, Error> {
    HeaderValue::from_str(text.trim_ascii())
        .map_err(|_| Error::Invalid(format!("{field}: expected text without control characters")))
}

async fn forward_events(response: Response, socket: &mut WebSocket) -> Result<(), SocketEnd> {
    let machine_id = response.headers().get(MACHINE_ID).and_then(|id| id.to_str().ok());
    let opening = json!({ "status": 200, "machine": machine_id }).to_string();
    let mut blocks = response.into_body().into_data_stream();
    socket.send(opening).await?;
    loop {
        let block = tokio::select! {
            block = blocks.next() => block,
            message = socket.receive() => {
                message?;
                let why = "a socket for events takes only one message: open another socket";
                return Err(Error::Invalid(why.into()).into());
            }
        };
        let Some(Ok(block)) = block else { return Ok(()) };
        if !block.is_empty() {
            socket.send(String::from_utf8_lossy(&block).into_owned()).await?;
        }
    }
}
