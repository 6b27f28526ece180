//! Tests of the handshake: which nodes are accepted or rejected, and what invalid input does.

use std::io::{Read, Write};

use bytes::BytesMut;

use super::*;
use crate::net::frame::{self, FrameKind};
use crate::net::handshake::{Hello, Purpose};

async fn turned_away(one: NetConfig, two: NetConfig) -> HandshakeRefusal {
    let [(host, one), (other, two)] = pair(one, two).await;
    let (by, refusal) = host.wait("the refusal", |seen| seen.turned_away.first().cloned()).await;
    assert_eq!(by, TWO);
    let trouble = until("the trouble", || peer(&one, TWO).trouble).await;
    assert!(trouble.contains(&refusal.to_string()), "{trouble:?} does not contain {refusal:?}");
    // The node tries again, but its host is notified once.
    until("another attempt", || (two.counters().greetings_refused >= 3).then_some(())).await;
    assert_eq!(host.seen.lock().turned_away.len(), 1);
    one.send(vec![numbered(TWO, 1, 1)]);
    assert!(other.seen.lock().messages.is_empty());
    refusal
}

#[test]
fn a_node_of_another_cluster_is_turned_away() {
    run(async {
        let refusal = turned_away(NetConfig { cluster: 0xc2, ..config(ONE) }, config(TWO)).await;
        assert_eq!(refusal, HandshakeRefusal::OtherCluster { ours: 0xc2, theirs: 0xc1 });
    });
}

#[test]
fn an_unexpected_node_identifies_itself() {
    run(async {
        let refusal = turned_away(config(ONE), config(NodeId(3))).await;
        assert_eq!(refusal, HandshakeRefusal::OtherNode { expected: TWO, found: NodeId(3) });
    });
}

#[test]
fn a_removed_node_is_disconnected_and_refused_with_the_reason_when_it_returns() {
    run(async {
        let [(host, one), (other, two)] = pair(config(ONE), config(TWO)).await;
        connected(&one, TWO).await;
        other.removed.lock().push(ONE);
        two.locate(ONE, None);
        let (by, refusal) = host.wait("the refusal", |seen| seen.turned_away.first().cloned()).await;
        assert_eq!(
            (by, refusal),
            (TWO, HandshakeRefusal::Removed("node 1 was removed from the cluster".into()))
        );
        // Once the node is admitted again, it connects by itself. Another refusal is reported again.
        other.removed.lock().clear();
        connected(&one, TWO).await;
        other.removed.lock().push(ONE);
        two.locate(ONE, Some(one.advertised().to_owned()));
        two.locate(ONE, None);
        host.wait("the second refusal", |seen| (seen.turned_away.len() == 2).then_some(())).await;
    });
}

/// Encodes a greeting as another process could send it.
fn hello(change: impl FnOnce(&mut Hello)) -> Vec<u8> {
    let me =
        Identity { cluster: CLUSTER, node: ONE, incarnation: 1, frame_bytes_max: 1 << 20, age: 1, life: 1 };
    let mut hello = me.hello(TWO, Purpose::Link);
    change(&mut hello);
    let mut out = BytesMut::from(&handshake::MAGIC[..]);
    frame::put(&mut out, FrameKind::Greeting, &hello);
    out.to_vec()
}

