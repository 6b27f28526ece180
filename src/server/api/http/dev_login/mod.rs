//! The login for development: a minimal OpenID Connect provider that asks for a name and optional claims.
//!
//! Only `statehouse dev` and `module dev` turn it on, and only they accept its key.
//!
//! Promises: it serves only this computer; codes and tokens reach only pages of its own origin and of
//! configured ones, where `*` stands only for this computer; no other page can submit or frame its form.
//!
//! # Layout
//! - `tokens`: the key, and the tokens that it signs
//! - `code_flow`: the form, and the exchange of codes and refresh tokens

mod code_flow;
mod tokens;

use std::path::Path;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use serde_json::{Value, json};

use self::code_flow::Codes;
use self::tokens::{DevKey, DevUser, TokenKind};
use super::v1::input::{self, BodyLimit, QueryString, shown};
use crate::access::{DEVELOPMENT_CLAIMS_HEADER, Issuer};
use crate::api::bodies::IncompleteBodies;
use crate::api::local_clients::{check_local, is_loopback};
use crate::api::origins::{Sites, addressee, header_text};
use crate::api::socket::ClientInfo;
use crate::api::{ServiceContext, audit};
use crate::error::Error;
use crate::node::Node;
use crate::proto::v1;

/// The beginning of all paths of the provider.
const PATH: &str = "/dev-login";
const FORM_LIMIT: BodyLimit = BodyLimit { bytes_max: 64 << 10, remedy: "send only the fields of OAuth" };

/// Headers of every response. `form-action` is missing, because it would block the redirect to the page.
const HEADERS: [(&str, &str); 5] = [
    ("content-security-policy", "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
    ("vary", "origin"),
];

/// The provider of one node.
pub struct DevLogin {
    key: DevKey,
    sites: Sites,
    codes: Codes,
}

/// A refused request, in the terms of OAuth (RFC 6749, section 5.2).
struct OauthError {
    status: StatusCode,
    code: &'static str,
    description: String,
}

impl OauthError {
    fn new(code: &'static str, description: impl Into<String>) -> OauthError {
        let status = match code {
            "invalid_token" => StatusCode::UNAUTHORIZED,
            "access_denied" => StatusCode::FORBIDDEN,
            "not_found" => StatusCode::NOT_FOUND,
            _ => StatusCode::BAD_REQUEST,
        };
        OauthError { status, code, description: description.into() }
    }
}

impl From<Error> for OauthError {
    fn from(error: Error) -> OauthError {
        OauthError::new("invalid_request", error.to_string())
    }
}

impl IntoResponse for OauthError {
    fn into_response(self) -> Response {
        let body = json_response(&json!({ "error": self.code, "error_description": self.description }));
        let challenge = [(header::WWW_AUTHENTICATE, r#"Bearer error="invalid_token""#)];
        (self.status, (self.status == StatusCode::UNAUTHORIZED).then_some(challenge), body).into_response()
    }
}

/// The routes of the provider. Without one, they say where to find it.
pub fn routes() -> Router<Arc<ServiceContext>> {
    Router::new().route(PATH, any(serve)).route(&format!("{PATH}/{{*rest}}"), any(serve))
}

async fn serve(
    State(context): State<Arc<ServiceContext>>,
    ConnectInfo(client): ConnectInfo<ClientInfo>,
    request: Request,
) -> Response {
    let (head, mut body) = request.into_parts();
    let Some(login) = &context.dev_login else {
        let why = "only `statehouse dev` and `module dev` have the login for development";
        return OauthError::new("not_found", why).into_response();
    };
    let mut response = login.answer(&head, &client, &mut body).await.into_response();
    let headers = response.headers_mut();
    for (name, value) in HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    if header_text(&head, "origin").is_some_and(|origin| login.check_origin(&head, origin).is_ok()) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, head.headers[header::ORIGIN].clone());
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static("authorization, *"));
    }
    response
}

/// Answers the login of `dev:NAME` without a password, for `statehouse call --as`. `None` for other logins.
pub fn log_in(
    context: &ServiceContext,
    request: &tonic::Request<v1::LoginRequest>,
) -> Result<Option<v1::Token>, Error> {
    let v1::LoginRequest { user, password, .. } = request.get_ref();
    let (Some(login), Some(name), "") = (&context.dev_login, user.strip_prefix("dev:"), password.as_str())
    else {
        return Ok(None);
    };
    audit::note_user(user);
    // On the HTTP port, a client at a loopback address may be a tunnel or a foreign page.
    let is_local = |client: &ClientInfo| !client.is_http && client.address.is_some_and(is_loopback);
    if !request.extensions().get::<ClientInfo>().is_some_and(is_local) {
        return Err(Error::Denied(format!(
            "users for development log in only on the node's own computer, at its client port or at {PATH}"
        )));
    }
    let claims = request.metadata().get_bin(DEVELOPMENT_CLAIMS_HEADER).map(|it| it.to_bytes()).transpose();
    let claims =
        claims.map_err(|_| Error::Invalid(format!("`{DEVELOPMENT_CLAIMS_HEADER}` is not base64")))?;
    let user = DevUser::new(name, "statehouse", &claims.unwrap_or_default())?;
    Ok(Some(login.key.sign(TokenKind::Access, &user, PATH, None)))
}

