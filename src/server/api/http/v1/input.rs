//! Reads the bodies, headers and query strings of requests.
//!
//! Promises: a body is bounded in size and time, and one that announces too many bytes is refused before it
//! is read; nothing is guessed: an unknown or repeated parameter is an error.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use percent_encoding::percent_decode_str;

use super::problem::Problem;
use crate::api::bodies::{self, IncompleteBodies, REQUEST_BYTES};
use crate::error::Error;

/// In each period of this length, a body must end or grow by this many bytes.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
const PERIOD_BYTES_MIN: usize = 128 << 10;
/// Each takes much more memory than its bytes.
const FORM_FIELDS_MAX: usize = 10_000;
/// Maximum number of characters of a client's text in a message.
const SHOWN_CHARS_MAX: usize = 100;

/// The maximum size of a body, and what to do about a larger one.
#[derive(Clone, Copy)]
pub struct BodyLimit {
    pub bytes_max: u64,
    pub remedy: &'static str,
}

impl BodyLimit {
    /// Applies the limit to a machine's input, which was made of a body of `sent_bytes`.
    pub fn check_encoded(self, input: Bytes, sent_bytes: usize) -> Result<Bytes, Problem> {
        let BodyLimit { bytes_max, remedy } = self;
        if input.len() as u64 <= bytes_max {
            return Ok(input);
        }
        let why = format!(
            "the body of {sent_bytes} bytes grows to {} in its canonical form, which has the function's \
             name and quotes around integers of 64 bits; the limit is {bytes_max}: {remedy}",
            input.len()
        );
        Err(Error::TooLarge(why).into())
    }
}

/// The compression of a request's body, if it has one.
pub fn content_coding(head: &Parts) -> Option<&HeaderValue> {
    head.headers.get(header::CONTENT_ENCODING).filter(|coding| *coding != "identity")
}

/// Reads a whole body. While it is incomplete, it counts among `bodies`.
pub async fn read_body(
    head: &Parts,
    body: &mut Body,
    limit: BodyLimit,
    bodies: &IncompleteBodies,
) -> Result<Bytes, Problem> {
    let BodyLimit { bytes_max, remedy } = limit;
    if let Some(coding) = content_coding(head) {
        let coding = shown(&String::from_utf8_lossy(coding.as_bytes()));
        let why = Error::Invalid(format!("the body has the encoding {coding}: send it uncompressed"));
        return Err(Problem::from(why).with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE));
    }
    let too_large = |size: String| {
        Error::TooLarge(format!("the body has {size} bytes, the limit is {bytes_max}: {remedy}"))
    };
    if body.size_hint().lower() > bytes_max {
        return Err(too_large(body.size_hint().lower().to_string()).into());
    }
    let period_bytes = AtomicUsize::new(0);
    let (mut place, evicted) = bodies.add(REQUEST_BYTES + head_bytes(head));
    let receive = async {
        let mut bytes = Vec::new();
        while let Some(chunk) = next_chunk(body).await? {
            if (bytes.len() + chunk.len()) as u64 > bytes_max {
                return Err(too_large(format!("at least {}", bytes.len() + chunk.len())));
            }
            // A copy, because a command in the log would keep the connection's whole buffer alive.
            let capacity = bytes.capacity();
            bytes.extend_from_slice(&chunk);
            period_bytes.fetch_add(chunk.len(), Ordering::Relaxed);
            if !body.is_end_stream() {
                place.grow(bytes.capacity() - capacity);
            }
        }
        Ok(Bytes::from(bytes))
    };
    let read = async {
        tokio::select! {
            biased;
            received = receive => received,
            _ = evicted => Err(bodies::evicted()),
        }
    };
    while_arriving(std::pin::pin!(read), &period_bytes, BODY_TIMEOUT).await
}

fn head_bytes(head: &Parts) -> usize {
    let lines = head.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
    let entries = head.headers.capacity() * size_of::<(HeaderName, HeaderValue)>();
    head.uri.path_and_query().map_or(0, |target| target.as_str().len()) + entries + lines.sum::<usize>()
}

