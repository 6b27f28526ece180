//! How a client proves who it is, and the connections that tell nodes so.

use std::borrow::Cow;
use std::sync::Arc;
use std::task::{Context, Poll};

use arc_swap::ArcSwapOption;
use futures_util::future::{BoxFuture, FutureExt};
use tokio::sync::Mutex;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport::Channel;

use super::{Client, Peer};
use crate::access::LastingClaims;
use crate::error::Error;
use crate::time::Clock;

/// Sent by a client with a password while the cluster has no users. Once it has, nodes reject this, and the
/// client logs in; without a token they would take it for the user of its certificate.
const PLACEHOLDER_TOKEN: &str = "none";

/// The credentials of a client. Clones share the token.
#[derive(Clone, Default)]
pub struct Credentials {
    renewal: Option<Arc<TokenRenewal>>,
    token: Arc<ArcSwapOption<SentToken>>,
}

/// Where a client gets new tokens.
enum TokenSource {
    Password { user: String, password: String },
    Function(Box<dyn Fn() -> BoxFuture<'static, Result<String, Error>> + Send + Sync>),
}

struct TokenRenewal {
    source: TokenSource,
    /// Held while the client logs in.
    turn: Mutex<()>,
    /// The token of the client and its clones. A command that keeps its claims has a copy.
    shared: Arc<ArcSwapOption<SentToken>>,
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

    fn is_due(&self) -> bool {
        self.renew_at_ms <= Clock::start().now().wall_ms
    }

    /// Refuses a token that could take a command to another user or organization than this one.
    fn check_successor(&self, next: &SentToken) -> Result<(), Error> {
        let [before, after] = [self, next].map(|token| {
            LastingClaims::of(token.header.to_str().unwrap_or_default().trim_start_matches("Bearer "))
        });
        let Some(name) = before.difference(&after) else { return Ok(()) };
        Err(Error::Unauthenticated(format!(
            "the claim {name:?} has changed since the command began, and its token has ended"
        )))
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
    /// Sends this token with every request, for clusters with users. The token of a closed cluster also
    /// carries its authority, so the client then connects with TLS, and needs no file.
    ///
    /// # Errors
    /// `Invalid` for a text that is no token.
    pub fn with_token(self, token: &str) -> Result<Client, Error> {
        let sent = SentToken::new(crate::access::without_authority(token.trim()), u64::MAX)?;
        let credentials = Credentials { renewal: None, token: Arc::new(ArcSwapOption::from_pointee(sent)) };
        Client { credentials, ..self }.with_authority_of(token)
    }

    /// Logs in before the first request, and again when the token expires or is revoked. In a cluster without
    /// users, the client works without a login until they are enabled.
    pub fn with_password(self, user: &str, password: &str) -> Client {
        self.renewing(TokenSource::Password { user: user.into(), password: password.into() })
    }

    /// Asks `source` for a token before the first request, and again whenever a node rejects the token.
    /// Watches and live queries then resume. Use it for the short-lived tokens of a login provider.
    ///
    /// A command never goes on with a token of another user, or with other claims, such as another
    /// organization. It fails with `Unauthenticated`, or with `Unknown` if it may have been applied.
    pub fn with_token_source<F>(self, source: impl Fn() -> F + Send + Sync + 'static) -> Client
    where
        F: Future<Output = Result<String, Error>> + Send + 'static,
    {
        self.renewing(TokenSource::Function(Box::new(move || source().boxed())))
    }

    fn renewing(self, source: TokenSource) -> Client {
        let token = Arc::new(ArcSwapOption::empty());
        let renewal = Some(Arc::new(TokenRenewal { source, turn: Mutex::new(()), shared: token.clone() }));
        Client { credentials: Credentials { renewal, token }, ..self }
    }

    /// The client for all attempts of one command. It takes a new token only if the claims are the same.
    pub(super) fn keeping_claims(&self) -> Cow<'_, Client> {
        match self.credentials.renewal.as_deref() {
            Some(TokenRenewal { source: TokenSource::Function(_), shared, .. })
                if Arc::ptr_eq(shared, &self.credentials.token) =>
            {
                let mut client = self.clone();
                let token = shared.load_full().filter(|token| !token.is_due());
                client.credentials.token = Arc::new(ArcSwapOption::new(token));
                Cow::Owned(client)
            }
            _ => Cow::Borrowed(self),
        }
    }

    pub(super) fn connection(&self, peer: &Peer) -> Connection {
        Connection { channel: peer.channel.clone(), token: self.credentials.token.clone() }
    }

    /// Gets a token if the client can, and has none that is valid for a while.
    pub(super) async fn log_in(&self) -> Result<(), Error> {
        let Some(renewal) = &self.credentials.renewal else { return Ok(()) };
        if self.has_token() {
            return Ok(());
        }
        let _turn = renewal.turn.lock().await;
        if self.has_token() {
            return Ok(());
        }
        let latest = renewal.shared.load_full();
        let is_newer = !self.credentials.sends(&latest);
        let token = match (latest, &renewal.source) {
            (Some(latest), _) if is_newer && !latest.is_due() => latest,
            (_, TokenSource::Password { user, password }) => {
                self.token_by_password(user, password).await?.into()
            }
            (_, TokenSource::Function(source)) => SentToken::new(source().await?.trim(), u64::MAX)?.into(),
        };
        renewal.shared.store(Some(token.clone()));
        // Only a command's copy still has the former token.
        if let Some(former) = self.credentials.token() {
            former.check_successor(&token)?;
        }
        self.credentials.token.store(Some(token));
        Ok(())
    }

    async fn token_by_password(&self, user: &str, password: &str) -> Result<SentToken, Error> {
        let anonymous = Client { credentials: Credentials::default(), ..self.clone() };
        // Boxed, because the login is a request itself.
        Ok(match Box::pin(anonymous.login(user, password, None)).await {
            // Renewed at half of its time, so that a stream never begins with a token that is about to
            // expire.
            Ok(issued) => {
                let renew_at_ms = Clock::start().now().wall_ms.midpoint(issued.expires_at_ms);
                SentToken::new(&issued.token, renew_at_ms)?
            }
            // Users are not enabled.
            Err(Error::FailedPrecondition(_)) => SentToken::new(PLACEHOLDER_TOKEN, u64::MAX)?,
            Err(why) => return Err(why),
        })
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
                Err(Error::Unauthenticated(_)) if !is_repeated && self.can_renew_token() => {
                    // It stays in place, or a concurrent request would be made as an anonymous caller.
                    let due =
                        token.as_ref().map(|it| SentToken { header: it.header.clone(), renew_at_ms: 0 });
                    // Another request may have replaced the rejected token already.
                    self.credentials.token.compare_and_swap(&token, due.map(Arc::new));
                    is_repeated = true;
                }
                answered => return answered,
            }
        }
    }

    fn has_token(&self) -> bool {
        self.credentials.token.load().as_ref().is_some_and(|token| !token.is_due())
    }

    /// Whether the client can get another token.
    pub(super) fn can_renew_token(&self) -> bool {
        self.credentials.renewal.is_some()
    }
}
