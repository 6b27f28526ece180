//! Reads the headers that make a command exactly-once: an idempotency key, or a number in a session.
//!
//! Promises: a command never runs without a safeguard that its client has evidently asked for.

use axum::http::request::Parts;

use super::input::{parse_number, shown, single_header};
use crate::error::Error;
use crate::proto::v1::Numbered;

/// The header with the key that makes a command exactly-once.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// The headers with the fields of [`Numbered`].
pub const SESSION_HEADERS: [&str; 3] = ["statehouse-session", "statehouse-number", "statehouse-acknowledged"];

/// The sequence number and the idempotency key of a command.
pub fn read(head: &Parts) -> Result<(Option<Numbered>, Option<&str>), Error> {
    check_unconditional(head)?;

    // An empty key is refused later, and so is this spelling of it.
    let key = single_header(head, IDEMPOTENCY_KEY)?.map(|key| if key == "\"\"" { "" } else { key });
    let numbered = numbered(head)?;
    if key.is_none() && numbered.is_none() {
        head.headers.keys().try_for_each(|name| check_spelling(name.as_str()))?;
    }
    Ok((numbered, key))
}

/// Refuses the headers that restrict a change (RFC 9110, 13.1 and 14.5), since the command would ignore them.
pub fn check_unconditional(head: &Parts) -> Result<(), Error> {
    const RESTRICTIONS: [&str; 4] = ["If-Match", "If-None-Match", "If-Unmodified-Since", "Content-Range"];
    match RESTRICTIONS.into_iter().find(|name| head.headers.contains_key(*name)) {
        Some(name) => Err(Error::Invalid(format!(
            "a node cannot honour the header `{name}`: make its value an argument of the command"
        ))),
        None => Ok(()),
    }
}

/// Refuses a header such as `X-Idempotency-Key` or `Statehouse_Session`.
fn check_spelling(name: &str) -> Result<(), Error> {
    let meant = match name {
        _ if name.ends_with("key") && name.contains("idempoten") => "Idempotency-Key",
        _ if name.ends_with("session") && name.contains("statehouse") => "Statehouse-Session",
        _ => return Ok(()),
    };
    Err(Error::Invalid(format!(
        "the header {} would not keep the command from being applied twice: send `{meant}`",
        shown(name)
    )))
}

/// The session and the numbers in the headers of a command.
fn numbered(head: &Parts) -> Result<Option<Numbered>, Error> {
    let number = |name| single_header(head, name)?.map(|text| parse_number(name, text)).transpose();
    let [session, sequence, acknowledged] = SESSION_HEADERS.map(number);
    match (session?, sequence?, acknowledged?) {
        (None, None, None) => Ok(None),
        (Some(session), Some(number), acknowledged) => {
            Ok(Some(Numbered { session, number, acknowledged: acknowledged.unwrap_or(0) }))
        }
        _ => Err(Error::Invalid(
            "a command in a session needs both headers, `Statehouse-Session` and `Statehouse-Number`".into(),
        )),
    }
}
