//! Distributed tracing: a traced request carries a W3C Trace Context from the client through every node that
//! works on it, and each of them adds a span.
//!
//! Promises: a request without a trace context costs nothing. Must never change what a machine computes:
//! guests do not see the context.
//!
//! # Spans
//! `request` on the node that received the request from the client; `forward` while another node handles it;
//! `commit` on the leader, from the command's arrival until a majority has it on disk; `apply` on every node
//! with a replica.

#[cfg(feature = "server")]
mod spans;

use std::fmt;
use std::str::FromStr;

/// The target of all request spans, for log filters.
pub const TARGET: &str = "statehouse::trace";

/// The request header that carries the trace context.
pub const HEADER: &str = "traceparent";

/// The trace of a request, and the parent of its next span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    trace: [u8; 16],
    span: [u8; 8],
}

/// The error for a `traceparent` that is invalid or not sampled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a sampled trace context: 00-(32 hexadecimal digits)-(16)-01 is expected")]
pub struct NotTraced;

impl FromStr for TraceContext {
    type Err = NotTraced;

    /// Parses a `traceparent`. Later versions begin with the fields of version 00.
    fn from_str(text: &str) -> Result<TraceContext, NotTraced> {
        let mut parts = text.split('-');
        let mut part = |digits: usize| parts.next().filter(|part| part.len() == digits).ok_or(NotTraced);
        let (version, trace, span, flags) = (part(2)?, part(32)?, part(16)?, part(2)?);
        let mut context = TraceContext { trace: [0; 16], span: [0; 8] };
        hex::decode_to_slice(trace, &mut context.trace).map_err(|_| NotTraced)?;
        hex::decode_to_slice(span, &mut context.span).map_err(|_| NotTraced)?;
        let sampled = u8::from_str_radix(flags, 16).is_ok_and(|flags| flags & 1 == 1);
        let version = u8::from_str_radix(version, 16).is_ok_and(|version| version != 0xff);
        let named = context.trace != [0; 16] && context.span != [0; 8];
        if version && sampled && named { Ok(context) } else { Err(NotTraced) }
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{}-{}-01", hex::encode(self.trace), hex::encode(self.span))
    }
}

impl TraceContext {
    /// Creates a trace. Its ids are made of the random numbers `chance`.
    pub fn new(chance: [u64; 3]) -> TraceContext {
        let [first, second, third] = chance.map(u64::to_be_bytes);
        let mut context = TraceContext { trace: [0; 16], span: third };
        context.trace[..8].copy_from_slice(&first);
        context.trace[8..].copy_from_slice(&second);
        // An id of only zeros is invalid.
        context.trace[0] |= 1;
        context.span[0] |= 1;
        context
    }

    /// Encodes the context for other nodes and for the log.
    pub fn to_bytes(self) -> Vec<u8> {
        [&self.trace[..], &self.span[..]].concat()
    }

    /// Decodes [`to_bytes`](TraceContext::to_bytes). Returns `None` for empty bytes, and for the encoding of
    /// a newer version.
    pub fn from_bytes(bytes: &[u8]) -> Option<TraceContext> {
        let (trace, span) = bytes.split_first_chunk::<16>()?;
        Some(TraceContext { trace: *trace, span: span.try_into().ok()? })
    }

    /// The trace id, as 32 hexadecimal digits.
    pub fn trace_id(&self) -> String {
        hex::encode(self.trace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn a_context_comes_back_as_text_and_as_bytes() {
        let context: TraceContext = TEXT.parse().unwrap();
        assert_eq!(context.to_string(), TEXT);
        assert_eq!(context.trace_id(), "4bf92f3577b34da6a3ce929d0e0e4736");
        assert_eq!(TraceContext::from_bytes(&context.to_bytes()), Some(context));
        assert_eq!(TraceContext::from_bytes(&[]), None);
        let new = TraceContext::new([0; 3]);
        assert_eq!(new.to_string().parse(), Ok(new));
    }

    #[test]
    fn unsampled_and_malformed_contexts_are_not_traced() {
        let newer = TEXT.replacen("00", "01", 1) + "-more";
        assert!(newer.parse::<TraceContext>().is_ok());
        for text in [
            "",
            "00",
            &TEXT[..54],
            &TEXT.replace("-01", "-00"),
            &TEXT.replacen("00-", "ff-", 1),
            &TEXT.replace("4bf9", "4bg9"),
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
        ] {
            assert_eq!(text.parse::<TraceContext>(), Err(NotTraced), "{text}");
        }
    }

    #[test]
    fn without_an_exporter_a_span_keeps_the_context_of_its_parent() {
        let context: TraceContext = TEXT.parse().unwrap();
        let (span, within) = context.request("command", "kv");
        assert_eq!(within, context);
        drop(span);
    }
}
