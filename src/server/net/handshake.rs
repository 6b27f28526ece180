//! The handshake, with which each connection between two nodes begins.
//!
//! The connecting node sends eight bytes that name the protocol, then a greeting: protocol version, cluster,
//! its own id, the id of the node that it expects, its incarnation, its address, the purpose of the
//! connection, and the newest cluster version that it supports. The other node accepts with a welcome, which
//! has its own newest cluster version, or sends a refusal with the reason and closes the connection.
//!
//! Newer releases may add fields to all messages between nodes. They send new kinds of messages only once the
//! cluster's version has risen, so that no node receives a kind that it does not know.
//!
//! Promises: all versions can read greetings and refusals, so that a mismatch is reported with both numbers;
//! until the welcome, neither side accepts more than a small frame from the other.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message;

use super::AdmissionError;
use super::frame::{self, FrameError, FrameKind};
use super::socket::{ConnectionError, Socket, payload_of, write_all};
use crate::id::{ClusterVersion, NodeId};

/// Version of the protocol after the handshake. Incremented with every change that the previous version would
/// not understand.
pub(super) const VERSION: u32 = 3;
/// The first bytes of every connection.
pub(super) const MAGIC: [u8; 8] = *b"\x8fSHpeer\n";
/// The largest payload in the handshake.
pub(super) const PAYLOAD_BYTES_MAX: usize = 4 << 10;
/// How TLS begins to reject a greeting, read as the length of a frame.
const TLS_ALERT: usize = 0x0315;
/// Longer reasons are cut to this length.
const TEXT_CHARS_MAX: usize = 800;

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u32)]
pub(super) enum Purpose {
    /// Messages and requests: one connection for each pair of nodes and direction.
    Link = 1,
    /// The transfer of one file.
    Bulk = 2,
}

/// The request of the handshake.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Hello {
    #[prost(uint32, tag = "1")]
    pub(super) version: u32,
    #[prost(fixed64, tag = "2")]
    pub(super) cluster: u64,
    #[prost(fixed64, tag = "3")]
    pub(super) from: u64,
    #[prost(fixed64, tag = "4")]
    pub(super) to: u64,
    /// Identifies the process: drawn at random when it starts.
    #[prost(fixed64, tag = "5")]
    pub(super) incarnation: u64,
    #[prost(uint32, tag = "6")]
    pub(super) purpose: u32,
    /// The largest frame that the connecting node accepts.
    #[prost(uint64, tag = "7")]
    pub(super) frame_bytes_max: u64,
    /// The rollback counter of its data directory.
    #[prost(uint64, tag = "8")]
    pub(super) age: u64,
    /// The id of the life that the counter belongs to.
    #[prost(fixed64, tag = "9")]
    pub(super) life: u64,
    /// The newest cluster version that the node supports; 0 from the first release.
    #[prost(uint64, tag = "10")]
    pub(super) newest_version: u64,
    /// The address at which others reach the connecting node; empty from the first release.
    #[prost(string, tag = "11")]
    pub(super) address: String,
}

/// An increased rollback counter.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct AgeFrame {
    #[prost(uint64, tag = "1")]
    pub(super) age: u64,
}

/// The rollback counter with which a node connects. Other nodes use it to detect an old copy of the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataAge {
    /// Identifies the process: another number at each start.
    pub incarnation: u64,
    /// Identifies the life of the data: another number at each start that follows a life known to the
    /// cluster.
    pub life: u64,
    /// The counter. Durably incremented with each life, and while the node runs. A node whose counter was
    /// already reached in another life has an old copy of its data.
    pub age: u64,
}

impl Hello {
    /// The rollback counter of the connecting node.
    pub(super) fn data_age(&self) -> DataAge {
        DataAge { incarnation: self.incarnation, life: self.life, age: self.age }
    }

    /// The purpose; `None` if this version does not know it.
    pub(super) fn purpose(&self) -> Option<Purpose> {
        [Purpose::Link, Purpose::Bulk].into_iter().find(|&known| known as u32 == self.purpose)
    }
}

