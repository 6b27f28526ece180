//! Settings of the connections between nodes, with defaults.

use crate::error::Error;
use crate::id::NodeId;
use crate::tls::TlsFiles;

/// Settings of the connections between nodes. All nodes of a cluster should have the same limits; where they
/// differ, the smaller frame size and the receiver's other limits apply.
#[derive(Clone, Debug)]
pub struct NetConfig {
    /// The cluster's id. Nodes of other clusters are rejected.
    pub cluster: u64,
    /// This node's id.
    pub node: NodeId,
    /// This node's rollback counter; see [`DataAge`](super::DataAge).
    pub age: u64,
    /// The id of the life that the counter belongs to.
    pub life: u64,
    /// The address to listen on, as `host:port`. With port 0, the system chooses the port.
    pub listen: String,
    /// The address that is advertised to other nodes, as `host:port`. By default, the one that the node
    /// listens on.
    pub advertise: Option<String>,
    /// This node's certificate, and the authorities from which other nodes must have theirs. `None`:
    /// connections are not encrypted.
    pub tls: Option<TlsFiles>,
    /// With TLS, the certificates of nodes must have one of these names. Empty: any name is allowed.
    pub peer_names: Vec<String>,
    /// The largest frame that is accepted. A log entry, a request and a response must each fit into a frame;
    /// longer appends are split. The largest batch, command or query has a little more than 16 MiB.
    pub frame_bytes_max: usize,
    /// Limit of the bytes queued for one peer. Messages over it are dropped and counted; Raft sends them
    /// again.
    pub queue_bytes_max: usize,
    /// A connection on which nothing was sent for this long carries a keepalive.
    pub beat_ms: u64,
    /// A node is silent when nothing has arrived from it for this long. A connection on which nothing arrives
    /// for this long is closed. At least three times `beat_ms`.
    pub silent_after_ms: u64,
    /// Timeout for connecting, including the handshake.
    pub connect_timeout_ms: u64,
    /// Limit of the requests in flight to one peer, and of those from one peer.
    pub asks_max: usize,
    /// Limit of their bytes in total.
    pub ask_bytes_max: usize,
    /// Rate limit for all files together that this node sends; 0: no limit.
    pub bulk_bytes_per_s: u64,
    /// Limit of the files that this node sends at the same time.
    pub bulk_streams_max: usize,
    /// A file transfer without progress for this long is aborted.
    pub bulk_patience_ms: u64,
}

impl NetConfig {
    /// Returns the defaults.
    pub fn new(cluster: u64, node: NodeId, listen: impl Into<String>) -> NetConfig {
        NetConfig {
            cluster,
            node,
            age: 0,
            life: 0,
            listen: listen.into(),
            advertise: None,
            tls: None,
            peer_names: Vec::new(),
            frame_bytes_max: 32 << 20,
            queue_bytes_max: 64 << 20,
            beat_ms: 300,
            silent_after_ms: 1_000,
            connect_timeout_ms: 2_000,
            asks_max: 4_096,
            ask_bytes_max: 64 << 20,
            bulk_bytes_per_s: 256 << 20,
            bulk_streams_max: 8,
            bulk_patience_ms: 30_000,
        }
    }

    /// Checks that the settings are consistent. The error lists all problems at once.
    pub(super) fn check(&self) -> Result<(), Error> {
        const FRAME_BYTES_MIN: usize = 64 << 10;
        const FRAME_BYTES_MAX: usize = 1 << 30;
        let mut wrong = Vec::new();
        if !(FRAME_BYTES_MIN..=FRAME_BYTES_MAX).contains(&self.frame_bytes_max) {
            wrong.push(format!(
                "frame_bytes_max is {}, and must be from {FRAME_BYTES_MIN} to {FRAME_BYTES_MAX}",
                self.frame_bytes_max
            ));
        }
        if self.beat_ms == 0 || self.silent_after_ms < self.beat_ms.saturating_mul(3) {
            wrong.push(format!(
                "silent_after_ms is {} and beat_ms is {}: beat_ms must be at least 1, and silent_after_ms at \
                 least three times beat_ms",
                self.silent_after_ms, self.beat_ms
            ));
        }
        let never_zero = [
            ("queue_bytes_max", self.queue_bytes_max as u64),
            ("connect_timeout_ms", self.connect_timeout_ms),
            ("asks_max", self.asks_max as u64),
            ("ask_bytes_max", self.ask_bytes_max as u64),
            ("bulk_streams_max", self.bulk_streams_max as u64),
            ("bulk_patience_ms", self.bulk_patience_ms),
        ];
        for (name, _) in never_zero.iter().filter(|(_, value)| *value == 0) {
            wrong.push(format!("{name} is 0, and must be at least 1"));
        }
        if wrong.is_empty() { Ok(()) } else { Err(Error::Invalid(wrong.join("; "))) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_valid_and_all_mistakes_are_reported_at_once() {
        let good = NetConfig::new(1, NodeId(2), "127.0.0.1:0");
        good.check().unwrap();
        let bad = NetConfig { frame_bytes_max: 1, silent_after_ms: 500, asks_max: 0, ..good };
        let message = bad.check().unwrap_err().to_string();
        for part in ["frame_bytes_max is 1", "silent_after_ms is 500", "beat_ms is 300", "asks_max is 0"] {
            assert!(message.contains(part), "{part:?} is not in {message:?}");
        }
    }
}
