//! Nodes that come back at other addresses.

use std::thread;

use super::*;

fn member(node: &Node, name: &str) -> serde_json::Value {
    let listed = node.run(["member", "list", "--json"]).json();
    let members = listed["members"].as_array().unwrap();
    members.iter().find(|member| member["name"] == name).cloned().unwrap_or_default()
}

#[test]
fn a_node_rejoins_at_another_address_and_is_forgotten_when_removed() {
    let root = directory();
    let [a, b, c] = three_nodes(root.path());
    let former_of_b = member(&a, "b")["peer_address"].as_str().unwrap().to_owned();
    a.run(["member", "update", "b", "--peer", &free_address()]).failed(1, &["is running at", &former_of_b]);
    b.kill();
    c.kill();
    // It even takes the address that the catalog has for another node.
    let c = start(
        root.path(),
        "c",
        &["--peer", &former_of_b, "--advertise", &former_of_b, "--client", &free_address()],
    );
    a.run(["kv", "put", "moved", "yes"]).ok();
    assert_eq!(c.run(["kv", "get", "moved"]).ok(), "yes");
    assert_eq!(member(&a, "c")["peer_address"], former_of_b);

    let label = format!("peer=\"{}\"", member(&a, "b")["node"].as_str().unwrap());
    assert!(a.page("/metrics").1.contains(&label));
    a.run(["member", "remove", "b"]).ok();
    WAIT.until("the metrics forget the node", || !a.page("/metrics").1.contains(&label));
    c.stop();
    assert!(!start(root.path(), "c", &[]).page("/metrics").1.contains(&label));
}

#[test]
fn copies_of_all_nodes_find_each_other_and_leave_the_originals_alone() {
    let (root, copy) = (directory(), directory());
    let nodes = three_nodes(root.path());
    nodes[0].run(["kv", "put", "where", "both"]).ok();
    nodes.iter().for_each(|node| node.signal(Signal::STOP));
    let copied = Command::new("cp").arg("-a").arg(root.path().join(".")).arg(copy.path()).status();
    nodes.iter().for_each(|node| node.signal(Signal::CONT));
    assert!(copied.unwrap().success());
    wait_replicated(&nodes[0], "kv", 3);
    WAIT.until("the originals are connected", || {
        nodes.iter().all(|node| node.page("/readyz?verbose").1.contains("[+]peers"))
    });

    let clients = ["a", "b", "c"].map(|name| (name, free_address()));
    let (all, copy) = (&clients.clone().map(|(_, client)| client).join(","), copy.path());
    let copies = thread::scope(|scope| {
        let starting = clients.map(|(name, client)| {
            scope.spawn(move || start(copy, name, &["--client", &client, "--join", all]))
        });
        starting.map(|started| started.join().unwrap())
    });
    assert_eq!(copies[1].run(["kv", "get", "where"]).ok(), "both");
    copies[2].run(["kv", "put", "where", "copy"]).ok();
    wait_replicated(&copies[0], "kv", 3);
    assert!(nodes.iter().all(|node| node.run(["kv", "get", "where"]).ok() == "both"));
}

#[test]
fn member_update_reaches_a_node_that_knows_no_present_address() {
    let root = directory();
    let [a, b, c] = three_nodes(root.path());
    c.stop();
    b.stop();
    let _b = start(root.path(), "b", &[]);
    a.stop();
    let a = start(root.path(), "a", &[]);
    let address = free_address();
    a.run(["member", "update", "c", "--peer", &address]).ok();
    start(root.path(), "c", &["--peer", &address]).run(["kv", "put", "found", "yes"]).ok();
}
