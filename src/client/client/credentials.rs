//! How a client proves who it is, and the connections that tell nodes so.

use std::sync::Arc;
use std::task::{Context, Poll};

use arc_swap::ArcSwapOption;
use tokio::sync::Mutex;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport::Channel;

use super::{Client, Peer};
use crate::error::Error;
use crate::time::Clock;

/// Sent by a client with a password while the cluster has no users. Once it has, nodes reject this, and the
/// client logs in; without a token they would take it for the user of its certificate.
const PLACEHOLDER_TOKEN: &str = "none";

/// The credentials of a client. Clones share the token.
#[derive(Clone, Default)]
pub struct Credentials {
    password: Option<Arc<Password>>,
    token: Arc<ArcSwapOption<SentToken>>,
}

struct Password {
    user: String,
    password: String,
    /// Held while the client logs in.
    turn: Mutex<()>,
}

/// The token that a client sends at one moment, if it has one.
pub(super) type Token = Option<Arc<SentToken>>;

impl Credentials {
    pub(super) fn token(&self) -> Token {
        self.token.load_full()
    }

    /// Whether requests are sent with `token` at the moment.
    pub(super) fn sends(&self, token: &Token) -> bool {
        self.token.load().as_ref().map(|own| &own.header) == token.as_ref().map(|other| &other.header)
    }
}

pub(super) struct SentToken {
    /// `Bearer` and the token.
    header: http::HeaderValue,
    /// When the client logs in again, by the clock of this computer.
    renew_at_ms: u64,
}

impl SentToken {
    fn new(token: &str, renew_at_ms: u64) -> Result<SentToken, Error> {
        let mut header: http::HeaderValue = format!("Bearer {token}").parse().map_err(|_| {
            Error::Invalid("a token has only letters, digits and dashes: was something else copied?".into())
        })?;
        header.set_sensitive(true);
        Ok(SentToken { header, renew_at_ms })
    }
}

/// A connection that sends the client's token with every request.
#[derive(Clone)]
pub struct Connection {
    channel: Channel,
    token: Arc<ArcSwapOption<SentToken>>,
}

impl Connection {
    /// A connection that keeps `token`, even if its client gets another.
    pub(super) fn with_token(peer: &Peer, token: Token) -> Connection {
        Connection { channel: peer.channel.clone(), token: Arc::new(ArcSwapOption::new(token)) }
    }
}

impl Service<http::Request<Body>> for Connection {
    type Response = http::Response<Body>;
    type Error = <Channel as Service<http::Request<Body>>>::Error;
    type Future = <Channel as Service<http::Request<Body>>>::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Service::poll_ready(&mut self.channel, context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        if let Some(token) = &*self.token.load() {
            request.headers_mut().insert(http::header::AUTHORIZATION, token.header.clone());
        }
        self.channel.call(request)
    }
}

impl Client {
    /// Sends this token with every request, for clusters with users.
    ///
    /// # Errors
    /// `Invalid` for a text that is no token.
    pub fn with_token(self, token: &str) -> Result<Client, Error> {
        let token = SentToken::new(token.trim(), u64::MAX)?;
        let credentials = Credentials { password: None, token: Arc::new(ArcSwapOption::from_pointee(token)) };
        Ok(Client { credentials, ..self })
    }

    /// Logs in before the first request, and again when the token expires or is revoked. In a cluster without
    /// users, the client works without a login until they are enabled.
    pub fn with_password(self, user: &str, password: &str) -> Client {
        let password = Password { user: user.into(), password: password.into(), turn: Mutex::new(()) };
        let credentials = Credentials { password: Some(Arc::new(password)), token: Arc::default() };
        Client { credentials, ..self }
    }

    pub(super) fn connection(&self, peer: &Peer) -> Connection {
        Connection { channel: peer.channel.clone(), token: self.credentials.token.clone() }
    }

    /// Gets a token if the client has a password, and no token that is valid for a while.
    pub(super) async fn log_in(&self) -> Result<(), Error> {
        let Some(password) = &self.credentials.password else { return Ok(()) };
        if self.has_token() {
            return Ok(());
        }
        let _turn = password.turn.lock().await;
        if self.has_token() {
            return Ok(());
        }
        let anonymous = Client { credentials: Credentials::default(), ..self.clone() };
        // Boxed, because the login is a request itself.
        let token = match Box::pin(anonymous.login(&password.user, &password.password, None)).await {
            // Renewed at half of its time, so that a stream never begins with a token that is about to
            // expire.
            Ok(issued) => {
                let renew_at_ms = Clock::start().now().wall_ms.midpoint(issued.expires_at_ms);
                SentToken::new(&issued.token, renew_at_ms)?
            }
            // Users are not enabled.
            Err(Error::FailedPrecondition(_)) => SentToken::new(PLACEHOLDER_TOKEN, u64::MAX)?,
            Err(why) => return Err(why),
        };
        self.credentials.token.store(Some(Arc::new(token)));
        Ok(())
    }

    /// Runs `request` after a login, if one is due. If a node rejects the token, logs in and runs it again.
    pub(super) async fn with_login<T, F>(&self, request: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut is_repeated = false;
        loop {
            self.log_in().await?;
            let token = self.credentials.token.load_full();
            match request().await {
                Err(Error::Unauthenticated(_)) if !is_repeated && self.has_password() => {
                    // Another request may have replaced the rejected token already.
                    self.credentials.token.compare_and_swap(&token, None);
                    is_repeated = true;
                }
                answered => return answered,
            }
        }
    }

    fn has_token(&self) -> bool {
        let now_ms = Clock::start().now().wall_ms;
        self.credentials.token.load().as_ref().is_some_and(|token| token.renew_at_ms > now_ms)
    }

    /// Whether the client can get another token.
    pub(super) fn has_password(&self) -> bool {
        self.credentials.password.is_some()
    }
}
