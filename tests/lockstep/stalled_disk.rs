//! A node whose disk has stalled.

use crate::cluster::{Cluster, NODES, WAIT};
use crate::hardware::Disk;
use crate::harness::process::{assert_has, component, program, run_with};

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_right_ends_at_a_node_whose_disk_has_stalled() {
    let _alone = crate::alone().await;
    let cluster = Cluster::start_with_clocks([0; NODES]).await;
    check_revoked_right(&cluster, 0, 2);
}

/// Revokes the right to read `kv` while a node can forward reads, but cannot apply a change of the catalog.
/// The cluster has users only meanwhile.
pub fn check_revoked_right(cluster: &Cluster, sound: usize, stalled: usize) {
    let run = |node: usize, line: &str| {
        run_with(&mut cluster.process(node).command(line.split(' ')), b"correct horse battery")
    };
    let setup = ["kv put a 1", "role add r", "role grant r read", "user add ann --role r", "auth enable"];
    for line in setup {
        run(sound, line).ok();
    }
    let [root, ann] = ["root", "ann"].map(|user| run(sound, &format!("login {user}")).ok().to_owned());
    let read = || run(stalled, &format!("--token={ann} --timeout 3s kv get a"));
    WAIT.until("the user can read", || read().code == 0);

    cluster.hardware().set_disk(stalled, Disk::Stalled);
    run(sound, &format!("--token={root} role revoke r read")).ok();
    WAIT.until("the node refuses", || read().stderr.contains("the disk of this node is too slow"));
    cluster.hardware().set_disk(stalled, Disk::Sound);
    WAIT.until_ok("the node knows the new rights", || {
        let done = read();
        assert_ne!(done.code, 0, "{done:?}");
        if done.stderr.contains("has no role that grants this") { Ok(()) } else { Err(done.stderr) }
    });
    for line in
        [&format!("--token={root} auth disable"), "user remove ann", "user remove root", "role remove r"]
    {
        run(sound, line).ok();
    }
}

/// A push and a creation waited for the node's own disk, for up to an hour. Lists showed its old catalog.
#[tokio::test(flavor = "multi_thread")]
async fn administrative_commands_leave_a_node_whose_disk_has_stalled() {
    let _alone = crate::alone().await;
    let cluster = Cluster::start_with_clocks([0; NODES]).await;
    let endpoints = [2, 0].map(|node| cluster.address(node)).join(",");
    cluster.hardware().set_disk(2, Disk::Stalled);
    let run = |line: &str| run_with(program().args(["--endpoints", &endpoints]).args(line.split(' ')), b"");
    let [notes, counter] = ["notes", "counter"].map(component);
    for line in [
        &format!("module push {notes}"),
        &format!("machine create new --module {counter}"),
        "machine set new command_rate=100",
        "machine show new",
        "machine list",
        "role add reader",
        "balance pause",
        "machine delete new --yes",
        "member list",
        "status",
    ] {
        run(line).ok();
    }
    cluster.process(2).run(["role", "add", "writer"]).failed(1, &["the disk of this node is too slow"]);
    assert_has(run("role list").ok(), &["reader"]);
    run(&format!("machine create later --module {counter}")).ok();
    assert_has(run("machine list").ok(), &["later"]);

    // The removed node cannot end before its disk returns.
    run("member remove n3").ok();
    WAIT.until("the list lacks the node", || !run("member list").ok().contains("n3"));
    WAIT.until("doctor examines the others", || !run("doctor").text().contains("not examined"));
    cluster.hardware().set_disk(2, Disk::Sound);
}