/// Awaits `read`, which counts its bytes in `period_bytes`, until a period has too few.
async fn while_arriving(
    mut read: impl Future<Output = Result<Bytes, Error>> + Unpin,
    period_bytes: &AtomicUsize,
    period: Duration,
) -> Result<Bytes, Problem> {
    loop {
        if let Ok(read) = tokio::time::timeout(period, &mut read).await {
            return read.map_err(Problem::public);
        }
        if period_bytes.swap(0, Ordering::Relaxed) < PERIOD_BYTES_MIN {
            let why = format!("the body grew by under {PERIOD_BYTES_MIN} bytes in {period:?}: send it again");
            return Err(Problem::public(Error::Unavailable(why)).with_status(StatusCode::REQUEST_TIMEOUT));
        }
    }
}

async fn next_chunk(body: &mut Body) -> Result<Option<Bytes>, Error> {
    if body.is_end_stream() {
        return Ok(None);
    }
    let frame = poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await.transpose();
    let frame = frame.map_err(|why| Error::Invalid(format!("the body is incomplete: {why}")))?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

/// The value of a header that may be there once.
pub fn single_header<'h>(head: &'h Parts, name: &'static str) -> Result<Option<&'h str>, Error> {
    let mut values = head.headers.get_all(name).into_iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(Error::Invalid(format!("the header `{name}` is there twice: send it once")));
    }
    let text = str::from_utf8(value.as_bytes());
    text.map(Some).map_err(|_| Error::Invalid(format!("the header `{name}` is not UTF-8")))
}

/// Parses a decimal number without a sign or leading zeros. `subject` says where it is.
pub fn parse_number(subject: &str, text: &str) -> Result<u64, Error> {
    let is_plain = text == "0" || !text.starts_with(['0', '+']);
    text.parse().ok().filter(|_| is_plain).ok_or_else(|| {
        Error::Invalid(format!("{subject}: expected a number from 0 to {}, found {}", u64::MAX, shown(text)))
    })
}

/// A client's text for a message: quoted and shortened.
pub fn shown(text: &str) -> String {
    match text.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{:?}...", &text[..end]),
        None => format!("{text:?}"),
    }
}

/// The parameters of a query string that have not been taken yet.
pub struct QueryString(Vec<(String, Vec<u8>)>);

impl QueryString {
    /// Parses the query string of a request, in the encoding of forms.
    pub fn of(head: &Parts) -> QueryString {
        QueryString::parse(head.uri.query().unwrap_or_default())
    }

    /// Parses a query string, or the body of a form.
    pub fn parse(text: &str) -> QueryString {
        let pairs = text.split('&').filter(|pair| !pair.is_empty());
        let decoded = pairs.map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (String::from_utf8_lossy(&decode(name)).into_owned(), decode(value))
        });
        QueryString(decoded.collect())
    }

    /// Parses a form that may be as long as a command.
    pub fn parse_form(text: &str) -> Result<QueryString, Error> {
        let count = text.split('&').count();
        if count > FORM_FIELDS_MAX {
            let why = format!("the form has {count} fields, the limit is {FORM_FIELDS_MAX}: send JSON");
            return Err(Error::TooLarge(why));
        }
        Ok(QueryString::parse(text))
    }

    /// Takes a parameter that may be any bytes.
    pub fn take_bytes(&mut self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let mut values = self.0.extract_if(.., |(given, _)| given == name).map(|(_, value)| value);
        match (values.next(), values.next()) {
            (value, None) => Ok(value),
            _ => Err(Error::Invalid(format!("duplicate parameter `{name}`: give it once"))),
        }
    }

    /// Takes a parameter that is text.
    pub fn take_text(&mut self, name: &str) -> Result<Option<String>, Error> {
        self.take_bytes(name)?.map(|value| to_text(name, value)).transpose()
    }

    /// Takes a parameter that is a number.
    pub fn take_number(&mut self, name: &str) -> Result<Option<u64>, Error> {
        self.take_text(name)?.map(|text| parse_number(name, &text)).transpose()
    }

    /// The remaining parameters.
    pub fn into_pairs(self) -> Vec<(String, Vec<u8>)> {
        self.0
    }

    /// The remaining parameters, as text.
    pub fn into_words(self) -> Result<Vec<(String, String)>, Error> {
        self.0.into_iter().map(|(name, value)| to_text(&name, value).map(|text| (name, text))).collect()
    }

    /// Fails if a parameter remains. `expected` says which there are.
    pub fn finish(self, expected: &str) -> Result<(), Error> {
        let Some((name, _)) = self.0.first() else { return Ok(()) };
        Err(Error::Invalid(format!("unknown parameter {} in the query string: {expected}", shown(name))))
    }
}

