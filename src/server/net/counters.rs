//! Traffic counters of the connections between nodes, for metrics and `status`.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::id::{ClusterVersion, NodeId};

/// The counters of all connections.
#[derive(Clone, Debug, Default)]
pub struct NetCounters {
    /// The nodes whose address is known, in the order of their ids.
    pub peers: Vec<PeerCounters>,
    /// Bytes of files sent to peers.
    pub bulk_sent_bytes: u64,
    /// Bytes of files received from peers.
    pub bulk_received_bytes: u64,
    /// Messages dropped because the address of their node is not known.
    pub unlocated_dropped: u64,
    /// Connections that this node rejected, or that did not complete the handshake.
    pub greetings_refused: u64,
}

/// The state and the counters of the connections to and from one node.
#[derive(Clone, Debug)]
pub struct PeerCounters {
    /// The node.
    pub node: NodeId,
    /// The node's address.
    pub address: String,
    /// Whether this node is connected to it.
    pub connected: bool,
    /// The newest cluster version that it supports, as of the last connection to it.
    pub newest_version: ClusterVersion,
    /// If not connected, the reason.
    pub trouble: Option<String>,
    /// Milliseconds since data arrived from the node, or since its address was set.
    pub heard_ms_ago: u64,
    /// Whether the node was reported as silent, and nothing has arrived from it since.
    pub silent: bool,
    /// Frames written to it.
    pub frames_sent: u64,
    /// Bytes written to it.
    pub bytes_sent: u64,
    /// Frames read from it.
    pub frames_received: u64,
    /// Bytes read from it.
    pub bytes_received: u64,
    /// Messages to it that were dropped: over the queue's limit, or without a connection.
    pub messages_dropped: u64,
    /// Connections made to it.
    pub connects: u64,
    /// Bytes queued for it.
    pub queued_bytes: u64,
    /// Requests to it that wait for a response.
    pub asks_under_way: u64,
}

/// Traffic counters of one node.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    pub(super) frames_sent: AtomicU64,
    pub(super) bytes_sent: AtomicU64,
    pub(super) frames_received: AtomicU64,
    pub(super) bytes_received: AtomicU64,
    pub(super) messages_dropped: AtomicU64,
    pub(super) connects: AtomicU64,
}

impl Traffic {
    pub(super) fn sent(&self, bytes: usize) {
        self.bytes_sent.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn frame_sent(&self) {
        self.frames_sent.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn received(&self, frames: u64, bytes: u64) {
        self.frames_received.fetch_add(frames, Ordering::Relaxed);
        self.bytes_received.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn dropped(&self, messages: u64) {
        if messages > 0 {
            self.messages_dropped.fetch_add(messages, Ordering::Relaxed);
        }
    }
}