/// The response that accepts the connection.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct HelloResponse {
    /// The largest frame that the responding node accepts.
    #[prost(uint64, tag = "1")]
    pub(super) frame_bytes_max: u64,
    /// The newest cluster version that the node supports; 0 from the first release.
    #[prost(uint64, tag = "2")]
    pub(super) newest_version: u64,
    /// Identifies the responding process; 0 from the first release.
    #[prost(fixed64, tag = "3")]
    pub(super) incarnation: u64,
}

/// Why a peer rejected this node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeRefusal {
    /// The peer belongs to another cluster.
    #[error(
        "the peer belongs to cluster {theirs:016x}, and this node to {ours:016x}: an address or a data \
         directory is wrong. After `statehouse recover`, the other nodes join with an empty data directory"
    )]
    OtherCluster {
        /// This node's value.
        ours: u64,
        /// The peer's value.
        theirs: u64,
    },
    /// The peer speaks another version of the protocol.
    #[error(
        "the peer speaks version {theirs} of the peer protocol, and this node version {ours}: run the same \
         release on both"
    )]
    OtherVersion {
        /// This node's value.
        ours: u32,
        /// The peer's value.
        theirs: u32,
    },
    /// Another node answers at the peer's address.
    #[error("node {found} answers at this address instead of node {expected}, whose address has changed")]
    OtherNode {
        /// The expected node.
        expected: NodeId,
        /// The node that answers.
        found: NodeId,
    },
    /// The peer rejects this node for good, with this reason.
    #[error("{0}")]
    Removed(String),
    /// The peer rejects this node for now, with this reason: it is starting, or has too many connections.
    #[error("{0}")]
    Busy(String),
}

/// A refusal on the wire: a code, and the values that the codes need.
#[derive(Clone, PartialEq, Message)]
pub(super) struct RefusalFrame {
    #[prost(uint32, tag = "1")]
    code: u32,
    /// Version, cluster and id are those of the refusing node.
    #[prost(uint32, tag = "2")]
    version: u32,
    #[prost(fixed64, tag = "3")]
    cluster: u64,
    #[prost(fixed64, tag = "4")]
    node: u64,
    #[prost(string, tag = "5")]
    text: String,
}

const OTHER_CLUSTER: u32 = 1;
const OTHER_VERSION: u32 = 2;
const OTHER_NODE: u32 = 3;
const REMOVED: u32 = 4;
const BUSY: u32 = 5;
/// Cannot happen between nodes of the same version; reported by its text.
const UNKNOWN_PURPOSE: u32 = 6;

/// This node's identity in handshakes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Identity {
    pub(super) cluster: u64,
    pub(super) node: NodeId,
    /// Identifies the process: drawn at random when it starts.
    pub(super) incarnation: u64,
    pub(super) frame_bytes_max: usize,
    /// The rollback counter, and the life that it belongs to.
    pub(super) age: u64,
    pub(super) life: u64,
}

/// Why this node rejects a connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RejectReason {
    #[error("the connecting node belongs to cluster {theirs:016x}, and this node to {ours:016x}")]
    Cluster { theirs: u64, ours: u64 },
    #[error("the connecting node speaks version {theirs} of the peer protocol, and this node {VERSION}")]
    Version { theirs: u32 },
    #[error("the connecting node expects node {wanted}, and this is node {own}")]
    Node { wanted: NodeId, own: NodeId },
    #[error("the connection has the unknown purpose {0}")]
    Purpose(u32),
    #[error("{0}")]
    Removed(String),
    #[error("{0}")]
    Busy(String),
}

/// Fails if `node`, which supports versions up to `newest`, is too old to share a cluster with this release.
pub(super) fn check_release(node: NodeId, newest: ClusterVersion) -> Result<(), String> {
    if newest >= ClusterVersion::OLDEST {
        return Ok(());
    }
    Err(format!(
        "node {node} runs a release that is too old for a rolling upgrade to {0}: it supports cluster \
         versions up to {newest}, and {1} is needed. Upgrade all nodes to release 0.6.0 and run `statehouse \
         cluster finalize` first, or stop all nodes and start them with release {0}",
        env!("CARGO_PKG_VERSION"),
        ClusterVersion::OLDEST
    ))
}

