//! A standby that follows the archive of another cluster, and its promotion.

use std::fs;

use serde_json::Value;
use statehouse::Client;
use statehouse::time::Clock;

use super::cuts::{balances, open_account};
use super::*;
use crate::harness::process::assert_has;

fn first_cluster(root: &Path, name: &str, location: &str, options: &[&str]) -> Node {
    let archiving = ["--bootstrap", "--backup", location, "--archive-log", "--archive-every", "200ms"];
    let node = start(root, name, &[&archiving, options].concat());
    WAIT.until("the log is archived", || files(location).iter().any(|file| file.ends_with(".coverage")));
    node
}

pub fn start_standby(root: &Path, location: &str) -> Node {
    start(root, "standby", &["--follow", location])
}

pub(super) fn standing(standby: &Node) -> Value {
    standby.run(["status", "--json"]).json()["standby"].take()
}

/// Waits until a standby says that it has all commands that were acknowledged before the call.
#[track_caller]
pub fn wait_current(standby: &Node) {
    // The status has whole seconds.
    let now = statehouse::backup::timestamp(Clock::start().now().wall_ms)[..19].to_owned();
    WAIT.until_ok("the standby has caught up", || {
        let shown = standing(standby);
        let is_current = shown["complete_until"].as_str().is_some_and(|until| until[..19] > *now);
        is_current.then_some(()).ok_or(shown.to_string())
    });
}

#[track_caller]
pub(super) fn read(standby: &Node, key: &str) -> String {
    standby.run(["kv", "get", key, "--consistency", "local"]).ok().to_owned()
}

fn refused_start(root: &Path, name: &str, options: &[&str], parts: &[&str]) {
    let done = run_with(&mut serve(root, name, options), b"");
    assert!(done.code != 0, "{done:?}");
    assert_has(&done.stderr, parts);
}

#[test]
fn a_standby_serves_reads_follows_the_catalog_and_becomes_a_cluster() {
    let root = directory();
    let (root, location) = (root.path(), path(root.path(), "archive"));
    let key = encryption::key_file(root, "key");
    let first = first_cluster(root, "first", &location, &["--backup-key-file", &key]);
    first.run(["kv", "put", "a", "1"]).ok();
    first.run(["machine", "create", "sum", "--module", &component("counter"), "--timeout", "600"]).ok();
    open_account(&first, "reused");
    let following = ["--follow", &location, "--follow-key-file", &key];
    let standby = start(root, "standby", &following);
    wait_current(&standby);
    assert_eq!(read(&standby, "a"), "1");
    standby.run(["doctor"]).ok();
    assert_has(standby.run(["status"]).ok(), &["standby   of the cluster", "s behind"]);
    standby.run(["kv", "put", "a", "2"]).failed(1, &["is a standby", "cluster promote"]);
    standby.run(["kv", "get", "a"]).failed(1, &["is a standby", "`local`"]);
    standby.run(["machine", "delete", "kv", "--yes"]).failed(1, &["is a standby"]);

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _inside = runtime.enter();
    let client = Client::new([standby.client.as_str()]).unwrap().with_timeout(TIMEOUT);
    let mut count = client.live("reused").subscribe("count", None);
    let mut next = || runtime.block_on(count.next()).unwrap().unwrap().outcome.unwrap();
    assert_eq!(next(), "100");
    first.run(["apply", "reused", "add 5"]).ok();
    assert_eq!(next(), "105");

    // The standby misses some changes of the catalog, and must take them in order.
    standby.kill();
    first.run(["machine", "delete", "reused", "--yes"]).ok();
    open_account(&first, "reused");
    first.run(["apply", "sum", "7"]).ok();
    first.run(["destination", "set", "pay", "http://127.0.0.1:1/", "--machine=kv"]).ok();
    first.run(["kv", "put", "a", "2"]).ok();
    let standby = start(root, "standby", &following);
    wait_current(&standby);
    first.kill();

    let promoted = standby.run(["cluster", "promote", "--json"]).json();
    let before = files(&location);
    assert_eq!(promoted["warnings"], serde_json::json!([]));
    assert_eq!(promoted["paused_outboxes"], serde_json::json!(["reused"]));
    assert_has(standby.run(["cluster", "promote"]).ok(), &["acknowledged before 2", "outbox resume reused"]);
    assert_eq!(standby.run(["kv", "get", "a"]).ok(), "2");
    assert_eq!(balances(&standby, ["reused"]), [100]);
    assert_eq!(standby.run(["apply", "sum", "1"]).ok(), "8");
    assert_has(standby.run(["destination", "list"]).ok(), &["pay"]);
    standby.kill();
    refused_start(root, "standby", &["--backup", &location], &["another location"]);
    let promoted = start(root, "standby", &following);
    assert_eq!(standing(&promoted), Value::Null);
    let alias = path(root, "alias");
    std::os::unix::fs::symlink(&location, &alias).unwrap();
    let second =
        start(root, "second", &["--join", &promoted.client, "--backup", &alias, "--backup-key-file", &key]);
    WAIT.until("the schedule is refused", || second.run(["doctor"]).text().contains("has followed"));
    second.run(["backup", &location, "--key-file", &key]).failed(1, &["has followed", "another location"]);
    promoted.run(["kv", "put", "a", "3"]).ok();
    WAIT.until("the new node has a replica", || {
        let shown = promoted.run(["machine", "show", "sum", "--json"]);
        shown.text().contains("\"second\"") && promoted.run(["machine", "verify", "sum"]).code == 0
    });
    assert_eq!(files(&location), before);
}

