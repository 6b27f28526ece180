//! Workarounds for HTTP/2 and its libraries: h2, hyper and tonic. Nothing here knows a service or the node.
//!
//! # After an upgrade of h2, hyper, hyper-util or tonic
//! These modules rely on behavior that the libraries do not promise. Check each assumption in the new source,
//! and delete a workaround that is no longer needed.
//!
//! - `write_coalescing` merges small writes. It assumes that h2 writes a data frame in two parts and
//!   everything else in one, and that it flushes once more after its last frame. Otherwise responses stay in
//!   the buffer, and calls hang. The unit tests imitate h2, so only tests with real connections notice.
//! - `authority` repairs an invalid `:authority`. It is needed as long as h2 resets such streams. It assumes
//!   that h2 validates the header with `http::uri::Authority`, and that frames have at most the default size.
//! - `call_executor` runs calls on the task of their connection. It assumes that hyper passes each call to
//!   the executor while the connection is polled, and that dropping a call resets its stream. It also relies
//!   on the points at which `FuturesUnordered` yields.
//! - `linger` closes a connection without a reset. It is needed as long as hyper drops the socket right after
//!   shutting it down.
//! - `opening` closes silent connections. It is needed as long as hyper starts its timers only after the
//!   preface.
//! - `unary` and `streaming` frame messages without tonic's buffers. Their headers, frames and trailers must
//!   equal tonic's. A unit test compares those of `streaming`.
//! - `unread` keeps large responses out of the library. It assumes that hyper polls a body only while its
//!   buffer has room, and asks for the body's size before the first frame.
//! - `incomplete` counts the messages that are arriving. It assumes that tonic polls a body only for the
//!   message that it decodes.
//!
//! Two places outside this folder need the same check:
//! - `api::connection` overrides hyper's limits on streams and resets, and enforces `grpc-timeout` as tonic's
//!   own server does.
//! - `proto::status` reads the errors of all three libraries to decide whether a request can have reached a
//!   node. Clients retry on that basis.
//!
//! Then run `cargo test --workspace --lib -- api:: client::`, `cargo test --test cli -- frames:: etcd` and
//! `make test-clients`. A workaround that has lost its effect fails no test, so also compare the results of
//! `cargo bench --bench versus_etcd` before and after.

mod authority;
pub mod call_executor;
pub mod incomplete;
mod linger;
mod opening;
pub mod streaming;
pub mod unary;
pub mod unread;
pub mod write_coalescing;

use tonic::Status;

/// Size of the prefix of each message: whether it is compressed, and its length (gRPC over HTTP2,
/// "Length-Prefixed-Message").
pub const PREFIX_BYTES: usize = 5;

/// Appends the prefix of an uncompressed message of `bytes`, and reserves room for the message.
pub fn begin_message(out: &mut Vec<u8>, bytes: usize) -> Result<(), Status> {
    let prefix = message_prefix(bytes)?;
    out.reserve(PREFIX_BYTES + bytes);
    out.extend(prefix);
    Ok(())
}

/// The prefix of an uncompressed message of `bytes`.
pub fn message_prefix(bytes: usize) -> Result<[u8; PREFIX_BYTES], Status> {
    let length = u32::try_from(bytes).map_err(|_| {
        Status::resource_exhausted(format!("the answer has {bytes} bytes, gRPC's limit is {}", u32::MAX))
    })?;
    let [a, b, c, d] = length.to_be_bytes();
    Ok([0, a, b, c, d])
}
