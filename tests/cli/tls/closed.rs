//! Clusters that are founded once, and closed by their own authority. These nodes listen on loopback;
//! `tests/closed/run` follows the manual on a network.

use std::fs;
use std::path::Path;

use statehouse::Client;

use super::{WAIT, curl, run_at, text};
use crate::harness::cluster::{ThreeNodes, ports, serve_with_kv, wait_for_replicas};
use crate::harness::process::{
    Done, Node, assert_has, directory, found_closed, offline, run_with, write_file,
};
use crate::operations::{serve, start};

fn admin_token(data: &Path) -> String {
    fs::read_to_string(data.join("admin-token")).unwrap()
}

fn run_as(node: &Node, token: &str, line: &str) -> Done {
    run_with(node.command(line.split(' ')).env("STATEHOUSE_TOKEN", token), b"")
}

/// Starts the node `a` of a new closed cluster, and returns it with its administrator's token.
fn closed(root: &Path, arguments: &[&str]) -> (Node, String) {
    found_closed(&root.join("a"));
    (start(root, "a", arguments), admin_token(&root.join("a")))
}

#[test]
fn a_node_that_has_lost_its_volume_begins_no_second_cluster() {
    let root = directory();
    let data = root.path().join("a");
    let init = || offline(&["init", "--data-dir", text(&data)]);
    init().ok();
    init().failed(1, &["founded once"]);
    run_with(&mut serve(root.path(), "a", &["--join", "127.0.0.1:1"]), b"").failed(2, &["cannot join"]);
    let node = start(root.path(), "a", &[]);
    node.run(["kv", "put", "colour", "green"]).ok();
    node.stop();
    init().failed(1, &["founded once"]);

    // With the command line of the first start, also that of a cluster from before `init`.
    let volume = root.path().join("unmounted");
    fs::rename(&data, &volume).unwrap();
    for option in [None, Some("--bootstrap")] {
        let line = format!("statehouse init --data-dir {}", data.display());
        run_with(serve(root.path(), "a", &[]).args(option), b"").failed(1, &["mount its volume", &line]);
    }

    fs::remove_dir_all(&data).unwrap();
    fs::rename(&volume, &data).unwrap();
    assert!(!data.join("founding").exists());
    assert_eq!(start(root.path(), "a", &[]).run(["kv", "get", "colour"]).ok(), "green");
}

#[test]
fn init_leaves_a_directory_with_other_files_alone() {
    let root = directory();
    write_file(root.path(), "notes.txt", "mine");
    offline(&["init", "--data-dir", text(root.path())]).failed(1, &["notes.txt"]);
    assert_eq!(root.path().read_dir().unwrap().count(), 1);
}

#[test]
fn one_token_connects_a_client_and_lets_a_node_join() {
    let root = directory();
    let (a, token) = closed(root.path(), &["--hosts", "balancer.example"]);
    run_as(&a, &token, "kv put colour green").ok();
    let ca = write_file(root.path(), "ca.pem", run_as(&a, &token, "auth ca").text());
    a.run(["kv", "get", "colour"]).failed(1, &["needs TLS"]);
    a.run(["kv", "get", "colour", "--ca", &ca]).failed(1, &["this cluster has users"]);
    run_as(&a, &token[..token.len() - 20], "kv get colour").failed(1, &["cut short"]);

    // A token that is made with this one carries the authority too, and HTTP takes it whole.
    for line in [
        "role add monitoring",
        "role grant monitoring monitor",
        "user add ann --role monitoring --no-password",
    ] {
        run_as(&a, &token, line).ok();
    }
    let ann = run_as(&a, &token, "token create ann").ok().to_owned();
    assert_has(run_as(&a, &ann, "auth status").ok(), &["the user ann"]);
    let (bearer, balancer) = (format!("authorization: Bearer {ann}"), format!("::{}", a.http));
    let metrics = curl(&[
        "--cacert",
        &ca,
        "-H",
        &bearer,
        "--connect-to",
        &balancer,
        "https://balancer.example/metrics",
    ]);
    assert_has(metrics.ok(), &["statehouse_"]);

    // Only an administrator gets the authority's key.
    let joining = |token: &str| {
        let mut command = serve(root.path(), "b", &["--join", &a.client]);
        command.env("STATEHOUSE_TOKEN", token);
        command
    };
    run_with(&mut joining(&ann), b"").failed(1, &["cannot get the cluster's authority", "administer"]);
    assert!(!root.path().join("b/tls").exists());
    let b = Node::start(&mut joining(&token));
    let file = root.path().join("b/admin-token");
    assert_eq!(b.run(["kv", "get", "colour", "--token-file", text(&file)]).ok(), "green");
    assert!(!run_as(&b, &token, "doctor").text().contains("peer port"));

    // The files follow a revocation, and a member starts with a token that has ended, or is gone.
    run_as(&a, &token, "token revoke root").ok();
    run_as(&b, &token, "kv get colour").failed(1, &["revoked"]);
    WAIT.until("the file has a new token", || {
        b.run(["auth", "status", "--token-file", text(&file)]).code == 0
    });
    b.stop();
    Node::start(&mut joining(&token)).stop();
    let b = start(root.path(), "b", &["--join", &a.client, "--token-file", "/deleted/token"]);
    assert_eq!(b.run(["kv", "get", "colour", "--token-file", text(&file)]).ok(), "green");
}

