//! Checks every request: who sends it, and whether that user may.
//!
//! [`admit`] sees each gRPC call before its service does. It finds out who the client is and looks up what
//! the method needs in one table, `rights`. Methods about a machine are checked by their services, through
//! [`Caller`], because the machine and the keys are in the messages.
//!
//! Promises: while users are enabled, a method without an entry in the table is for administrators only; a
//! request without a valid token or certificate reaches no service, except to log in or with the role
//! of anonymous callers; those and end users reach only the methods for calls; a node changes nothing for
//! clients before it knows the present rules.
//!
//! # Layout
//! - `caller`: the client of a request, and the checks; `kv`: what requests to the key-value machine need
//! - `rights`: what each method needs; `watches`: ends watches with their rights or their token
//! - `passwords`: checks passwords, and slows down guessing; `users`: the gRPC service `Users`
//! - `strangers`: end users and anonymous callers; `calls`: the right `call`; `grants`: refuses idle grants
//! - `changes`: wakes streams whose rights may have ended
//! - `issuers`, `account`, `applications`, `end_users`: more gRPC services

pub mod account;
pub mod applications;
mod caller;
mod calls;
mod changes;
pub mod end_users;
mod grants;
pub mod issuers;
mod kv;
pub mod passwords;
mod rights;
mod strangers;
pub mod users;
mod watches;

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::{BoxFuture, Either, ready};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};

pub use self::caller::{Caller, Refusal};
pub use self::calls::without_internals;
pub use self::changes::RightsChanges;
use self::rights::Need;
pub use self::strangers::await_keys;
pub use self::watches::WatchRights;
use super::socket::ClientInfo;
use super::unsent::UnsentCounter;
use super::{ServiceContext, audit, refused};
use crate::access::Right;
use crate::error::Error;
use crate::node::Node;
use crate::oidc;

const NOT_PUBLIC: &str = "the public port serves only the calls of end users: use the address of `--http`";

/// Decides whether a call may reach its service, and adds its [`Caller`] to it. Returns its entry in the
/// audit log, which the caller of this function has to [follow](audit::follow).
pub fn admit<B>(
    context: &ServiceContext,
    request: &mut http::Request<B>,
) -> Result<Option<audit::AuditEntry>, Refusal> {
    // The node sends itself requests to check its health.
    if request.extensions().get::<Caller>().is_some() {
        return Ok(None);
    }
    let (caller, entry) =
        admit_call(context, request.uri().path(), request.headers(), request.extensions().get())?;
    if !matches!(caller, Caller::Anonymous) {
        request.extensions_mut().insert(caller);
    }
    Ok(entry)
}

/// Like [`admit`], for a request of any protocol that stands for the gRPC method at `path`.
pub fn admit_call(
    context: &ServiceContext,
    path: &str,
    headers: &http::HeaderMap,
    client: Option<&ClientInfo>,
) -> Result<(Caller, Option<audit::AuditEntry>), Refusal> {
    let node = &context.node;
    let is_public = client.is_some_and(|client| client.is_public);
    let is_checked = is_public || node.has_rules() || strangers::is_checked_without_users(node, headers);
    if !is_checked && context.audit.is_none() && node.ready().is_ok() {
        return Ok((Caller::Anonymous, None));
    }
    let method = rights::of(path);
    let log = context.audit.as_ref().filter(|_| !method.is_probe());
    let sender = || context.proxies.sender(headers, client);
    let entry = log.map(|log| log.entry(path, method.reads, client).at(sender()));
    let admitted = match node.ready() {
        // While a node starts, its copy of the catalog may be from before users were enabled.
        Err(Error::Unavailable(why)) if method.need.is_for_changes() => Err(Refusal::Starting(why)),
        // That copy may also lack the caller's issuer, and a stream would keep the caller as anonymous.
        Err(Error::Unavailable(why))
            if method.need == Need::OfCalls && token(headers).is_some_and(oidc::is_foreign) =>
        {
            Err(Refusal::Starting(why))
        }
        _ if !is_checked || method.need == Need::Nothing => Ok(Caller::Anonymous),
        _ if method.need == Need::OfCalls => identify(node, headers, client).map(|it| it.or_visitor(sender)),
        _ => identify(node, headers, client),
    };
    let entry = entry.map(|entry| entry.of_user(admitted.as_ref().ok().and_then(Caller::name)));
    let is_end_user = admitted.as_ref().is_ok_and(Caller::is_stranger);
    let admitted = admitted.and_then(|caller| {
        match method.need {
            _ if is_public && !is_end_user => return Err(Refusal::Denied(NOT_PUBLIC.into())),
            Need::Nothing => {}
            Need::OfCalls if is_public && caller.check_user(node) == Err(Refusal::Anonymous) => {
                return Err(Refusal::Invalid(
                    "no role is for callers without a token: deploy an anonymous one".into(),
                ));
            }
            Need::OfCalls => caller.check_user(node)?,
            _ if is_end_user => return Err(caller.beyond_calls()),
            Need::User => caller.check_colleague(node)?,
            Need::Right(right) => caller.check(node, right, "")?,
            Need::Account | Need::OfMachine | Need::NewMachine => caller.check_user(node)?,
        }
        Ok(caller)
    });
    let is_stranger =
        is_end_user || !matches!(admitted, Ok(_) | Err(Refusal::Denied(_))) || method.need == Need::Nothing;
    let entry = entry.map(|entry| if is_stranger { entry.of_stranger() } else { entry });
    match admitted {
        Ok(caller) => Ok((caller, entry)),
        Err(refusal) => {
            if let Some(entry) = entry {
                entry.finish(Status::from(refusal.clone()).code());
            }
            Err(refusal)
        }
    }
}

