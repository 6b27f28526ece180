//! A node keeps to its budget of memory, and reports a lack of memory and a busy machine.

use std::time::Duration;

use axum::http::Request;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::metric;
use crate::harness::process::{
    Node, assert_has, component, directory, finish, memory_bytes, serve_command, write_file,
};
use crate::harness::wait::{SOON, Wait};
use crate::http::wire::send;
use crate::text::{guest_text, stored};

const MIB: u64 = 1 << 20;
const SMALL: [&str; 2] = ["--memory", "256MiB"];

fn private_bytes(node: &Node) -> u64 {
    memory_bytes(node.process.0.id(), "RssAnon")
}

fn findings(node: &Node) -> String {
    node.run(["doctor"]).text().to_owned()
}

#[test]
fn the_budget_is_the_flag_or_the_setting_and_never_more_than_the_computer_has() {
    let budget = |settings, flags: &[&str]| metric(&Node::configured(settings, flags), "memory_budget_bytes");
    assert_eq!(budget("memory_bytes = 314572800", &[]), 300 * MIB);
    assert_eq!(budget("memory_bytes = 314572800", &SMALL), 256 * MIB);
    assert_eq!(budget("", &["--memory", "1000000GiB"]), budget("", &[]));

    let folder = directory();
    let config = write_file(folder.path(), "node.toml", "memory_bytes = 512");
    for (option, value, parts) in [
        ("--memory", "512", ["512 B", "at least 256MiB"]),
        ("--memory", "much", ["is not a size", "512MiB"]),
        ("--config", &config, ["`memory_bytes` is 512", "from 268435456"]),
    ] {
        finish(serve_command(&folder.path().join("data")).args([option, value])).failed(2, &parts);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn small_stalled_bodies_stay_within_their_share_and_keep_no_call_out() {
    let node = Node::temporary(&SMALL).with_machine("chores", &component("chores"));
    let (before, path) = (private_bytes(&node), "/v1/machines/chores/add");
    let stall = async || {
        let socket = tokio::net::TcpStream::connect(&node.http).await.unwrap();
        let (client, connection) = h2::client::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        let mut streams = Vec::new();
        for _ in 0..250 {
            let request = Request::post(format!("http://{}{path}", node.http));
            let request = request.header("content-type", "application/json").body(()).unwrap();
            let (response, mut body) =
                client.clone().ready().await.unwrap().send_request(request, false).unwrap();
            body.send_data(Bytes::from(vec![b' '; 16_000]), false).unwrap();
            streams.push((response, body));
        }
        streams
    };
    // Without a limit, these take over 100 MiB. Twice the share holds fewer than 1,000 of them.
    let mut streams = Vec::new();
    for _ in 0..16 {
        streams.extend(stall().await);
    }
    let responses = FuturesUnordered::from_iter(streams.iter_mut().map(|(response, _)| response));
    let statuses = responses.take(3_000).map(|response| response.unwrap().status()).collect::<Vec<_>>();
    let statuses = tokio::time::timeout(Duration::from_secs(120), statuses).await.unwrap();
    assert!(statuses.iter().all(|status| *status == 503), "{statuses:?}");
    assert!(private_bytes(&node) < before + 50 * MIB, "{} bytes after {before}", private_bytes(&node));
    let call = send(&node.http, &format!("POST {path}"), &[], r#"{"key":1}"#);
    assert_eq!(call.ok(), "1");
}

#[test]
fn a_node_that_is_short_of_memory_shrinks_its_shares_says_so_and_serves_on() {
    let node = Node::configured("[guests]\nquery_fuel = 1000000000000", &SMALL).with_kv();
    assert!(!findings(&node).contains("memory is short"));
    let holding = "(drop (memory.grow (i32.const 3300)))
        (memory.fill (i32.const 131072) (i32.const 1) (i32.const 210000000))
        (loop $ever (br $ever)) (call $ok)";
    let module = write_file(node.directory(), "holding.wasm", stored(&guest_text("", "(call $ok)", holding)));
    let node = node.with_machine("holding", &module);
    std::thread::scope(|scope| {
        // It holds 200 MiB until its time limit.
        scope.spawn(|| node.run(["query", "holding", "x"]));
        SOON.until("the shares are at their least", || metric(&node, "memory_halvings") == 3);
        assert_has(&findings(&node), &["memory is short", "of the 256.00 MiB", "--memory"]);
        node.run(["kv", "put", "a", "1"]).ok();
    });
    SOON.until("the shares grow again", || metric(&node, "memory_halvings") < 3);
}

#[test]
fn a_machine_shows_the_share_of_its_core() {
    let node = Node::temporary(&[]).with_machine("chores", &component("chores")).with_kv();
    let share = |name| node.run(["machine", "show", name, "--json"]).json()["figures"]["core_share"].as_f64();
    SOON.until("it has worked for a second", || {
        node.run(["call", "chores", "work", "", "50000000"]).ok();
        share("chores") > Some(1.0 / 60.0)
    });
    assert!(share("kv").unwrap() < 1.0 / 60.0 && share("chores").unwrap() < 0.75);
    assert_has(node.run(["machine", "show", "chores"]).ok(), &["% busy in the last minute"]);
    assert!(metric(&node, "machine_busy_milliseconds_total{machine=\"chores\"}") >= 1_000);
}

#[test]
#[ignore = "keeps a core busy for a minute: make test-capacity"]
fn doctor_warns_of_a_machine_that_nearly_fills_its_core() {
    let node = Node::temporary(&[]).with_machine("chores", &component("chores"));
    node.run(["call", "chores", "plan", "", "50000000", "3", "true"]).ok();
    let wait = Wait::up_to(Duration::from_secs(180)).every_ms(1_000);
    let waited = wait.until("doctor warns", || findings(&node).contains("one core"));
    assert!(waited > Duration::from_secs(40), "{waited:?}");
    assert_has(&findings(&node), &["chores (", "docs/splitting.md"]);
}