#[tokio::test]
async fn a_program_connects_with_the_token_alone() {
    let root = directory();
    let (node, token) = closed(root.path(), &[]);
    run_as(&node, &token, "kv put colour green").ok();
    let client = Client::new([&node.client]).unwrap().with_leader_hints().with_token(&token).unwrap();
    assert_eq!(client.members().await.unwrap().1.len(), 1);

    let other = directory();
    let (_, foreign) = closed(other.path(), &["--no-machine"]);
    run_as(&node, &foreign, "kv get colour").failed(1, &["not trusted here", "a token of this cluster"]);
}

#[test]
fn a_node_without_the_authority_cannot_join_whatever_else_it_knows() {
    let root = directory();
    let (a, token) = closed(root.path(), &["--no-machine"]);
    let (signed, _) = token.split_once('.').unwrap();
    let ca = root.path().join("a/tls/ca.pem");
    let mut plain = serve(root.path(), "b", &["--join", &a.client, "--ca", text(&ca), "--token", signed]);
    run_with(&mut plain, b"").failed(1, &["TLS for nodes"]);
    assert_eq!(run_as(&a, &token, "member list --json").json()["members"].as_array().unwrap().len(), 1);
}

#[test]
fn a_node_keeps_its_certificate_while_the_key_of_the_authority_is_put_away() {
    let root = directory();
    let (node, token) = closed(root.path(), &["--no-machine"]);
    node.stop();
    fs::remove_file(root.path().join("a/tls/ca-key.pem")).unwrap();
    // A repetition makes no other authority.
    offline(&["cluster", "close", "--data-dir", text(&root.path().join("a"))]).ok();
    run_as(&start(root.path(), "a", &["--no-machine"]), &token, "member list").ok();
}

#[test]
fn a_restored_cluster_has_its_own_authority_and_token() {
    let root = directory();
    let (a, token) = closed(root.path(), &[]);
    let (location, data) = (root.path().join("backups"), root.path().join("b"));
    run_as(&a, &token, "kv put colour green").ok();
    run_as(&a, &token, &format!("backup {}", location.display())).ok();

    offline(&["restore", text(&location), "--data-dir", text(&data), "--name", "b"]).ok();
    assert!(data.join("tls/ca.pem").exists(), "the node could not listen beyond loopback");
    offline(&["cluster", "close", "--data-dir", text(&data)]).ok();
    let b = start(root.path(), "b", &[]);
    assert_eq!(run_as(&b, &admin_token(&data), "kv get colour").ok(), "green");
    run_as(&b, &token, "kv get colour").failed(1, &["not trusted here"]);
}