/// Sends bytes to a node, and reads until the node closes the connection. Returns false if it has not done so
/// after a long time, which is still shorter than its timeout for silence.
async fn send_raw(net: &Net, bytes: Vec<u8>) -> (Vec<u8>, bool) {
    const LONG_MS: u64 = 5_000;
    let address = net.address();
    let answer = tokio::task::spawn_blocking(move || {
        let clock = Clock::start();
        let mut stream = std::net::TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        // The node may close the connection before everything is written.
        let _ = stream.write_all(&bytes);
        let (mut answer, mut buffer) = (Vec::new(), [0; 4_096]);
        while clock.now().monotonic_ms < LONG_MS {
            match stream.read(&mut buffer) {
                Ok(0) => return (answer, true),
                Ok(bytes) => answer.extend(&buffer[..bytes]),
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                Err(_) => return (answer, true),
            }
        }
        (answer, false)
    });
    answer.await.unwrap()
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

#[test]
fn another_version_is_turned_away_with_both_numbers() {
    run(async {
        let (_, two) = start(config(TWO)).await;
        let (answer, closed) = send_raw(&two, hello(|hello| hello.version = 77)).await;
        assert!(closed && contains(&answer, "speaks version 77"), "{answer:?}");
        let (answer, closed) = send_raw(&two, hello(|hello| hello.purpose = 77)).await;
        assert!(closed && contains(&answer, "unknown purpose 77"), "{answer:?}");
    });
}

#[test]
fn a_release_that_is_too_old_learns_the_way_forward() {
    run(async {
        let (_, two) = start(config(TWO)).await;
        let (answer, closed) = send_raw(&two, hello(|hello| hello.newest_version = 10)).await;
        let parts = ["too old for a rolling upgrade", "up to 10", "cluster finalize", "stop all nodes"];
        assert!(closed && parts.iter().all(|part| contains(&answer, part)), "{answer:?}");
    });
}

#[test]
fn garbage_closes_its_own_connection_and_nothing_else() {
    run(async {
        let [(_, one), (host, two)] = pair(config(ONE), config(TWO)).await;
        connected(&one, TWO).await;
        let frame_of = |kind: u8, payload: &[u8]| {
            let mut bytes = BytesMut::new();
            let open = frame::begin(&mut bytes);
            bytes.extend_from_slice(payload);
            open.end(&mut bytes, FrameKind::Heartbeat);
            // The checksum is still that of the previous kind.
            bytes[4] = kind;
            bytes.to_vec()
        };
        let mut damaged = hello(|_| {});
        damaged[20] ^= 1;
        let as_three = || hello(|hello| hello.from = 3);
        let garbage: Vec<(&str, Vec<u8>)> = vec![
            ("http", b"GET / HTTP/1.1\r\n\r\n".to_vec()),
            ("zeros", vec![0; 100_000]),
            ("a damaged greeting", damaged),
            ("a long greeting", [&handshake::MAGIC[..], &[255; 4], &[1]].concat()),
            ("silence", Vec::new()),
            ("half a greeting", hello(|_| {})[..30].to_vec()),
            ("an unknown kind", [as_three(), frame_of(99, b"")].concat()),
            ("a wrong sum", [as_three(), frame_of(FrameKind::Messages as u8, b"x")].concat()),
            ("a length over the limit", [as_three(), vec![255, 255, 255, 255, 5]].concat()),
            ("a second greeting", [as_three(), hello(|_| {})[8..].to_vec()].concat()),
        ];
        for (label, bytes) in garbage {
            let (_, closed) = send_raw(&two, bytes).await;
            assert!(closed, "the connection is still open after {label}");
        }
        // A connection that has timed out is closed before it is counted.
        until("six greetings are refused", || (two.counters().greetings_refused == 6).then_some(())).await;
        one.send(vec![numbered(TWO, 1, 8)]);
        assert_eq!(number_of(&host.wait_for_messages(1).await[0].2), 8);
        assert_eq!(peer(&one, TWO).connects, 1, "the valid connection was closed");
    });
}

#[test]
fn a_newer_connection_of_a_node_takes_the_place_of_its_older_one() {
    run(async {
        // The older connection must not end because of silence.
        let (_, two) = start(NetConfig { silent_after_ms: 600_000, ..config(TWO) }).await;
        let address = two.address();
        let first = tokio::task::spawn_blocking(move || {
            let mut stream = std::net::TcpStream::connect(address).unwrap();
            stream.write_all(&hello(|_| {})).unwrap();
            stream.set_read_timeout(Some(DEADLINE)).unwrap();
            let mut welcome = [0; frame::HEADER_BYTES];
            stream.read_exact(&mut welcome).unwrap();
            assert_eq!(welcome[4], FrameKind::Welcome as u8);
            stream
        });
        let mut first = first.await.unwrap();
        let (_, closed) = send_raw(&two, hello(|hello| hello.incarnation = 2)).await;
        assert!(!closed, "the newer connection was closed");
        let ended = tokio::task::spawn_blocking(move || first.read_to_end(&mut Vec::new()).is_ok());
        assert!(ended.await.unwrap(), "the older connection is still open");
    });
}

#[test]
fn a_busy_address_and_a_wildcard_address_are_named_in_the_error() {
    run(async {
        let (_, one) = start(config(ONE)).await;
        let address = one.address().to_string();
        let start = |config| Net::start(config, TestHost::new());
        let same = NetConfig { listen: address.clone(), ..config(TWO) };
        let message = start(same).await.err().expect("the address is in use").to_string();
        assert!(message.contains(&address), "{message}");
        let all = NetConfig { listen: "0.0.0.0:0".into(), ..config(TWO) };
        let message = start(all.clone()).await.err().expect("a wildcard cannot be advertised").to_string();
        assert!(message.contains("0.0.0.0:0") && message.contains("advertise"), "{message}");
        let named = NetConfig { advertise: Some("node-two:7".into()), ..all };
        assert_eq!(start(named).await.unwrap().advertised(), "node-two:7");
    });
}

#[test]
fn a_node_sends_its_rollback_count_when_it_connects_and_when_the_count_grows() {
    run(async {
        let [(_, one), (host, _two)] = pair(NetConfig { age: 7, ..config(ONE) }, config(TWO)).await;
        connected(&one, TWO).await;
        one.set_rollback_count(8);
        assert_eq!(one.age().age, 8);
        let ages = host.wait("the ages", |seen| (seen.ages.len() >= 2).then(|| seen.ages.clone())).await;
        assert_eq!(ages[..2], [(ONE, 7), (ONE, 8)]);
        // A node that is no longer admitted is disconnected.
        host.removed.lock().push(ONE);
        one.set_rollback_count(9);
        until("the end of the connection", || (!peer(&one, TWO).connected).then_some(())).await;
    });
}

#[test]
fn a_node_is_reachable_only_at_its_own_address() {
    run(async {
        let ((_, one), (_, two)) = (start(config(ONE)).await, start(config(TWO)).await);
        one.check_reachable(TWO, two.advertised()).await.unwrap();
        let error = one.check_reachable(TWO, one.advertised()).await.unwrap_err();
        assert!(
            matches!(&error, Error::FailedPrecondition(why) if why.contains(one.advertised())),
            "{error:?}"
        );
        let address = two.advertised().to_owned();
        two.shutdown().await;
        let error = one.check_reachable(TWO, &address).await.unwrap_err();
        assert!(matches!(&error, Error::Unavailable(why) if why.contains("--advertise")), "{error:?}");
    });
}
