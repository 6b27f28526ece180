//! TLS: nodes with certificates, clients that use them or not, and certificates that are replaced.

mod closed;
mod example;
mod expiry;
mod files;
mod peers;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::authorities::Authority;
use crate::harness::process::{Done, Node, directory, program, run_with, serve_command, write_file};
use crate::harness::wait::Wait;
use crate::operations;

const TIMEOUT: Duration = Duration::from_secs(120);
const WAIT: Wait = Wait::up_to(TIMEOUT).every_ms(100);

/// The command that serves the node `name` from a directory of that name in `root`.
fn serving(root: &Path, name: &str) -> Command {
    operations::serve(root, name, &["--no-machine"])
}

/// The same for the first node of a new cluster.
fn founding(root: &Path, name: &str) -> Command {
    operations::serve(root, name, &["--bootstrap", "--no-machine"])
}

/// Runs a command of the program against the address with these options.
fn run_at(address: &str, options: &[&str], arguments: &[&str]) -> Done {
    run_with(program().args(arguments).args(["--endpoints", address]).args(options), b"")
}

fn curl(arguments: &[&str]) -> Done {
    run_with(Command::new("curl").args(["--silent", "--show-error", "--max-time", "20"]).args(arguments), b"")
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

#[test]
fn every_port_has_tls_and_says_so_to_plaintext_clients() {
    let directory = directory();
    let nodes = Authority::new(directory.path(), "nodes");
    let users = Authority::new(directory.path(), "users");
    let (cert, key) = nodes.issue("node", &["localhost", "127.0.0.1"]);
    let (user, user_key) = users.issue("user", &["ann"]);
    let own = ["--cert", text(&cert), "--key", text(&key), "--client-ca", text(&users.file)];
    let node = Node::temporary(&[&own[..], &["--etcd", "127.0.0.1:0"]].concat());
    let (client, http, etcd) = (&node.client, &node.http, &node.etcd[0]);
    let known = ["--ca", text(&nodes.file), "--client-cert", text(&user), "--client-key", text(&user_key)];
    run_at(&format!("https://{client}"), &known, &["kv", "put", "colour", "green"]).ok();
    assert_eq!(run_at(client, &known, &["kv", "get", "colour"]).ok(), "green", "files alone ask for TLS");

    let get = ["kv", "get", "colour"];
    run_at(client, &[], &get).failed(1, &["needs TLS", "`https://`"]);
    run_at(client, &known[..2], &get).failed(1, &["only connections with a certificate", "--client-cert"]);
    run_at(client, &["--ca", text(&users.file)], &get).failed(1, &["not trusted here", "--ca"]);
    run_at(client, &["--ca", "/nowhere.pem"], &get).failed(1, &["cannot read /nowhere.pem"]);
    let unused = ["--client-cert", text(&user), "--ca", text(&nodes.file)];
    run_at(client, &unused, &get).failed(1, &["user.pem needs its private key"]);

    let secure = |address: &str, path: &str| format!("https://{address}{path}");
    let trust = ["--cacert", text(&nodes.file)];
    let shown = ["--cert", text(&user), "--key", text(&user_key)];
    let with = |url: &str, more: &[&str]| curl(&[&[url], &trust[..], more].concat());
    assert_eq!(with(&secure(http, "/healthz"), &[]).ok(), "ok", "checks of health have no certificate");
    assert!(with(&secure(http, "/metrics"), &[]).ok().contains("only for clients with a certificate"));
    assert!(with(&secure(http, "/metrics"), &shown).ok().contains("statehouse_"));
    assert!(with(&secure(etcd, "/version"), &shown).ok().contains("etcdserver"));
    assert_ne!(with(&secure(etcd, "/version"), &[]).code, 0);
    for address in [client, http, etcd] {
        assert_eq!(curl(&[&format!("http://{address}/")]).ok(), "this port needs TLS: use https://");
    }
    let plain = Node::temporary(&[]).with_kv();
    let import = |more: &[&str]| {
        run_with(&mut plain.command([&["import-etcd", &secure(etcd, "")], more].concat()), b"")
    };
    import(&[]).failed(1, &["no etcd answers", "not trusted here", "(--etcd-ca)"]);
    let trusting = import(&["--etcd-ca", text(&nodes.file)]);
    trusting.failed(1, &["only connections with a certificate", "(--etcd-cert, --etcd-key)"]);
    let shown = ["--etcd-cert", text(&user), "--etcd-key", text(&user_key)];
    assert!(import(&[&["--etcd-ca", text(&nodes.file)], &shown[..]].concat()).ok().contains("1 keys"));
    assert_eq!(plain.run(["kv", "get", "colour"]).ok(), "green");
    run_at(&secure(&plain.client, ""), &known, &get)
        .failed(1, &["does not speak TLS", "leave `https://` out"]);
}

#[test]
fn certificates_that_cannot_be_used_end_the_start_with_the_reason() {
    let directory = directory();
    let nodes = Authority::new(directory.path(), "nodes");
    let [(cert, key), (_, other_key)] = ["one", "other"].map(|name| nodes.issue(name, &["localhost"]));
    let data = directory.path().join("data");
    let start = |arguments: &[&str]| run_with(serve_command(&data).args(arguments), b"");
    let (cert, key, other_key) = (text(&cert), text(&key), text(&other_key));
    start(&["--cert", cert, "--key", other_key]).failed(1, &["other-key.pem does not belong to", "one.pem"]);
    start(&["--cert", cert]).failed(1, &["one.pem needs its private key"]);
    start(&["--client-ca", cert]).failed(2, &["--client-ca needs", "--cert and --key"]);
    start(&["--peer-ca", cert]).failed(2, &["--peer-ca needs", "--peer-cert"]);
    start(&["--peer-cert", cert, "--peer-key", key]).failed(2, &["add --peer-ca"]);
    start(&["--peer-key", key]).failed(2, &["add --peer-ca"]);
    assert!(!data.join("identity").exists(), "the node has begun");
}

#[test]
fn certificates_are_replaced_under_load_without_a_failed_request() {
    let directory = directory();
    let nodes = Authority::new(directory.path(), "nodes");
    let (cert, key) = nodes.issue("node", &["127.0.0.1"]);
    let node = Node::temporary(&["--cert", text(&cert), "--key", text(&key)]);
    let trust = ["--ca", text(&nodes.file)];
    run_at(&node.client, &trust, &["machine", "create", "kv", "--module", "builtin:kv"]).ok();
    let serial = || {
        let shown = run_with(
            Command::new("openssl").args(["s_client", "-connect", &node.client, "-alpn", "h2"]),
            b"",
        );
        let (_, rest) = shown.text().split_once("-----BEGIN CERTIFICATE-----").expect("a certificate");
        rest.split_once("-----END").expect("its end").0.to_owned()
    };
    let client = format!("https://{}", node.client);
    std::thread::scope(|scope| {
        let until = Instant::now() + Duration::from_secs(6);
        for writer in 0..4 {
            let (client, trust) = (&client, &trust);
            scope.spawn(move || {
                let mut count = 0;
                // Each command is a new connection.
                while Instant::now() < until || count < 6 {
                    run_at(client, trust, &["kv", "put", &format!("key-{writer}"), "value"]).ok();
                    count += 1;
                }
            });
        }
        let mut seen = vec![serial()];
        for round in 0..3 {
            let (new, new_key) = nodes.issue(&format!("new-{round}"), &["127.0.0.1"]);
            std::fs::rename(new, &cert).unwrap();
            std::fs::rename(new_key, &key).unwrap();
            std::thread::sleep(Duration::from_millis(1_200));
            seen.push(serial());
        }
        seen.dedup();
        assert_eq!(seen.len(), 4, "each certificate was used");
    });
}