impl From<AdmissionError> for RejectReason {
    fn from(why: AdmissionError) -> RejectReason {
        match why {
            AdmissionError::ForGood(why) => RejectReason::Removed(why),
            AdmissionError::ForNow(why) => RejectReason::Busy(why),
        }
    }
}

impl Identity {
    /// Creates the greeting for the node `to`.
    pub(super) fn hello(&self, to: NodeId, purpose: Purpose) -> Hello {
        Hello {
            version: VERSION,
            cluster: self.cluster,
            from: self.node.0,
            to: to.0,
            incarnation: self.incarnation,
            purpose: purpose as u32,
            frame_bytes_max: self.frame_bytes_max as u64,
            age: self.age,
            life: self.life,
            newest_version: ClusterVersion::NEWEST.0,
            address: String::new(),
        }
    }

    /// Checks that a greeting is meant for this node, and that the nodes are compatible.
    pub(super) fn check(&self, hello: &Hello) -> Result<Purpose, RejectReason> {
        if hello.version != VERSION {
            return Err(RejectReason::Version { theirs: hello.version });
        }
        if hello.cluster != self.cluster {
            return Err(RejectReason::Cluster { theirs: hello.cluster, ours: self.cluster });
        }
        if hello.to != self.node.0 {
            return Err(RejectReason::Node { wanted: NodeId(hello.to), own: self.node });
        }
        hello.purpose().ok_or(RejectReason::Purpose(hello.purpose))
    }

    /// The response that accepts a connection.
    pub(super) fn welcome(&self) -> HelloResponse {
        let (frame_bytes_max, newest_version) = (self.frame_bytes_max as u64, ClusterVersion::NEWEST.0);
        HelloResponse { frame_bytes_max, newest_version, incarnation: self.incarnation }
    }

    /// The response that rejects a connection, with the reason.
    pub(super) fn refusal(&self, objection: &RejectReason) -> RefusalFrame {
        let code = match objection {
            RejectReason::Cluster { .. } => OTHER_CLUSTER,
            RejectReason::Version { .. } => OTHER_VERSION,
            RejectReason::Node { .. } => OTHER_NODE,
            RejectReason::Removed(_) => REMOVED,
            RejectReason::Busy(_) => BUSY,
            RejectReason::Purpose(_) => UNKNOWN_PURPOSE,
        };
        let text = objection.to_string().chars().take(TEXT_CHARS_MAX).collect();
        RefusalFrame { code, version: VERSION, cluster: self.cluster, node: self.node.0, text }
    }

    /// Interprets the refusal of a peer. Returns `None` if its code is not known here.
    fn refused_by(&self, expected: NodeId, frame: RefusalFrame) -> Option<HandshakeRefusal> {
        Some(match frame.code {
            OTHER_CLUSTER => HandshakeRefusal::OtherCluster { ours: self.cluster, theirs: frame.cluster },
            OTHER_VERSION => HandshakeRefusal::OtherVersion { ours: VERSION, theirs: frame.version },
            OTHER_NODE => HandshakeRefusal::OtherNode { expected, found: NodeId(frame.node) },
            REMOVED => HandshakeRefusal::Removed(frame.text),
            BUSY => HandshakeRefusal::Busy(frame.text),
            _ => return None,
        })
    }
}

/// Why connecting to another node failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    #[error(transparent)]
    Trouble(#[from] ConnectionError),
    #[error("the peer rejected this node: {0}")]
    Refused(HandshakeRefusal),
    #[error("the peer rejected this node with the unknown code {code}: {text}")]
    RefusedStrangely { code: u32, text: String },
}