#[test]
fn an_open_cluster_is_closed_node_by_node_and_serves_meanwhile() {
    let ports = [ports(), ports(), ports()];
    // Each node reads its settings from a file, which the steps change.
    let mut three = ThreeNodes::new(move |root, number| {
        let mut command = serve_with_kv(root, number, &ports);
        command.arg("--config").arg(root.join("node.toml"));
        command
            .envs(fs::read_to_string(root.join("n0/admin-token")).map(|token| ("STATEHOUSE_TOKEN", token)));
        command
    });
    let root = three.directory.path().to_owned();
    write_file(&root, "node.toml", "insecure = true");
    (0..3).for_each(|number| three.restart(number));
    wait_for_replicas(three.node(0), "kv");
    assert_has(three.node(0).run(["doctor"]).text(), &["can read and change all data"]);
    let plain = crate::users::enable(three.node(0));

    // Every node takes a write after each restart, so all of them still reach each other.
    let restart = |three: &mut ThreeNodes, number: usize, token: &str| {
        three.take(number).stop();
        three.restart(number);
        three.running().for_each(|node| _ = run_as(node, token, "kv put colour green").ok());
    };
    offline(&["cluster", "close", "--data-dir", text(&root.join("n0"))]).ok();
    (0..3).for_each(|number| restart(&mut three, number, &plain));

    let token = admin_token(&root.join("n0"));
    write_file(&root, "node.toml", "");
    (0..3).for_each(|number| restart(&mut three, number, &token));
    for node in three.running() {
        run_at(&node.client, &["--token", &plain], &["kv", "get", "colour"]).failed(1, &["needs TLS"]);
    }
    assert!(!run_as(three.node(0), &token, "doctor").text().contains("peer port"));
}

#[test]
fn an_open_node_keeps_the_key_of_its_authority() {
    let root = directory();
    found_closed(&root.path().join("a"));
    let a = start(root.path(), "a", &["--no-machine", "--insecure"]);
    let ca =
        statehouse::TlsFiles { authorities: vec![root.path().join("a/tls/ca.pem")], ..Default::default() };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let refusal = runtime.block_on(async { Client::secure([&a.client], ca).unwrap().authority().await });
    assert_has(&refusal.unwrap_err().to_string(), &["no authority to pass on"]);
}

#[test]
fn an_insecure_node_still_demands_the_certificates_of_its_operator_from_nodes() {
    let root = directory();
    let authority = crate::authorities::Authority::new(root.path(), "nodes");
    let (cert, key) = authority.issue("node", &["127.0.0.1"]);
    let own = ["--peer-cert", text(&cert), "--peer-key", text(&key), "--peer-ca", text(&authority.file)];
    let a = Node::serve(&root.path().join("a"), &[&own[..], &["--insecure"]].concat());
    run_with(&mut serve(root.path(), "b", &["--join", &a.client]), b"").failed(1, &["TLS for nodes"]);
}

#[test]
fn without_users_no_method_takes_a_grpc_call_past_the_check_of_its_client() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let empty_message = format!("@{}", write_file(node.directory(), "message", [0; 5]));
    let status = |address: &str, method: &str, path: &str, body: &[&str]| {
        let options = ["--http2-prior-knowledge", "-i", "-X", method];
        let headers = ["-H", "content-type: application/grpc", "-H", "x-forwarded-for: 192.0.2.7"];
        let done = curl(&[&options[..], body, &headers, &[&format!("http://{address}/{path}")]].concat());
        String::from_utf8_lossy(&done.stdout).into_owned()
    };

    // These have no body, because curl drops a refusal that overtakes the body.
    for method in ["POST", "GET"] {
        assert_has(&status(&node.client, method, "statehouse.v1.Members/List", &[]), &["grpc-status: 7"]);
        assert_has(
            &status(&node.etcd[0], method, "etcdserverpb.Cluster/MemberList", &[]),
            &["grpc-status: 7"],
        );
    }
    let health =
        status(&node.client, "POST", "grpc.health.v1.Health/Check", &["--data-binary", &empty_message]);
    assert_has(&health, &["grpc-status: 0"]);
}
