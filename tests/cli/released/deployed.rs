//! An application that a release has deployed in two environments: its sites, hooks, schedule, waiting
//! request and access rules. `write_deployed` in `tests/released/make` shows the data.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use aws_lc_rs::hmac;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::hold::data_of_version_10;
use super::{extract, later_releases};
use crate::delivery::receiver::{respond_once, response};
use crate::harness::process::{Done, Node, assert_has, program, run_with, serve_command};
use crate::harness::wait::{SOON, Wait};
use crate::http::wire::send;
use crate::users::provider::{now_seconds, send_as};

/// The address of the destination in the data. With another one, the test would have to replace the
/// destination whose rules and credentials it checks.
const BILLING: &str = "127.77.21.5:21077";
/// The time between the kill and the start, whatever the date is: requests and the ids of events expire.
const OUTAGE_S: u64 = 20;

/// A node on the data of a release, beside the files of its application.
struct Deployed<'a> {
    node: Node,
    folder: &'a Path,
    facts: Value,
    root_token: String,
}

impl<'a> Deployed<'a> {
    /// Starts a node on the data directory `data`, after the command `preparation` of the program.
    fn start(folder: &'a Path, data: &str, preparation: Option<&str>) -> Deployed<'a> {
        let deployed = Deployed::serve(folder, data, preparation, &[]);
        for machine in
            "desk rooms requester web-files desk@staging rooms@staging web-files@staging".split(' ')
        {
            deployed.run(&format!("machine verify {machine}")).ok();
        }
        deployed
    }

    /// The same with further options, without a look at the machines.
    fn serve(folder: &'a Path, data: &str, preparation: Option<&str>, options: &[&str]) -> Deployed<'a> {
        let clock = crate::delivery::clock_library(folder);
        let facts: Value = serde_json::from_str(&read(folder, "facts.json")).unwrap();
        let shift_s = (facts["killed_s"].as_u64().unwrap() + OUTAGE_S) as i64 - now_seconds() as i64;
        let shifted = |mut command: Command| {
            command.env("LD_PRELOAD", &clock).env("CLOCK_SHIFT_S", shift_s.to_string()).current_dir(folder);
            command
        };
        if let Some(line) = preparation {
            run_with(shifted(program()).args(line.split(' ')), b"").ok();
        }
        let node =
            Node::start(shifted(serve_command(&folder.join(data))).arg("--public=127.0.0.1:0").args(options));
        let root_token = SOON.until_some("root can log in", || {
            let done = run_with(&mut node.command(["login", "root"]), b"password of root");
            (done.code == 0).then(|| done.ok().to_owned())
        });
        Deployed { node, folder, facts, root_token }
    }

    fn run(&self, line: &str) -> Done {
        let mut command = self.node.command(["--timeout", "300"]);
        command.args(line.split(' ')).env("STATEHOUSE_TOKEN", &self.root_token).current_dir(self.folder);
        run_with(&mut command, b"")
    }

    /// The last word of each call that a user has made to a machine of the guest `desk`.
    fn calls(&self, machine: &str, user: &str) -> Vec<String> {
        let all: Vec<String> =
            serde_json::from_value(self.run(&format!("call {machine} calls")).json()).unwrap();
        let own = all.iter().filter(|call| call.starts_with(user));
        own.map(|call| call.rsplit(' ').next().unwrap().to_owned()).collect()
    }

    fn check_sites(&self) {
        let get = |path: &str, headers: &[&str]| send(&self.node.public, &format!("GET {path}"), headers, "");
        let page = get("/orders/7", &[]);
        assert_eq!(page.ok().trim(), read(self.folder, "web/index.html"));
        assert_eq!(page.headers["x-frame-options"], "DENY");
        let asset = get("/assets/1.css", &[]);
        assert_eq!(asset.ok().trim(), read(self.folder, "web/assets/1.css"));
        assert_has(&asset.headers["cache-control"], &["immutable"]);
        assert_eq!(get("/", &["host: staging.example"]).ok().trim(), read(self.folder, "staging/index.html"));
    }

    fn check_hooks(&self) {
        let post = |hook: &str, secret_file: &str, body: &str| {
            let key = hmac::Key::new(hmac::HMAC_SHA256, read(self.folder, secret_file).as_bytes());
            let header = format!("x-hub-signature-256: {}", hex::encode(hmac::sign(&key, body.as_bytes())));
            send(&self.node.public, &format!("POST /v1/hooks/{hook}"), &[&header], body).status
        };
        // The release has received the first two.
        for body in ["second", "first", "third"] {
            assert_eq!(post("pay", "hook.secret", body), 200, "{body}");
        }
        assert_eq!(post("pay", "staging.secret", "forged"), 401);
        assert_eq!(self.calls("desk", "hook:pay"), ["first", "second", "third"]);
        for body in ["of staging", "again"] {
            assert_eq!(post("pay@staging", "staging.secret", body), 200, "{body}");
        }
        assert_eq!(self.calls("desk@staging", ""), ["staging", "again"]);
    }

    /// Checks that each second has one occurrence: before, during and after the outage.
    fn check_schedule(&self) {
        let killed_s = self.facts["killed_s"].as_u64().unwrap();
        let ticks = SOON.every_ms(300).until_some("the schedule has caught up", || {
            let calls = self.calls("desk", "schedule:tick");
            let ticks = Vec::from_iter(calls.iter().map(|call| call.parse::<u64>().unwrap()));
            (ticks.last() > Some(&(killed_s + OUTAGE_S))).then_some(ticks)
        });
        assert!(ticks[0] <= killed_s && ticks.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{ticks:?}");
    }

    fn check_request(&self, billing: TcpListener) {
        let sent = respond_once(&billing, |_, _| Some(response(201, "", "paid")));
        let replies = || self.run("query requester log").ok().to_owned();
        SOON.until("the reply has run", || !replies().is_empty());
        assert_eq!(replies(), "1 answered 201 paid");
        assert_eq!([sent.method, sent.path, sent.body], ["POST", "/v1/charges/7?cents=5", "order"]);
        let values = ["authorization", "if-match", "idempotency-key"].map(|name| &sent.headers[name]);
        assert_eq!(values, ["Bearer swordfish", "3", self.facts["idempotency_key"].as_str().unwrap()]);
    }

    fn check_end_users(&self) {
        let call = |user: &str, function: &str, body: &str| {
            let token = read(self.folder, &format!("{user}.jwt"));
            send_as(&self.node.public, &token, &format!("POST /v1/machines/{function}"), &[], body)
        };
        let page = r#"{"room":0,"limit":5}"#;
        // A node reuses only the answers of repeated queries.
        for _ in 0..3 {
            assert_eq!(call("ann", "rooms/private", page).json(), json!(["hello"]));
            assert_has(call("bob", "rooms/private", page).text(), &["members only"]);
        }
        self.run("call rooms leave 0 login:ann").ok();
        assert_has(call("ann", "rooms/private", page).text(), &["members only"]);
        assert_eq!(call("ann", "rooms@staging/private", page).status, 403);
        // The role has all functions of `desk`, but that of the hook is reserved.
        call("ann", "desk/note", r#"{"text":"mine"}"#).ok();
        assert_eq!(call("ann", "desk/receive", r#"{"id":"a","body":"forged"}"#).status, 403);
    }

    fn check_records(&self) {
        for line in ["deploy", "deploy --env staging"] {
            assert_eq!(self.run(line).ok(), "nothing to change", "{line}");
        }
        // Only the application's record shows that the schedule has left the file.
        edit_file(self.folder, "schedules.tick", "schedules.renamed");
        let refused = self.run("deploy");
        assert_eq!(refused.code, 1, "{}", refused.text());
        assert_has(&format!("{}{}", refused.text(), refused.stderr), &["schedule tick", "--unlisted"]);
    }

    fn check(&self, billing: TcpListener) {
        self.check_request(billing);
        self.check_sites();
        self.check_hooks();
        self.check_schedule();
        self.check_end_users();
        self.check_records();
    }
}

fn read(folder: &Path, file: &str) -> String {
    std::fs::read_to_string(folder.join(file)).expect("a file of the release").trim().to_owned()
}

fn edit_file(folder: &Path, old: &str, new: &str) {
    std::fs::write(folder.join("statehouse.toml"), read(folder, "statehouse.toml").replace(old, new))
        .unwrap();
}

fn folders() -> Vec<TempDir> {
    let mut releases = later_releases();
    releases.retain(|release| !["0bf8cdc", "dc1bfd4", "f40e177"].iter().any(|old| release.ends_with(old)));
    assert!(!releases.is_empty(), "no release has a deployed application");
    releases.iter().map(|release| with_upgrade_steps(extract(release, "deployed"))).collect()
}

/// Makes the changes of the file that the changelog asks for.
fn with_upgrade_steps(folder: TempDir) -> TempDir {
    edit_file(
        folder.path(),
        "scheme = \"hmac\"\nsecret",
        "scheme = \"hmac\"\nid = \"{body_sha256}\"\nsecret",
    );
    folder
}

/// Waits until no other test uses [`BILLING`].
fn listen_as_billing() -> TcpListener {
    let bind = || TcpListener::bind(BILLING).map_err(|why| format!("{BILLING}: {why}"));
    Wait::up_to(Duration::from_secs(600)).every_ms(100).until_ok("no other test uses the destination", bind)
}

#[test]
fn a_killed_node_continues_its_application() {
    for folder in folders() {
        let billing = listen_as_billing();
        Deployed::start(folder.path(), "data", None).check(billing);
    }
}

#[test]
fn a_backup_restores_an_application() {
    for folder in folders() {
        let billing = listen_as_billing();
        let restored = Deployed::start(folder.path(), "restored", Some("restore backup --data-dir restored"));
        // The new cluster has version 12, and would not send a POST that the lost history may have sent.
        edit_file(folder.path(), "allow = [", "idempotency_keys = true\nallow = [");
        for line in ["deploy", "deploy --env staging", "outbox resume requester"] {
            restored.run(line).ok();
        }
        restored.check(billing);
    }
}

#[test]
fn a_standby_takes_over_an_application() {
    let folder = with_upgrade_steps(data_of_version_10("deployed"));
    let (_billing, wait) = (listen_as_billing(), Wait::up_to(Duration::from_secs(300)).every_ms(200));
    let first = Deployed::serve(folder.path(), "data", None, &["--backup=archive", "--archive-log"]);
    wait.until("the log is archived", || {
        first.run("backup archive --list --json").json()["restorable"] != json!([])
    });
    first.node.stop();
    let standby = Deployed::serve(folder.path(), "standby", None, &["--follow=archive"]);
    wait.until("it can be promoted", || standby.run("cluster promote").code == 0);
    standby.check_sites();
    standby.check_hooks();
    standby.check_end_users();
    standby.check_records();
}