fn to_text(name: &str, value: Vec<u8>) -> Result<String, Error> {
    String::from_utf8(value)
        .map_err(|_| Error::Invalid(format!("the parameter {} is not UTF-8", shown(name))))
}

/// As in browsers, a `%` without two hexadecimal digits stands for itself.
fn decode(text: &str) -> Vec<u8> {
    percent_decode_str(&text.replace('+', " ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(query: &str) -> QueryString {
        QueryString::of(&axum::http::Request::get(format!("/?{query}")).body(()).unwrap().into_parts().0)
    }

    #[test]
    fn a_query_string_is_decoded_to_bytes_or_text() {
        let mut query = parse("key=%ff%00&a+b=%C3%A4+%2B%26=&&flag&off=50%off");
        assert_eq!(query.take_bytes("key").unwrap().unwrap(), b"\xff\0");
        assert_eq!(
            query.into_words().unwrap(),
            [("a b".into(), "ä +&=".into()), ("flag".into(), String::new()), ("off".into(), "50%off".into())]
        );
    }

    #[tokio::test]
    async fn a_body_may_take_long_while_it_keeps_arriving() {
        use std::task::Poll;

        let read = async |bytes_per_poll: usize| {
            let (period_bytes, mut polls) = (AtomicUsize::new(0), 0..20);
            // Only the end of a period wakes it.
            let body = poll_fn(|_| {
                period_bytes.fetch_add(bytes_per_poll, Ordering::Relaxed);
                if polls.next().is_some() { Poll::Pending } else { Poll::Ready(Ok("whole".into())) }
            });
            while_arriving(body, &period_bytes, Duration::from_millis(1)).await
        };
        assert_eq!(read(PERIOD_BYTES_MIN).await.unwrap(), "whole");
        assert_eq!(read(1).await.unwrap_err().to_json()["status"], 408);
    }

    #[tokio::test]
    async fn small_stalled_bodies_are_refused_to_make_room_for_new_ones() {
        use futures_util::{FutureExt, StreamExt, stream};

        let head = axum::http::Request::new(()).into_parts().0;
        let bodies = IncompleteBodies::new(|| REQUEST_BYTES + 100);
        let limit = BodyLimit { bytes_max: 1 << 20, remedy: "" };
        let read = async |mut body: Body| read_body(&head, &mut body, limit, &bodies).await;
        let stall = || stream::iter([Ok::<_, Error>(vec![0_u8; 10])]).chain(stream::pending());
        let [mut first, mut second] = [(); 2].map(|()| Box::pin(read(Body::from_stream(stall()))));
        assert!(first.as_mut().now_or_never().is_none() && second.as_mut().now_or_never().is_none());
        assert_eq!(read("{}".into()).await.unwrap(), "{}");
        assert_eq!(first.await.unwrap_err().to_json()["status"], 503);
        assert!(second.as_mut().now_or_never().is_none());
    }

    #[test]
    fn mistakes_in_a_query_string_are_named() {
        for (error, part) in [
            (parse("a=%ff").into_words().err(), "\"a\" is not UTF-8"),
            (parse("a=1&a=2").take_text("a").err(), "duplicate parameter `a`"),
            (parse("a=-1").take_number("a").err(), "found \"-1\""),
            (parse("b=1").finish("there is `a`").err(), "unknown parameter \"b\""),
        ] {
            let message = error.expect(part).to_string();
            assert!(message.contains(part), "{message}");
        }
    }
}
