//! Connections whose client's certificate expires while they are open.

use futures_util::future::join_all;
use statehouse::client::Client;
use statehouse::messages::KeySpan;
use statehouse::tls::TlsFiles;

use super::*;
use crate::grpc::{node_with_sum, number};
use crate::harness::process::LoggedProcess;

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_certificate_ends_its_streams_and_a_renewed_one_loses_no_command() {
    let (files, data) = (directory(), directory());
    drop(node_with_sum(&data).await);
    let authority = Authority::new(files.path(), "all");
    let (ca, (cert, key)) = (text(&authority.file), authority.issue("node", &["127.0.0.1"]));
    let node = Node::serve(data.path(), &["--cert", text(&cert), "--key", text(&key), "--client-ca", ca]);
    let as_node = ["--ca", ca, "--client-cert", text(&cert), "--client-key", text(&key)];
    run_at(&node.client, &as_node, &["machine", "create", "kv", "--module", "builtin:kv"]).ok();

    let end = time::OffsetDateTime::now_utc() + time::Duration::seconds(15);
    let users = ["ann", "bob"].map(|name| authority.issue_with(name, &[], |params| params.not_after = end));
    let [ann, bob] = users.clone().map(|(cert, key)| {
        let files = TlsFiles { certificate: Some(cert), key: Some(key), authorities: vec![ca.into()] };
        Client::secure([&node.client], files).unwrap()
    });
    let ann = ann.with_timeout(Duration::from_secs(5));
    let mut watch = ann.kv("kv").watch(KeySpan::all()).await.unwrap();
    let mut curl = Command::new("curl");
    curl.args(["-sSN", "--cacert", ca, "--cert", text(&users[0].0), "--key", text(&users[0].1)]);
    curl.arg(format!("https://{}/v1/machines/kv/-/events", node.http));
    let mut events = LoggedProcess::spawn(&mut curl, directory());
    let bob = bob.with_timeout(TIMEOUT);
    bob.status().await.unwrap();
    authority.issue("bob", &[]);

    let add = async |amount: &'static str| {
        let applied = match bob.apply("sum", amount).await {
            // `apply` tries a node once, and may meet the closing connection. The sum checks this claim.
            Err(why) if why.to_string().contains("did not process") => bob.apply("sum", amount).await,
            applied => applied,
        };
        number(&applied.unwrap().outcome)
    };
    let (begun, mut sum) = (Instant::now(), 0);
    while events.process.0.try_wait().unwrap().is_none() {
        assert!(begun.elapsed() < TIMEOUT, "the event stream outlives its certificate");
        sum += join_all(["1"; 4].map(add)).await.len() as i64;
    }
    assert!(time::OffsetDateTime::now_utc() > end, "{}", events.output());
    assert!(events.output().contains("event: ready"), "{}", events.output());
    assert_eq!(add("0").await, sum);
    let ended = tokio::time::timeout(TIMEOUT, watch.next()).await.expect("the watch ends");
    for error in [ended.unwrap_err(), ann.apply("sum", "1").await.unwrap_err()] {
        assert!(error.to_string().contains("expired"), "{error}");
    }
}
