//! A release's routes and resident machine: on a killed node, in an encrypted backup, and on a standby.
//! `write_routed` in `tests/released/make` shows the data.

use std::path::Path;

use serde_json::json;
use tempfile::TempDir;

use super::{extract, releases_from_0_6_0};
use crate::harness::process::{Done, Node, program, run_with, serve_command};
use crate::harness::wait::SOON;
use crate::http::wire::send;

/// The notes of the desk, and the items of the list. The first is in the backup and in the list's
/// snapshot. The second is only in the log and its archive.
const TEXTS: [&str; 2] = ["saved", "logged"];

/// A node beside the files of a release.
struct Routed<'a> {
    node: Node,
    folder: &'a Path,
}

impl<'a> Routed<'a> {
    fn serve(folder: &'a Path, data: &str, options: &[&str]) -> Routed<'a> {
        let node = Node::start(serve_command(&folder.join(data)).args(options).current_dir(folder));
        Routed { node, folder }
    }

    fn run(&self, line: &str) -> Done {
        let mut command = self.node.command(["--timeout", "300"]);
        run_with(command.args(line.split(' ')).current_dir(self.folder), b"")
    }

    fn check_routes(&self) {
        let request =
            |line: &str, body: &str| send(&self.node.http, line, &["content-type: application/json"], body);
        let post = || request("POST /api/notes", r#"{"Text":"new"}"#);

        assert_eq!(post().status, 201);
        assert_eq!(request("PUT /api/mode/refuse", "").status, 204);
        let refused = post();
        assert_eq!((refused.status, refused.text()), (409, r#"{"problem":"not yet"}"#));

        // Each note begins with its user, and this cluster has none.
        let notes = [TEXTS[0], TEXTS[1], "new"].map(|text| format!(" {text}"));
        assert_eq!(request("GET /api/notes", "").json(), json!(notes));
        assert_eq!(self.run("deploy --without-users").ok(), "nothing to change");
    }

    fn check_resident_machine(&self, items: &[&str]) {
        assert_eq!(self.run("query list list").ok(), items.join("\n"));

        // After a crash, the machine is rebuilt from its snapshot and the log.
        self.run("apply list crash").failed(1, &["trapped"]);
        assert_eq!(self.node.run(["apply", "list", "add new"]).ok(), (items.len() + 1).to_string());
    }

    /// Checks that both machines continue from their data, in which the list has `items`.
    fn check(&self, items: &[&str]) {
        for machine in ["desk", "list"] {
            self.run(&format!("machine verify {machine}")).ok();
        }
        self.check_routes();
        self.check_resident_machine(items);
    }
}

fn folders() -> Vec<TempDir> {
    releases_from_0_6_0().iter().map(|release| extract(release, "routed")).collect()
}

/// Runs a command that needs no node.
fn run_in(folder: &Path, line: &str) -> Done {
    run_with(program().args(line.split(' ')).current_dir(folder), b"")
}

#[test]
fn a_killed_node_continues_its_routes_resident_machine_and_encrypted_backups() {
    for folder in folders() {
        let routed = Routed::serve(folder.path(), "data", &[]);
        routed.check(&TEXTS);

        routed.run("backup backup --key-file first.key").ok();
        let listing = run_in(folder.path(), "backup backup --list --json --key-file second.key").json();
        assert_eq!(listing["backups"].as_array().map(Vec::len), Some(2), "{listing}");
    }
}

#[test]
fn an_encrypted_backup_and_its_archived_log_restore_with_either_key_and_not_without() {
    for folder in folders() {
        let run = |line: &str| run_in(folder.path(), line);
        run("restore backup --data-dir restored").failed(1, &["is encrypted", "--key-file"]);
        run("backup backup --verify --key-file first.key").ok();
        run("restore backup --data-dir restored --key-file second.key").ok();

        Routed::serve(folder.path(), "restored", &[]).check(&TEXTS);
    }
}

#[test]
fn a_standby_goes_on_following_and_can_be_promoted() {
    for folder in folders() {
        let following = ["--follow=backup", "--follow-key-file=second.key"];
        let standby = Routed::serve(folder.path(), "standby", &following);
        let archiving = ["--backup=backup", "--backup-key-file=first.key", "--archive-log"];
        let source = Routed::serve(folder.path(), "data", &archiving);

        source.node.run(["apply", "list", "add followed", "--timeout", "300"]).ok();
        SOON.every_ms(200).until("the standby has the new item", || {
            standby.run("query list count --consistency local").text().trim() == "3"
        });
        source.node.stop();

        standby.run("cluster finalize").ok();
        SOON.every_ms(200).until("it can be promoted", || standby.run("cluster promote").code == 0);
        standby.check(&[TEXTS[0], TEXTS[1], "followed"]);
    }
}
