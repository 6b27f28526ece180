//! Which certificates pass as those of nodes, and the warnings about an open peer port.

use rcgen::{BasicConstraints, ExtendedKeyUsagePurpose, IsCa};

use super::*;

fn peer_options<'a>(authority: &'a Authority, (cert, key): &'a (PathBuf, PathBuf)) -> [&'a str; 6] {
    ["--peer-ca", text(&authority.file), "--peer-cert", text(cert), "--peer-key", text(key)]
}

#[test]
fn doctor_warns_of_a_peer_port_that_bypasses_users_or_client_certificates() {
    let directory = directory();
    let data = directory.path().join("data");
    let authority = Authority::new(directory.path(), "all");
    let [(cert, key), (user, user_key)] =
        [("node", "127.0.0.1"), ("ann", "ann")].map(|(name, host)| authority.issue(name, &[host]));
    let ca = text(&authority.file);
    let doctor = |more: &[&str]| {
        let node = Node::serve(
            &data,
            &[&["--cert", text(&cert), "--key", text(&key), "--client-ca", ca], more].concat(),
        );
        let options = ["--ca", ca, "--client-cert", text(&user), "--client-key", text(&user_key)];
        run_at(&node.client, &options, &["doctor"]).ok().to_owned()
    };
    assert!(doctor(&[]).contains("any program that reaches the peer port"));
    assert!(doctor(&["--peer-ca", ca]).contains("also passes as that of a node"));
    assert!(!doctor(&["--peer-ca", ca, "--peer-names", "127.0.0.1"]).contains("--peer-"));

    let node = Node::serve(&data, &[]);
    assert!(!node.run(["doctor"]).ok().contains("peer port"));
    run_with(&mut node.command(["auth", "enable"]), b"a password\n").ok();
    let found =
        run_with(node.command(["doctor", "--user", "root"]).env("STATEHOUSE_PASSWORD", "a password"), b"");
    assert!(found.ok().contains("peer port") && found.ok().contains("cluster close"), "{found:?}");
}

#[test]
fn only_allowed_names_join_and_a_revoked_node_is_disconnected() {
    let directory = directory();
    let root = directory.path();
    let authority = Authority::new(root, "all");
    let [a, b, shop] =
        ["a.nodes.test", "b.nodes.test", "shop.test"].map(|name| authority.issue(name, &[name, "127.0.0.1"]));
    let names = ["--peer-names", "*.nodes.test"];
    let first = Node::serve(&root.join("a"), &[&peer_options(&authority, &a)[..], &names].concat());
    let member = format!("http://{}", first.client);
    let join = |name, identity| {
        let mut command = serving(root, name);
        command.args(["--join", &member]).args(peer_options(&authority, identity));
        command
    };
    run_with(&mut join("shop", &shop), b"").failed(1, &["none of the names in --peer-names"]);
    let members = first.run(["member", "list", "--json"]).json();
    let peer = format!("https://{}", members["members"][0]["peer_address"].as_str().expect("an address"));
    let incoming =
        curl(&["--cacert", text(&authority.file), "--cert", text(&shop.0), "--key", text(&shop.1), &peer]);
    assert!(incoming.stderr.contains("access denied"), "{incoming:?}");

    let second = Node::start(&mut join("b", &b));
    WAIT.until("the nodes are connected", || first.page("/readyz?verbose").1.contains("[+]peers"));
    authority.revoke(&b.0);
    WAIT.until("the node is disconnected", || first.page("/readyz").1.contains("[!]peers"));
    assert!(second.page("/readyz").1.contains("[-]certificates"));
}

#[test]
fn a_certificate_that_no_node_would_accept_ends_the_start_or_causes_a_warning() {
    let directory = directory();
    let authority = Authority::new(directory.path(), "nodes");
    let start = |identity, more: &[&str]| {
        let mut command = founding(directory.path(), "a");
        run_with(command.args(peer_options(&authority, identity)).args(more), b"")
    };
    let [server, client] =
        [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth].map(|usage| {
            authority.issue_with(&format!("{usage:?}"), &["127.0.0.1"], |params| {
                params.extended_key_usages = vec![usage]
            })
        });
    start(&server, &[]).failed(1, &["ServerAuth.pem", "extendedKeyUsage=serverAuth,clientAuth"]);
    start(&client, &[]).failed(1, &["ClientAuth.pem", "extendedKeyUsage=serverAuth,clientAuth"]);
    let ca = authority
        .issue_with("ca", &["127.0.0.1"], |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained));
    start(&ca, &[]).failed(1, &["ca.pem", "CA:FALSE"]);
    let other = authority.issue("other", &["other.test"]);
    start(&other, &["--peer-names", "a.test"]).failed(1, &["--peer-names (a.test)", "other.test"]);
    start(&other, &["--cert", text(&client.0), "--key", text(&client.1)])
        .failed(1, &["not made for servers"]);
    let unchecked = run_with(founding(directory.path(), "a").args(["--peer-names", "a.test"]), b"");
    unchecked.failed(2, &["add --peer-ca"]);

    let node = Node::serve(&directory.path().join("b"), &peer_options(&authority, &other));
    assert!(node.run(["doctor"]).ok().contains("other.pem does not name 127.0.0.1"));
}
