//! Reads and writes while commands are killed, leaders fail, and machines change.

use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use statehouse::Client;
use statehouse_internal_client::messages::tables::{KeyValue, WriteRequest};

use super::*;
use crate::harness::cluster::ThreeNodes;
use crate::harness::process::{Process, wait};
use crate::repetitions::proxy;

#[test]
fn an_import_that_was_killed_after_any_request_is_finished_by_its_repetition() {
    let node = shop();
    let file = write_file(node.directory(), "lots.csv", lots(1..351));
    let mut counts = Vec::new();
    for response in 1.. {
        let mut import =
            node.command(["table", "import", "shop", "lots", &file, "--ignore=key", "--first-id=1"]);
        if !proxy::interrupt(&mut import, &node.client, response) {
            break;
        }
        counts.push(status(&node, "lots")["rows"].clone());
    }
    assert!(counts.contains(&json!(100)), "{counts:?}");
    assert_eq!(table(&node, "export lots --format csv").text(), lots(1..351));
}

#[test]
fn a_write_that_is_retried_after_a_failover_does_not_undo_a_later_one() {
    let mut three = ThreeNodes::start_empty(&[]);
    three.create("shop", &component("lots"));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let write = runtime.spawn(async move {
        let rows = vec![KeyValue { key: r#"["a",1]"#.into(), value: "\"first\"".into() }];
        let request =
            WriteRequest { machine: "shop".into(), table: "notes".into(), rows, ..Default::default() };
        Client::new([address]).unwrap().with_timeout(Duration::from_secs(600)).put_rows(request).await
    });
    let pass_on = |node: &Node, held_response: i64| {
        let (client, _) = listener.accept().ok()?;
        let (node, left) = (TcpStream::connect(&node.client).unwrap(), AtomicI64::new(held_response));
        proxy::connect(client.try_clone().unwrap(), node, Arc::new(left)).unwrap();
        Some(client)
    };
    let mut held = Vec::new();
    WAIT.until("the write is applied, and its answer lost", || {
        held.extend(pass_on(three.node(0), 1));
        table(three.node(1), "rows notes a,1").code == 0
    });
    three.kill(0);
    assert_eq!(table(three.node(1), "put notes a,1 later").ok(), "changed");
    held.iter().for_each(|client| drop(client.shutdown(std::net::Shutdown::Both)));
    WAIT.until("the retry is answered", || pass_on(three.node(2), i64::MAX).is_none() && write.is_finished());
    assert_eq!(runtime.block_on(write).unwrap().unwrap().added, 1);
    assert_has(table(three.node(2), "rows notes a,1").ok(), &["later"]);
}

#[test]
fn an_export_has_one_state_at_any_node_or_says_that_it_broke_off() {
    let mut three = ThreeNodes::start_empty(&[]);
    three
        .node(0)
        .run(["machine", "create", "shop", "--module", &component("lots"), "--replicas=1", "--timeout=600"])
        .ok();
    // Several pages, each of which is more than a pipe holds.
    let file = lots(1..13).replace("Lot", &"x".repeat(200_000));
    piped(three.node(0), "import lots", &file).ok();
    let begin = |node: &Node| {
        let mut export = node.command(["table", "export", "shop", "lots", "--format=csv"]);
        let mut process = Process(export.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap());
        process.0.stdout.as_mut().unwrap().read_exact(&mut [0; HEADER.len()]).unwrap();
        process
    };
    let finish = |mut process: Process| {
        let rest = std::io::read_to_string(process.0.stdout.take().unwrap()).unwrap();
        (wait(&mut process.0).code(), format!("{HEADER}{rest}"))
    };
    let (exports, broken) = (Vec::from_iter(three.running().map(begin)), begin(three.node(0)));
    table(three.node(1), "delete lots 11").ok();
    table(three.node(2), "put lots 12 title=new").ok();
    assert!(exports.into_iter().map(finish).all(|(code, text)| code == Some(0) && text == file));
    three.node(0).run(["machine", "delete", "shop", "--yes"]).ok();
    let (code, text) = finish(broken);
    assert_eq!((code, text.lines().last()), (Some(1), Some("error: this export is incomplete")));
    // The abandoned snapshot does not hold up its node.
    (0..3).for_each(|number| drop(three.take(number).stop()));
}