#[test]
fn a_standby_that_is_promoted_after_a_crash_under_transfers_has_their_total() {
    let root = directory();
    let (root, location) = (root.path(), path(root.path(), "archive"));
    let first = first_cluster(root, "first", &location, &["--no-machine"]);
    let names: [String; 6] = std::array::from_fn(|number| format!("m{number}"));
    names[..5].iter().for_each(|name| open_account(&first, name));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(Client::connect([first.client.as_str()])).unwrap().with_timeout(TIMEOUT);
    // The last machine does not exist at first, so those payments come back.
    let payments = runtime.spawn(async move {
        for (sender, distance) in (0..5).cycle().zip((1..=4).cycle()) {
            let command = format!("pay m{} 1", (sender + distance) % 6);
            client.apply(&format!("m{sender}"), command).await.unwrap();
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    let standby = start(root, "standby", &["--follow", &location]);
    wait_current(&standby);
    open_account(&first, &names[5]);
    standby.kill();
    let standby = start(root, "standby", &["--follow", &location]);
    wait_current(&standby);
    assert!(!payments.is_finished());
    first.kill();
    drop(runtime);

    assert_eq!(standby.run(["cluster", "promote", "--json"]).json()["warnings"], serde_json::json!([]));
    let found = balances(&standby, names.each_ref().map(String::as_str));
    assert_eq!(found.iter().sum::<u64>(), 600, "{found:?}");
}

#[test]
fn a_standby_stays_before_a_gap_and_refuses_another_cluster() {
    let root = directory();
    let (root, [location, other]) = (root.path(), ["archive", "other"].map(|it| path(root.path(), it)));
    let first = first_cluster(root, "first", &location, &[]);
    first.run(["cluster", "promote"]).failed(1, &["no standby"]);
    first.run(["kv", "put", "a", "1"]).ok();
    let standby = start(root, "standby", &["--follow", &location]);
    wait_current(&standby);
    standby.stop();
    let (log, archived) = (format!("{location}/log"), files(&format!("{location}/log")));
    first.run(["kv", "put", "a", "2"]).ok();
    let is_new = |file: &String| !archived.contains(file) && !file.contains('#');
    let lost = WAIT.until_some("the entry is archived", || files(&log).into_iter().find(is_new));
    first.run(["kv", "put", "a", "3"]).ok();
    first.stop();
    fs::rename(&lost, root.join("lost")).unwrap();

    first_cluster(root, "other-cluster", &other, &[]).stop();
    refused_start(root, "standby", &["--follow", &other], &["follows the cluster", &other]);
    refused_start(root, "first", &["--follow", &other], &["an empty directory"]);
    let standby = start(root, "standby", &["--follow", &location]);
    WAIT.until("doctor names the gap", || standby.run(["doctor"]).text().contains("has a gap after index"));
    assert_eq!(read(&standby, "a"), "1");
    standby.run(["cluster", "promote"]).failed(1, &["still a standby", "has a gap", "--accept-data-loss"]);
    fs::rename(root.join("lost"), &lost).unwrap();
    WAIT.until("the standby goes on", || read(&standby, "a") == "3");
    standby.stop();

    // The disaster has hit the location too.
    fs::remove_dir_all(&location).unwrap();
    fs::create_dir(&location).unwrap();
    let standby = start(root, "standby", &["--follow", &location]);
    standby.run(["cluster", "promote"]).failed(1, &["has no archive of the cluster"]);
    standby.stop();
    let standby = start(root, "standby", &[]);
    standby.run(["cluster", "promote"]).failed(1, &["follows no location"]);
    assert_has(
        &standby.run(["cluster", "promote", "--accept-data-loss"]).stderr,
        &["may have later commands"],
    );
    assert_eq!(standby.run(["kv", "get", "a"]).ok(), "3");
}

#[test]
fn a_standby_has_the_users_of_the_first_cluster_and_notices_another_hash() {
    let root = directory();
    let (root, location) = (root.path(), path(root.path(), "archive"));
    let first = first_cluster(root, "first", &location, &[]);
    let run = |node: &Node, arguments: &[&str]| {
        run_with(node.command(arguments).env("STATEHOUSE_PASSWORD", "correct horse"), b"")
    };
    let as_root = |node: &Node, arguments: &[&str]| run(node, &[&["--user", "root"], arguments].concat());
    run(&first, &["auth", "enable"]).ok();
    as_root(&first, &["kv", "put", "a", "1"]).ok();
    let (standby, get) =
        (start(root, "standby", &["--follow", &location]), ["kv", "get", "a", "--consistency=local"]);
    WAIT.until("root can read", || as_root(&standby, &get).text() == "1");
    assert!(standby.run(get).code != 0);
    standby.stop();

    let (log, archived) = (format!("{location}/log"), files(&format!("{location}/log")));
    as_root(&first, &["kv", "put", "a", "original"]).ok();
    first.stop();
    for file in files(&log).into_iter().filter(|file| !archived.contains(file)) {
        let mut content = zstd::decode_all(&fs::read(&file).unwrap()[32..]).unwrap();
        let Some(at) = content.windows(8).position(|part| part == b"original") else { continue };
        content[at] = b'O';
        let frame = zstd::encode_all(&content[..], 0).unwrap();
        fs::write(&file, [blake3::hash(&content).as_bytes(), &frame[..]].concat()).unwrap();
    }
    let standby = start(root, "standby", &["--follow", &location]);
    WAIT.until("doctor names the hash", || {
        as_root(&standby, &["doctor"]).text().contains("differs from the original")
    });
    as_root(&standby, &["cluster", "promote"]).failed(1, &["differs from the original"]);
    let promoted = as_root(&standby, &["cluster", "promote", "--accept-data-loss"]);
    assert_has(&promoted.stderr, &["differs from the original"]);
    as_root(&standby, &["kv", "put", "a", "2"]).ok();
}

#[test]
fn a_standby_follows_while_the_coverage_stands_still_and_backups_are_pruned() {
    let root = directory();
    let (root, location) = (root.path(), path(root.path(), "archive"));
    let first = first_cluster(root, "first", &location, &["--backup-every", "1s", "--backup-keep", "1"]);
    let standby = start(root, "standby", &["--follow", &location]);
    wait_current(&standby);
    standby.stop();
    first.run(["kv", "put", "a", "1"]).ok();
    for _ in 0..2 {
        let former = manifests(&location);
        WAIT.until("a backup is pruned", || manifests(&location).iter().all(|it| !former.contains(it)));
    }
    first.stop();
    let first = first_cluster(root, "first", &location, &[]);
    let standby = start(root, "standby", &["--follow", &location]);
    wait_current(&standby);
    assert_eq!(read(&standby, "a"), "1");
    standby.stop();

    // So the archive looks while one machine of the first cluster is halted.
    let coverage = files(&location).into_iter().filter(|file| file.ends_with(".coverage"));
    let coverage = Vec::from_iter(coverage.map(|file| (fs::read(&file).unwrap(), file)));
    first.run(["kv", "put", "a", "2"]).ok();
    first.stop();
    coverage.iter().for_each(|(content, file)| fs::write(file, content).unwrap());
    let standby = start(root, "standby", &["--follow", &location]);
    WAIT.until("the standby has the command", || read(&standby, "a") == "2");
}

#[test]
fn a_standby_records_the_module_of_an_upgrade() {
    let root = directory();
    let (root, location) = (root.path(), path(root.path(), "archive"));
    let first = first_cluster(root, "first", &location, &[]);
    first.run(["machine", "create", "sum", "--module", &component("counter"), "--timeout", "600"]).ok();
    let standby = start(root, "standby", &["--follow", &location]);
    wait_current(&standby);
    let module = |node: &Node| node.run(["machine", "show", "sum", "--json"]).json()["module"].take();
    let (former, next) = (module(&first), path(root, "next.wasm"));
    // An empty custom section gives it another digest.
    fs::write(&next, [&fs::read(component("counter")).unwrap()[..], b"\0\x02\x01x"].concat()).unwrap();
    first.run(["machine", "upgrade", "sum", "--module", &next, "--timeout", "600"]).ok();
    WAIT.until("the catalog has the upgrade", || module(&standby) != former);
    assert_eq!(module(&standby), module(&first));
}

#[test]
fn a_standby_gets_over_a_gap_and_over_pruned_modules_by_a_later_backup() {
    let root = directory();
    let (root, location) = (root.path(), path(root.path(), "archive"));
    let first = first_cluster(root, "first", &location, &["--backup-every", "1s", "--backup-keep", "1"]);
    first.run(["machine", "create", "sum", "--module", &component("counter"), "--timeout", "600"]).ok();
    let prune_all = || {
        for _ in 0..2 {
            let former = manifests(&location);
            WAIT.until("a backup is pruned", || manifests(&location).iter().all(|it| !former.contains(it)));
        }
    };
    let standby = start(root, "standby", &["--follow", &location]);
    wait_current(&standby);
    standby.stop();

    first.run(["kv", "put", "a", "1"]).ok();
    prune_all();
    files(&format!("{location}/log")).into_iter().for_each(|file| drop(fs::remove_file(file)));
    let standby = start(root, "standby", &["--follow", &location]);
    wait_current(&standby);
    assert_eq!(read(&standby, "a"), "1");
    standby.stop();

    for name in *b"abcd" {
        let next = path(root, "next.wasm");
        fs::write(&next, [&fs::read(component("counter")).unwrap()[..], &[0, 2, 1, name]].concat()).unwrap();
        first.run(["machine", "upgrade", "sum", "--module", &next, "--timeout", "600"]).ok();
    }
    let modules = || first.run(["module", "list"]).ok().lines().count();
    let before = modules();
    WAIT.until("a module is pruned", || {
        first.run(["module", "prune", "--yes", "--older-than=0s"]).code == 0 && modules() < before
    });
    first.run(["kv", "put", "a", "2"]).ok();
    prune_all();
    let standby = start(root, "standby", &["--follow", &location]);
    wait_current(&standby);
    assert_eq!(read(&standby, "a"), "2");
    standby.run(["doctor"]).ok();
}

#[test]
fn restarts_of_a_single_node_leave_no_gap_for_an_archiver_that_pauses() {
    let root = directory();
    let (root, location) = (root.path(), path(root.path(), "archive"));
    let address = free_address();
    let options = ["--bootstrap", "--client", &address];
    let mut node = start(root, "first", &options);
    let archiver = archive::archiver(&node, &location);
    archiver.signal(Signal::STOP);

    let mut moments = Vec::new();
    for value in ["1", "2"] {
        node.stop();
        node = start(root, "first", &options);
        node.run(["kv", "put", "a", value]).ok();
        moments.push(archive::moment());
    }
    archiver.signal(Signal::CONT);
    archive::wait_covered(&location, &moments[1]);

    node.run(["restore", &location, "--machine", "kv", "--as", "copy", "--to", &moments[0]]).ok();
    assert_eq!(node.run(["kv", "--machine", "copy", "get", "a"]).ok(), "1");
}

#[test]
fn a_standby_is_ready_once_it_has_data_and_reports_a_location_that_it_could_not_use() {
    let root = directory();
    let (root, [location, own]) = (root.path(), ["archive", "own"].map(|it| path(root.path(), it)));
    let first = first_cluster(root, "first", &location, &[]);
    first.run(["kv", "put", "a", "1"]).ok();
    first.stop();
    fs::rename(format!("{location}/chunks"), root.join("chunks")).unwrap();
    fs::create_dir(&own).unwrap();
    fs::write(format!("{own}/locks"), "").unwrap();

    let [client, http] = [free_address(), free_address()];
    let options =
        ["--follow", &location, "--backup", &own, "--etcd=127.0.0.1:0", "--client", &client, "--http", &http];
    let _standby = Background::start(serve(root, "standby", &options).stderr(Stdio::null()));
    let doctor = || offline(&["doctor", "--endpoints", &client]);
    WAIT.until("doctor names the missing data", || doctor().text().contains("is missing"));
    let (code, page) = crate::harness::process::page(&http, "/readyz");
    assert!(code == 503 && page.contains("has not restored a backup"), "{page}");

    fs::rename(root.join("chunks"), format!("{location}/chunks")).unwrap();
    // A start that waited for the machine of `--etcd` would take two minutes.
    let soon = Wait::up_to(Duration::from_secs(100)).every_ms(100);
    soon.until("the standby is ready", || crate::harness::process::page(&http, "/readyz").0 == 200);
    let get = ["kv", "get", "a", "--consistency=local", "--endpoints", &client];
    WAIT.until("it has the log too", || offline(&get).text() == "1");

    WAIT.until("the location is probed", || {
        doctor().text().contains("after a promotion, backups would fail")
    });
    assert_eq!(doctor().code, 1);
    fs::remove_file(format!("{own}/locks")).unwrap();
    WAIT.until("doctor is content", || doctor().code == 0);
}

#[test]
fn a_standby_takes_a_later_number_of_replicas() {
    let root = directory();
    let (root, location) = (root.path(), path(root.path(), "archive"));
    let first = first_cluster(root, "first", &location, &[]);
    first.run(["machine", "create", "one", "--module", "builtin:kv", "--replicas", "1"]).ok();
    let standby = start(root, "standby", &["--follow", &location]);
    wait_current(&standby);

    first.run(["machine", "replicas", "one", "3"]).ok();
    standby.run(["cluster", "promote"]).ok();
    let _second = start(root, "second", &["--join", &standby.client]);
    wait_replicated(&standby, "one", 2);
}

#[test]
fn a_standby_neither_follows_nor_ignores_a_new_cluster_in_its_location() {
    let root = directory();
    let (root, location) = (root.path(), path(root.path(), "archive"));
    let first = first_cluster(root, "first", &location, &[]);
    first.run(["kv", "put", "a", "1"]).ok();
    let standby = start(root, "standby", &["--follow", &location]);
    wait_current(&standby);
    first.kill();

    expire_locks(&location);
    let _empty = first_cluster(root, "empty", &location, &[]);
    archive::wait_covered(&location, &archive::moment());
    standby.run(["cluster", "promote"]).failed(1, &["does not claim to continue it", "--accept-data-loss"]);
    WAIT.until("doctor names it", || {
        standby.run(["doctor"]).text().contains("does not claim to continue it")
    });
    assert_eq!(read(&standby, "a"), "1");
}

#[test]
#[ignore = "a node waits two minutes for a missing module: `make test-standby`"]
fn a_standby_is_promoted_without_a_machine_that_it_cannot_open() {
    let root = directory();
    let (root, location) = (root.path(), path(root.path(), "archive"));
    let first = first_cluster(root, "first", &location, &[]);
    let create = ["machine", "create", "sum", "--module", &component("counter"), "--timeout=600", "--json"];
    let digest = first.run(create).json()["module"].as_str().unwrap().to_owned();
    first.run(["kv", "put", "a", "1"]).ok();
    let standby = start(root, "standby", &["--follow", &location]);
    wait_current(&standby);
    first.kill();
    standby.stop();

    let stored = files(&path(root, "standby/modules"));
    stored.iter().filter(|file| file.contains(&digest)).for_each(|file| fs::remove_file(file).unwrap());
    let standby = start(root, "standby", &[]);
    let promote = |options: &[&str]| {
        run_with(standby.command(["cluster", "promote", "--accept-data-loss"]).args(options), b"")
    };
    promote(&[]).failed(1, &["still a standby", "--without sum"]);
    promote(&["--without", "sum", "kv"]).failed(1, &["\"kv\" is open"]);
    promote(&["--without", "sum"]).ok();
    assert_eq!(standby.run(["kv", "get", "a"]).ok(), "1");
    standby.run(["machine", "show", "sum"]).failed(1, &["no machine"]);
}

#[test]
#[ignore = "takes a minute: `make test-standby`"]
fn the_lag_of_a_standby_stays_under_five_seconds_at_a_thousand_commands_a_second() {
    let root = directory();
    let (root, location) = (root.path(), path(root.path(), "archive"));
    let first =
        start(root, "first", &["--bootstrap", "--backup", &location, "--archive-log", "--archive-every=1s"]);
    first.run(["machine", "create", "sum", "--module", &component("counter"), "--timeout", "600"]).ok();
    WAIT.until("there is a backup", || !manifests(&location).is_empty());
    let standby = start(root, "standby", &["--follow", &location]);
    wait_current(&standby);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(Client::connect([first.client.as_str()])).unwrap().with_timeout(TIMEOUT);
    let (clock, commands) = (Clock::start(), 40_000);
    let load = runtime.spawn(async move {
        let (mut ticks, mut sent) =
            (tokio::time::interval(Duration::from_millis(1)), tokio::task::JoinSet::new());
        for _ in 0..commands {
            ticks.tick().await;
            let client = client.clone();
            sent.spawn(async move { client.apply("sum", "1").await.map(drop) });
        }
        sent.join_all().await.into_iter().for_each(Result::unwrap);
    });
    let mut lag_ms = 0;
    while !load.is_finished() {
        lag_ms = lag_ms.max(standing(&standby)["lag_ms"].as_u64().unwrap());
        std::thread::sleep(Duration::from_millis(250));
    }
    runtime.block_on(load).unwrap();
    let (rate, clock) = (commands * 1_000 / clock.now().monotonic_ms, Clock::start());
    first.stop();
    standby.run(["cluster", "promote"]).ok();
    assert_eq!(standby.run(["apply", "sum", "0"]).ok(), commands.to_string());
    let promotion_ms = clock.now().monotonic_ms;
    println!("{rate} commands a second, a lag of at most {lag_ms} ms, a switch in {promotion_ms} ms");
    // Of those, the promotion waits 7 s for a sign of life from the stopped cluster.
    assert!(rate >= 950 && lag_ms < 5_000 && promotion_ms < 15_000);
}
