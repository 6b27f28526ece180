//! The commands of `docs/tls.md`, with the real `openssl`: two authorities, and a revocation.

use statehouse::client::Client;
use statehouse::tls::TlsFiles;

use super::*;

/// Runs the first block of commands below a heading of the page.
fn run_example(directory: &Path, heading: &str) {
    let (_, section) = include_str!("../../../docs/tls.md").split_once(heading).expect("the heading");
    let is_code = |line: &&str| line.starts_with("    ");
    let script: Vec<_> = section.lines().skip_while(|line| !is_code(line)).take_while(is_code).collect();
    run_with(Command::new("bash").args(["-ec", &script.join("\n")]).current_dir(directory), b"").ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_is_no_node_and_its_revocation_ends_new_and_open_connections() {
    let directory = directory();
    run_example(directory.path(), "## Certificates of your own");
    let file = |name: &str| text(&directory.path().join(format!("{name}.pem"))).to_owned();
    let [cert, key, nodes, clients, ann, ann_key] =
        ["a", "a-key", "nodes-ca", "clients-ca", "ann", "ann-key"].map(file);
    let own = ["--cert", &cert, "--key", &key, "--client-ca", &clients, "--peer-ca", &nodes];
    let data = directory.path().join("a");
    let node = Node::serve(&data, &own);
    let as_ann = ["--ca", &nodes, "--client-cert", &ann, "--client-key", &ann_key];
    let mut joining = serving(directory.path(), "b");
    let _second = Node::start(joining.args(["--join", &node.client]).args(own).args(&as_ann[2..]));
    let page = || curl(&["--cacert", &nodes, &format!("https://{}/readyz?verbose", node.http)]);
    let checks = page();
    assert!(checks.ok().contains("[+]peer_access") && checks.ok().contains("[+]certificates"), "{checks:?}");

    let members = run_at(&node.client, &as_ann, &["member", "list", "--json"]).json();
    let peer = members["members"][0]["peer_address"].as_str().expect("an address");
    let at_peer_port =
        curl(&["--cacert", &nodes, "--cert", &ann, "--key", &ann_key, &format!("https://{peer}")]);
    assert!(at_peer_port.stderr.contains("unknown ca"), "{at_peer_port:?}");

    let files = TlsFiles {
        certificate: Some((&ann).into()),
        key: Some((&ann_key).into()),
        authorities: vec![(&nodes).into()],
    };
    let open = Client::secure([&node.client], files).unwrap();
    open.status().await.expect("the certificate is valid");
    run_example(directory.path(), "## Revoke a certificate");
    WAIT.until_async("the open connection ends with its certificate", async || open.status().await.is_err())
        .await;
    run_at(&node.client, &as_ann, &["status"]).failed(1, &["revoked"]);
    assert!(page().ok().contains("[+]certificates"));
    node.kill();
    let node = Node::serve(&directory.path().join("new"), &own);
    run_at(&node.client, &as_ann, &["status"]).failed(1, &["revoked"]);
}
