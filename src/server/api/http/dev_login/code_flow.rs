//! OAuth's authorization code flow with PKCE (RFC 6749, section 4.1, and RFC 7636), renewal and logout.
//!
//! Promises: the browser is never sent to an address whose origin may not log in; a code works once, and only
//! with its verifier; the form contains no text of the request.

use std::collections::VecDeque;

use axum::http::request::Parts;
use axum::response::{Html, IntoResponse, Redirect, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use reqwest::Url;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::tokens::{DevUser, TokenKind};
use super::{DevLogin, OauthError, issuer, json_response};
use crate::api::http::v1::input::{QueryString, shown};
use crate::api::origins::is_same_origin;
use crate::error::Error;
use crate::time::{self, Clock};

/// How long a code can be exchanged.
const CODE_LIFETIME_MS: u64 = 600_000;
/// Maximum number of codes that wait for their exchange. The oldest makes room.
const CODES_MAX: usize = 256;

/// The codes that have not been exchanged yet, oldest first.
#[derive(Default)]
pub struct Codes(Mutex<VecDeque<(String, PendingLogin)>>);

/// The login that a code stands for.
struct PendingLogin {
    user: DevUser,
    redirect_uri: String,
    challenge: String,
    nonce: Option<String>,
    begun: Clock,
}

impl Codes {
    fn add(&self, login: PendingLogin) -> String {
        let (code, mut codes) = (URL_SAFE_NO_PAD.encode(time::secret()), self.0.lock());
        if codes.len() == CODES_MAX {
            codes.pop_front();
        }
        codes.push_back((code.clone(), login));
        code
    }

    fn take(&self, code: &str) -> Option<PendingLogin> {
        let mut codes = self.0.lock();
        let position = codes.iter().position(|(known, _)| known == code)?;
        let (_, login) = codes.remove(position)?;
        (login.begun.now().monotonic_ms < CODE_LIFETIME_MS).then_some(login)
    }
}

/// The page that gets the result of a login or logout.
struct ReturnAddress {
    url: Url,
    state: Option<String>,
    uses_fragment: bool,
}

impl ReturnAddress {
    fn redirect(mut self, result: Option<(&str, &str)>) -> Response {
        let mut target = self.url.clone();
        if self.uses_fragment {
            self.url.set_query(None);
        }
        for (name, value) in result.into_iter().chain(self.state.as_deref().map(|state| ("state", state))) {
            self.url.query_pairs_mut().append_pair(name, value);
        }
        if self.uses_fragment {
            target.set_fragment(self.url.query());
        } else {
            target.set_query(self.url.query());
        }
        Redirect::to(target.as_str()).into_response()
    }
}

impl DevLogin {
    /// Shows the form, or answers the submitted `form` with a code. The form posts to its own address, so
    /// both requests have the same query string.
    pub(super) fn authorize(&self, head: &Parts, form: Option<QueryString>) -> Result<Response, OauthError> {
        let mut parameters = QueryString::of(head);
        let redirect_uri = required(&mut parameters, "redirect_uri")?;
        let page = self.return_address(head, &redirect_uri, &mut parameters)?;
        for (name, expected) in [("response_type", "code"), ("code_challenge_method", "S256")] {
            if parameters.take_text(name)?.as_deref() != Some(expected) {
                let why = format!("this login has only the code flow with PKCE: send `{name}={expected}`");
                return Err(Error::Invalid(why).into());
            }
        }
        let client_id = required(&mut parameters, "client_id")?;
        let challenge = required(&mut parameters, "code_challenge")?;
        // The provider keeps no session, so that each tab can be another user.
        if parameters.take_text("prompt")?.as_deref() == Some("none") {
            return Ok(page.redirect(Some(("error", "login_required"))));
        }
        let Some(mut form) = form else { return Ok(Html(include_str!("form.html")).into_response()) };
        if !is_same_origin(head) {
            return Err(OauthError::new("access_denied", "only the login's own form can name the user"));
        }
        let claims = form.take_text("claims")?.unwrap_or_default();
        let user = DevUser::new(&required(&mut form, "name")?, &client_id, claims.as_bytes())?;
        let nonce = parameters.take_text("nonce")?;
        let code =
            self.codes.add(PendingLogin { user, redirect_uri, challenge, nonce, begun: Clock::start() });
        Ok(page.redirect(Some(("code", code.as_str()))))
    }

    /// Exchanges a code or a refresh token for tokens.
    pub(super) fn exchange(&self, head: &Parts, mut form: QueryString) -> Result<Response, OauthError> {
        let invalid = |why: &str| OauthError::new("invalid_grant", format!("{why}: log in again"));
        let (user, nonce) = match required(&mut form, "grant_type")?.as_str() {
            "authorization_code" => {
                let login = self.codes.take(&required(&mut form, "code")?);
                let login = login.ok_or_else(|| invalid("the code is unknown, used or expired"))?;
                let verifier = required(&mut form, "code_verifier")?;
                if URL_SAFE_NO_PAD.encode(Sha256::digest(verifier)) != login.challenge {
                    return Err(invalid("`code_verifier` does not match the login's `code_challenge`"));
                }
                if required(&mut form, "redirect_uri")? != login.redirect_uri {
                    return Err(invalid("`redirect_uri` differs from that of the login"));
                }
                (login.user, login.nonce)
            }
            "refresh_token" => {
                let user = self.key.verify(TokenKind::Refresh, &required(&mut form, "refresh_token")?);
                (user.ok_or_else(|| invalid("the refresh token is unknown or expired"))?, None)
            }
            other => {
                let why = format!("expected authorization_code or refresh_token, found {}", shown(other));
                return Err(OauthError::new("unsupported_grant_type", why));
            }
        };
        if required(&mut form, "client_id")? != user.client_id {
            return Err(invalid("`client_id` differs from that of the login"));
        }
        let sign = |kind, nonce| self.key.sign(kind, &user, &issuer(head), nonce).token;
        Ok(json_response(&json!({
            "token_type": "Bearer",
            "expires_in": TokenKind::Access.lifetime_seconds(),
            "access_token": sign(TokenKind::Access, None),
            "id_token": sign(TokenKind::Access, nonce.as_deref()),
            "refresh_token": sign(TokenKind::Refresh, None),
        })))
    }

    /// Sends the browser back to its page, which has forgotten its tokens.
    pub(super) fn log_out(&self, head: &Parts) -> Result<Response, OauthError> {
        let mut parameters = QueryString::of(head);
        match parameters.take_text("post_logout_redirect_uri")? {
            Some(uri) => Ok(self.return_address(head, &uri, &mut parameters)?.redirect(None)),
            None => Ok("You are logged out.\n".into_response()),
        }
    }

    fn return_address(
        &self,
        head: &Parts,
        uri: &str,
        parameters: &mut QueryString,
    ) -> Result<ReturnAddress, OauthError> {
        // Parsed by the rules of browsers, and rewritten, so that the checked origin is the visited one.
        let url = Url::parse(uri).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.ok_or_else(|| {
            Error::Invalid(format!("cannot redirect to {}: expected an http or https address", shown(uri)))
        })?;
        self.check_origin(head, &url.origin().ascii_serialization())?;
        let uses_fragment = match parameters.take_text("response_mode")?.as_deref() {
            None | Some("query") => false,
            Some("fragment") => true,
            Some(other) => {
                let why = format!("response_mode: expected query or fragment, found {}", shown(other));
                return Err(Error::Invalid(why).into());
            }
        };
        Ok(ReturnAddress { url, state: parameters.take_text("state")?, uses_fragment })
    }
}

fn required(parameters: &mut QueryString, name: &str) -> Result<String, Error> {
    let value = parameters.take_text(name)?.filter(|value| !value.is_empty());
    value.ok_or_else(|| Error::Invalid(format!("the parameter `{name}` is missing")))
}
