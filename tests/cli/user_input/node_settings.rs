//! The name, the paths and the log filter of a node, as people give them.

use crate::harness::process::{Node, directory, program, run_with, serve_command, write_file};

#[test]
fn a_node_that_was_refused_for_its_name_joins_under_another_one() {
    let directory = directory();
    let first = Node::serve(&directory.path().join("a"), &["--name", "a"]);
    let data = directory.path().join("b");
    write_file(&data, ".gitkeep", "");
    let join = |name: &str| {
        let mut command = program();
        command.args(["serve", "--json", "--name", name, "--join", &first.client]);
        command.args(["--client", "127.0.0.1:0", "--peer", "127.0.0.1:0", "--data-dir"]).arg(&data);
        command
    };
    run_with(&mut join("a"), b"").failed(1, &["another --name"]);
    let second = Node::start(&mut join("b"));
    let members = second.run(["member", "list", "--json"]).json();
    let names: Vec<_> = members["members"].as_array().unwrap().iter().map(|member| &member["name"]).collect();
    assert_eq!(names, ["a", "b"]);
    second.kill();
    run_with(&mut join("c"), b"").failed(1, &["start with --name b"]);
}

#[test]
fn a_path_that_only_a_shell_would_expand_creates_nothing() {
    let directory = directory();
    let settings = "data_dir = '~/data'\n[tls]\ncert = '$HOME/a.pem'\n[audit]\nfile = 'ann@nas:/audit'\n";
    std::fs::write(directory.path().join("s.toml"), settings).unwrap();
    let run = |line: &str| run_with(program().args(line.split(' ')).current_dir(directory.path()), b"");
    run("serve --client 127.0.0.1:0 --peer 127.0.0.1:0 --config s.toml")
        .failed(2, &["line 1: `data_dir`", "full path", "line 3: `tls.cert`", "line 5"]);
    for line in [
        "init --data-dir=~/data",
        "serve --client 127.0.0.1:0 --peer 127.0.0.1:0 --data-dir=~/data",
        "dev --client 127.0.0.1:0 --http 127.0.0.1:0 --data-dir=~/data",
        "restore backups --data-dir=~/data",
        "man ~/data",
    ] {
        run(line).failed(2, &["\"~/data\"", "only a shell expands"]);
    }
    assert_eq!(directory.path().read_dir().unwrap().count(), 1);

    run("init --data-dir ./~/data").ok();
    let node = Node::start(serve_command("./~/data".as_ref()).current_dir(directory.path()));
    let absolute = directory.path().canonicalize().unwrap().join("~/data");
    assert!(node.stop().contains(&format!("data {}", absolute.display())));
    run("recover --data-dir=~/data").failed(2, &["\"./~/data\" for the folder of that name"]);
}

#[test]
fn no_filter_of_the_log_hides_warnings_by_accident() {
    use std::os::unix::fs::PermissionsExt;
    let directory = directory();
    Node::serve(directory.path(), &[]).kill();
    let serve = |filter: &str| {
        let mut command = serve_command(directory.path());
        command.env("STATEHOUSE_LOG", filter);
        command
    };
    for filter in ["warning", "statehouse::raft=debug"] {
        std::fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o755)).unwrap();
        let log = Node::start(&mut serve(filter)).stop();
        assert!(log.contains("other users had access"), "{filter}: {log}");
    }
    run_with(&mut serve("verbose"), b"").failed(2, &["STATEHOUSE_LOG", "verbose", "error, warn, info"]);
}

#[test]
fn a_filter_of_the_log_selects_its_module_in_any_crate() {
    use std::os::unix::fs::PermissionsExt;
    let directory = directory();
    Node::serve(directory.path(), &[]).kill();
    for (module, target) in
        [("raft", "::raft_loop"), ("storage", "_disk::storage"), ("node", "_server::node")]
    {
        std::fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o755)).unwrap();
        let filter = format!("off,statehouse::{module}=debug");
        let log = Node::start(serve_command(directory.path()).env("STATEHOUSE_LOG", filter)).stop();
        let events: Vec<&str> = log.lines().filter(|line| line.contains("\"target\"")).collect();
        assert!(!events.is_empty() && events.iter().all(|event| event.contains(target)), "{module}: {log}");
    }
}