/// Sends the greeting and waits for the response. Has no deadline: the caller sets one.
pub(super) async fn greet(
    socket: &mut Socket,
    me: &Identity,
    advertised: &str,
    to: NodeId,
    purpose: Purpose,
    timeout: Duration,
) -> Result<HelloResponse, ConnectError> {
    let mut out = BytesMut::from(&MAGIC[..]);
    frame::put(&mut out, FrameKind::Greeting, &Hello { address: advertised.into(), ..me.hello(to, purpose) });
    write_all(socket.stream(), &out, timeout).await?;
    let frame = socket.frame().await.map_err(|error| match error {
        ConnectionError::Frame(FrameError::TooLong { bytes, .. }) if bytes & 0xffff == TLS_ALERT => {
            ConnectionError::Tls(
                "it uses TLS for nodes, and this one does not: give this one --join and a token of the \
                 cluster, or --peer-ca"
                    .into(),
            )
        }
        error => error,
    })?;
    match frame.kind {
        FrameKind::Welcome => Ok(decode("a handshake response", frame.payload)?),
        FrameKind::Refusal => {
            let refusal: RefusalFrame = decode("a handshake refusal", frame.payload)?;
            let (code, text) = (refusal.code, refusal.text.clone());
            Err(match me.refused_by(to, refusal) {
                Some(refusal) => ConnectError::Refused(refusal),
                None => ConnectError::RefusedStrangely { code, text },
            })
        }
        other => Err(ConnectionError::Misplaced(other).into()),
    }
}

/// Waits for the greeting of a connecting node. Has no deadline: the caller sets one.
pub(super) async fn receive(socket: &mut Socket) -> Result<Hello, ConnectionError> {
    if socket.raw(MAGIC.len()).await? != MAGIC {
        return Err(ConnectionError::OtherProtocol);
    }
    decode("a handshake request", payload_of(socket.frame().await?, FrameKind::Greeting)?)
}

/// Decodes a message. The error calls it `expected`.
pub(super) fn decode<M: Message + Default>(
    expected: &'static str,
    payload: Bytes,
) -> Result<M, ConnectionError> {
    M::decode(payload).map_err(|error| ConnectionError::Malformed { expected, error })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: Identity =
        Identity { cluster: 7, node: NodeId(1), incarnation: 5, frame_bytes_max: 1 << 20, age: 1, life: 1 };
    const OTHER: Identity = Identity { cluster: 7, node: NodeId(2), incarnation: 6, ..ME };

    #[test]
    fn each_rejection_reaches_the_peer_as_the_matching_refusal() {
        let hello = OTHER.hello(ME.node, Purpose::Link);
        assert_eq!(ME.check(&hello), Ok(Purpose::Link));
        let removed = "node 2 was removed";
        let cases = [
            (
                ME.check(&Hello { cluster: 8, ..hello.clone() }),
                HandshakeRefusal::OtherCluster { ours: 8, theirs: 7 },
            ),
            (
                ME.check(&Hello { version: 9, cluster: 8, ..hello.clone() }),
                HandshakeRefusal::OtherVersion { ours: VERSION, theirs: VERSION },
            ),
            (
                ME.check(&Hello { to: 3, ..hello.clone() }),
                HandshakeRefusal::OtherNode { expected: NodeId(3), found: NodeId(1) },
            ),
            (Err(RejectReason::Removed(removed.into())), HandshakeRefusal::Removed(removed.into())),
            (Err(RejectReason::Busy("full".into())), HandshakeRefusal::Busy("full".into())),
        ];
        for (checked, expected) in cases {
            let frame = ME.refusal(&checked.unwrap_err());
            let frame = RefusalFrame::decode(&frame.encode_to_vec()[..]).unwrap();
            let greeter = Identity { cluster: 8, ..OTHER };
            assert_eq!(greeter.refused_by(NodeId(3), frame), Some(expected));
        }
        let objection = ME.check(&Hello { purpose: 9, ..hello }).unwrap_err();
        assert_eq!(OTHER.refused_by(ME.node, ME.refusal(&objection)), None);
        let unknown = RefusalFrame { code: 99, ..RefusalFrame::default() };
        assert_eq!(OTHER.refused_by(ME.node, unknown), None);
    }

    #[test]
    fn a_refusal_fits_the_size_limit_of_the_handshake() {
        let frame = ME.refusal(&RejectReason::Removed("\u{10ffff}".repeat(5_000)));
        assert!(frame.encoded_len() <= PAYLOAD_BYTES_MAX, "{}", frame.encoded_len());
    }
}