/// Finds out who sends a request: by its token, or else by the certificate of the connection.
///
/// # Errors
/// The token is not valid.
pub fn identify(
    node: &Node,
    headers: &http::HeaderMap,
    client: Option<&ClientInfo>,
) -> Result<Caller, Refusal> {
    let certificate = || client.and_then(ClientInfo::user);
    match token(headers) {
        Some(token) => Caller::with_token(node, token),
        None => Ok(certificate().map_or(Caller::Anonymous, Caller::with_certificate)),
    }
}

/// The token in the headers of a request. Clients of etcd use `token`; its gateway passes `authorization` on.
fn token(headers: &http::HeaderMap) -> Option<&str> {
    let header = headers.get(http::header::AUTHORIZATION).or_else(|| headers.get("token"))?;
    // A value that is no text is no valid token either.
    let text = header.to_str().unwrap_or("?").trim();
    let scheme = text.get(..7).filter(|scheme| scheme.eq_ignore_ascii_case("Bearer "));
    Some(scheme.map_or(text, |_| text[7..].trim_start()))
}

/// Marks a request that has waited for the keys of its token's issuer.
#[derive(Clone)]
struct AwaitedKeys;

/// Services behind [`admit`].
#[derive(Clone)]
pub struct Admitting<S> {
    pub service: S,
    pub context: Arc<ServiceContext>,
}

impl<S> Service<http::Request<Body>> for Admitting<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
    S: Clone + Send + 'static,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = Infallible;
    type Future = Either<S::Future, BoxFuture<'static, Result<S::Response, Infallible>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        if request.extensions().get::<AwaitedKeys>().is_none()
            && let Some(fetch) = strangers::fetch_keys(&self.context.node, request.headers())
        {
            request.extensions_mut().insert(AwaitedKeys);
            let mut admitting = self.clone();
            return Either::Right(Box::pin(async move {
                fetch.await;
                let Ok(()) = std::future::poll_fn(|context| admitting.poll_ready(context)).await;
                admitting.call(request).await
            }));
        }
        match admit(&self.context, &mut request) {
            Ok(entry)
                if let Err(why) = self.context.node.check_changeable()
                    && rights::is_refused_by_standby(request.uri().path()) =>
            {
                Either::Right(audited(entry, ready(Ok(refused(why).into_http()))))
            }
            Ok(entry) if rights::is_administrative(request.uri().path()) => {
                let (node, change) = (self.context.node.clone(), self.service.call(request));
                let answer = async move {
                    node.unless_disk_is_slow(change).await.unwrap_or_else(|why| Ok(refused(why).into_http()))
                };
                Either::Right(audited(entry, answer))
            }
            Ok(entry)
                if rights::is_listing(request.uri().path())
                    && let Err(why) = self.context.node.check_catalog_current() =>
            {
                let answer = ready(Ok(refused(why).into_http()));
                Either::Right(audited(entry, answer))
            }
            Ok(entry) if request.extensions().get().is_some_and(Caller::is_stranger) => {
                let unsent = UnsentCounter::of(&Caller::of(request.extensions()), &self.context.node);
                let answer = self.service.call(request);
                let answer = async { answer.await.map(|it| it.map(|body| unsent.count_frames(body))) };
                Either::Right(audited(entry, answer))
            }
            Ok(None) => Either::Left(self.service.call(request)),
            Ok(Some(entry)) => {
                let answer = self.service.call(request);
                Either::Right(Box::pin(audit::follow(entry, answer, audit::code_of_call)))
            }
            Err(refusal) => Either::Right(Box::pin(ready(Ok(Status::from(refusal).into_http())))),
        }
    }
}

/// Completes the audit log's entry, if there is one, with the result of a call.
fn audited(
    entry: Option<audit::AuditEntry>,
    answer: impl Future<Output = Result<http::Response<Body>, Infallible>> + Send + 'static,
) -> BoxFuture<'static, Result<http::Response<Body>, Infallible>> {
    match entry {
        Some(entry) => Box::pin(audit::follow(entry, answer, audit::code_of_call)),
        None => Box::pin(answer),
    }
}

/// Checks that a client may read the metrics.
pub fn check_metrics(
    context: &ServiceContext,
    headers: &http::HeaderMap,
    client: &ClientInfo,
) -> Result<(), Error> {
    let node = &context.node;
    if !node.has_rules() {
        return Ok(());
    }
    let caller = identify(node, headers, Some(client));
    let name = caller.as_ref().ok().and_then(Caller::name);
    let entry = context.audit.as_ref().map(|log| log.entry("/metrics", true, Some(client)).of_user(name));
    let entry = entry.map(|entry| entry.at(context.proxies.sender(headers, Some(client))));
    let is_end_user = caller.as_ref().is_ok_and(Caller::is_stranger);
    let entry = entry.map(|entry| if is_end_user { entry.of_stranger() } else { entry });
    let checked = caller.and_then(|caller| caller.check(node, Right::Monitor, "")).map_err(Error::from);
    if let Some(entry) = entry {
        entry.finish(audit::code_of_result(&checked));
    }
    checked
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Status {
        refused(refusal.into())
    }
}