impl DevLogin {
    /// Reads or creates the key in `directory`, and lets `node` accept its tokens.
    pub fn start(
        node: &Node,
        directory: &Path,
        issuers: Option<&[Issuer]>,
        sites: Sites,
    ) -> Result<DevLogin, Error> {
        if let Some(issuers) = issuers {
            node.set_development_users(issuers)?;
        }
        let key = DevKey::open(directory)?;
        node.accept_development_keys(&key.public_set().to_string())?;
        Ok(DevLogin { key, sites, codes: Codes::default() })
    }

    async fn answer(
        &self,
        head: &Parts,
        client: &ClientInfo,
        body: &mut Body,
    ) -> Result<Response, OauthError> {
        check_local(head, client.address).map_err(|how| {
            let why = format!("this login serves only the node's own computer, and the request {how}");
            OauthError::new("access_denied", why)
        })?;
        if let Some(origin) = header_text(head, "origin") {
            self.check_origin(head, origin)?;
        }
        let path = head.uri.path().strip_prefix(PATH).unwrap_or_default();
        match (&head.method, path) {
            (&Method::OPTIONS, _) => Ok(StatusCode::NO_CONTENT.into_response()),
            (&Method::GET, "/.well-known/openid-configuration") => Ok(json_response(&discovery(head))),
            (&Method::GET, "/keys") => Ok(json_response(&self.key.public_set())),
            (&Method::GET, "/authorize") => self.authorize(head, None),
            (&Method::POST, "/authorize") => self.authorize(head, Some(read_form(head, body).await?)),
            (&Method::POST, "/token") => self.exchange(head, read_form(head, body).await?),
            (&Method::GET | &Method::POST, "/userinfo") => self.user_info(head),
            (&Method::GET, "/logout") => self.log_out(head),
            _ => {
                let why = format!("give {} to an OpenID Connect library as its authority", issuer(head));
                Err(OauthError::new("not_found", why))
            }
        }
    }

    /// Checks that the pages of an origin may log in.
    fn check_origin(&self, head: &Parts, origin: &str) -> Result<(), OauthError> {
        if origin.strip_prefix("http://") == Some(addressee(head)) || self.sites.trusts_origin(origin) {
            return Ok(());
        }
        let why = format!(
            "pages of {} may not log in: add their origin to `--http-origins`, or to `origins` in the table \
             `[dev]` of statehouse.toml",
            shown(origin)
        );
        Err(OauthError::new("access_denied", why))
    }

    fn user_info(&self, head: &Parts) -> Result<Response, OauthError> {
        let token = header_text(head, "authorization").and_then(|value| value.split_once(' '));
        let user = token.and_then(|(_, token)| self.key.verify(TokenKind::Access, token));
        let user = user.ok_or_else(|| OauthError::new("invalid_token", "the token is not valid: log in"))?;
        Ok(json_response(&user.profile()))
    }
}

/// The provider's address as the client spells it: libraries compare it with their authority.
fn issuer(head: &Parts) -> String {
    format!("http://{}{PATH}", addressee(head))
}

/// The provider's metadata (OpenID Connect Discovery 1.0, section 3).
fn discovery(head: &Parts) -> Value {
    let issuer = issuer(head);
    json!({
        "issuer": issuer,
        "authorization_endpoint": format!("{issuer}/authorize"),
        "token_endpoint": format!("{issuer}/token"),
        "userinfo_endpoint": format!("{issuer}/userinfo"),
        "end_session_endpoint": format!("{issuer}/logout"),
        "jwks_uri": format!("{issuer}/keys"),
        "scopes_supported": ["openid", "profile", "email", "offline_access"],
        "response_types_supported": ["code"],
        "response_modes_supported": ["query", "fragment"],
        "grant_types_supported": ["authorization_code", "refresh_token"],
        "code_challenge_methods_supported": ["S256"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["ES256"],
        "token_endpoint_auth_methods_supported": ["none"],
    })
}

async fn read_form(head: &Parts, body: &mut Body) -> Result<QueryString, Error> {
    let bytes = input::read_body(head, body, FORM_LIMIT, IncompleteBodies::of(true)).await?;
    Ok(QueryString::parse(&String::from_utf8_lossy(&bytes)))
}

fn json_response(value: &Value) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], value.to_string()).into_response()
}
