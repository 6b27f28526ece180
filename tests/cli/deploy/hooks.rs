//! Signed webhooks, and the functions that end users cannot call. `tests/public` has more signers.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aws_lc_rs::hmac;
use parking_lot::Mutex;
use serde_json::json;
use standardwebhooks::Webhook;

use super::{Checkout, Node, SECRET, assert_stopped, records, run};
use crate::harness::cluster::{ThreeNodes, lead, wait_for_replicas};
use crate::harness::process::{assert_has, component, directory, program, write_file};
use crate::harness::small_disk::SmallDisk;
use crate::harness::wait::SOON;
use crate::http::wire::{Events, Reply, send};
use crate::module::dev::Dev;
use crate::users::provider::{Provider, key_set, now_seconds, send_as};
use crate::users::{add, enable, run_as};

pub const PUBLIC: [&str; 2] = ["--public", "127.0.0.1:0"];
pub const HOOK: &str =
    "[hooks.pay]\ncommand = 'receive'\nscheme = 'standard'\nsecret = { env = 'PAYMENTS_SECRET' }\n";
pub const TICKS: &str = "[schedules.tick]\ncommand = 'tick'\ncron = '* * * * * *'\nzone = 'Europe/Berlin'\n";
pub const VISITORS: &str =
    "[roles.all]\nanonymous = true\ngrants = { right = 'call', machine = 'desk', functions = '*' }\n";
const OTHER_SECRET: &str = "whsec_b3RoZXIgb3RoZXIgb3RoZXIgb3RoZXIgb3RoZXI=";

/// An application with the machine `desk`, and these further tables.
pub fn desk(tables: &str) -> Checkout {
    let checkout = Checkout(directory());
    checkout.write("statehouse.toml", &format!("machines.desk.module = {:?}\n{tables}", component("desk")));
    checkout.write("other.secret", OTHER_SECRET);
    checkout
}

/// The calls that a user has made.
pub fn calls(node: &Node, user: &str) -> Vec<String> {
    let all: Vec<String> = SOON.until_ok("the machine answers", || {
        let done = node.run(["query", "desk", r#"{"calls":{}}"#]);
        serde_json::from_str(done.text()).map_err(|_| format!("{done:?}"))
    });
    all.iter().filter_map(|call| Some(call.strip_prefix(user)?.strip_prefix(' ')?.to_owned())).collect()
}

/// Waits for an occurrence of [`TICKS`] from now on, and returns the seconds of all.
pub fn await_ticks(node: &Node) -> Vec<u64> {
    let now = now_seconds();
    SOON.every_ms(300).until_some("the schedule has caught up", || {
        let ticks = Vec::from_iter(calls(node, "schedule:tick").iter().map(|it| it.parse::<u64>().unwrap()));
        (ticks.last() > Some(&now)).then_some(ticks)
    })
}

#[track_caller]
pub fn assert_each_second_once(ticks: &[u64]) {
    assert!(ticks.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{ticks:?}");
}

fn signed(secret: &str, id: &str, seconds: u64, body: &str) -> String {
    let signature = Webhook::new(secret).unwrap().sign(id, seconds as i64, body.as_bytes()).unwrap();
    format!("webhook-id: {id}\r\nwebhook-timestamp: {seconds}\r\nwebhook-signature: v1,AAAA {signature}")
}

fn post(address: &str, hook: &str, secret: &str, id: &str) -> Reply {
    send(address, &format!("POST /v1/hooks/{hook}"), &[&signed(secret, id, now_seconds(), "{}")], "{}")
}

fn hex_hmac(bytes: &[u8]) -> String {
    hex::encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes()), bytes))
}

#[test]
fn only_signed_events_reach_the_log_and_each_succeeds_once() {
    let stripe = HOOK.replace("pay", "stripe").replace("standard", "stripe");
    let raw = HOOK.replace("pay", "raw").replace("standard", "hmac").replace("receive", "receive-bytes")
        + "\nid = '{body_sha256}'\n";
    let (node, checkout) = (Node::audited(&PUBLIC), desk(&format!("{HOOK}{stripe}{raw}")));
    assert_eq!(
        checkout.steps(&node, ""),
        "create machine desk, create hook pay, create hook stripe, create hook raw"
    );
    assert_eq!(checkout.steps(&node, ""), "");
    let to = |hook: &str, headers: &str, body: &[u8]| {
        send(&node.public, &format!("POST /v1/hooks/{hook}"), &[headers], body)
    };
    let of_stripe = |seconds: u64, body: &str| {
        format!("stripe-signature: t={seconds},v1=00,v1={}", hex_hmac(format!("{seconds}.{body}").as_bytes()))
    };
    let index =
        || send(&node.http, "GET /v1/machines/desk/calls", &[], "").headers["statehouse-index"].clone();
    let (before, now) = (index(), now_seconds());
    for (hook, headers, why) in [
        ("pay", "accept: */*".into(), "`webhook-signature` is missing"),
        ("pay", signed(OTHER_SECRET, "a", now, "{}"), "wrong"),
        ("pay", signed(SECRET, "a", now, "{ }"), "wrong"),
        ("pay", signed(SECRET, "a", now, "{}").replace("id: a", "id: b"), "wrong"),
        ("pay", signed(SECRET, "a", now - 900, "{}"), "limit is 300"),
        ("pay", signed(SECRET, "a", now + 900, "{}"), "limit is 300"),
        ("stripe", of_stripe(now - 900, "{}"), "limit is 300"),
        ("stripe", of_stripe(now, "{}").replace("v1=", "v0="), "wrong"),
        ("stripe", format!("stripe-signature: t={now},v1="), "wrong"),
        ("raw", "x-hub-signature-256: sha256=".into(), "wrong"),
    ] {
        to(hook, &headers, b"{}").problem(401, "UNAUTHENTICATED", &[why]);
    }
    to("raw", "content-length: 1048577\r\nx-hub-signature-256: 00", b"").problem(
        413,
        "TOO_LARGE",
        &["1048576"],
    );
    to("stripe", &of_stripe(now, "{}"), b"{}").problem(400, "INVALID", &["`id`"]);
    to("nope", "accept: */*", b"").problem(404, "NOT_FOUND", &["nope"]);
    assert_eq!(index(), before);

    for (mode, status) in [("refuse", 422), ("crash", 500), ("work", 200), ("crash", 200), ("work", 200)] {
        run(&node, &format!("call desk set-mode {mode}")).ok();
        let reply = post(&node.public, "pay", SECRET, "a");
        assert!(reply.status == status && !reply.text().contains("planned"), "{reply:?}");
        assert_eq!(run(&node, "doctor").text().contains("hook pay has failed"), status != 200);
    }
    for body in [r#"{"id":"a","pending":2}"#, r#"{"id":"a","pending":1}"#] {
        to("stripe", &of_stripe(now_seconds(), body), body.as_bytes()).ok();
        to("raw", &format!("x-hub-signature-256: sha256={}", hex_hmac(b"\xff\0")), b"\xff\0").ok();
    }
    assert_eq!(
        ["hook:pay", "hook:stripe", "hook:raw"].map(|user| calls(&node, user)),
        [["a {}"], [r#"a {"id":"a","pending":2}"#], ["[255, 0]"]]
    );
    SOON.until("the audit log has the hook's user", || node.audit_log().contains("hook:raw"));
}

#[test]
fn secrets_rotate_and_stay_in_their_environment() {
    let (node, checkout) = (Node::temporary(&[]), desk(&format!("{HOOK}[env.test]\n")));
    let statuses =
        |hook: &str| [SECRET, OTHER_SECRET].map(|secret| post(&node.http, hook, secret, "a").status);
    let (old, new) = ("{ env = 'PAYMENTS_SECRET' }", "{ file = 'other.secret' }");
    checkout.deploy(&node, "").ok();
    checkout.deploy(&node, "--env test").failed(2, &["its own `secret`"]);
    checkout.edit(old, new);
    assert_stopped(checkout.deploy(&node, ""), &["different secret", "--replace-secrets"]);
    checkout.edit(new, &format!("[{old}, {new}]"));
    assert_eq!((&*checkout.steps(&node, ""), statuses("pay")), ("change hook pay", [200, 200]));
    checkout.edit(&format!("{old}, "), "");
    checkout.edit("[env.test]", &format!("[env.test]\nhooks.pay.secret = {old}"));
    assert_stopped(checkout.deploy(&node, "--env test"), &["would have the secret of pay"]);
    checkout.deploy(&node, "").ok();
    assert_eq!(checkout.steps(&node, "--env test"), "create machine desk@test, create hook pay@test");
    assert_eq!(["pay", "pay%40test"].map(statuses), [[401, 200], [200, 401]]);
    assert_has(run(&node, "call desk@test calls").ok(), &["hook:pay a"]);
    assert_eq!(records(&node)[1]["bindings"], json!(["hook pay@test"]));

    checkout.edit("machines.desk", "machines.other");
    assert_stopped(checkout.deploy(&node, ""), &["`change hook pay` also affects the application desk"]);
}

#[test]
fn end_users_cannot_call_a_reserved_function_until_it_is_released() {
    let (node, provider) = (Node::temporary(&PUBLIC), Provider::start());
    let issuer =
        format!("url = {:?}\naudience = 'app'\nroles = 'wide'\nkeys.file = 'keys.json'", provider.url);
    let checkout = desk(&format!(
        "{VISITORS}[roles.wide]\ngrants = {{ right = 'command', machine = '*' }}\n\
         [issuers.login]\n{issuer}\n#\n"
    ));
    checkout.write("keys.json", &key_set(&[1]));
    let (root, ann) = (enable(&node), provider.sign(1, &json!({}), &json!({ "aud": "app" })));
    let admin = |line: &str| run_as(&node, &root, &Vec::from_iter(line.split(' ')));
    let call = |token: &str, path: &str, body: &str| {
        send_as(&node.public, token, &format!("POST /v1/machines/{path}"), &[], body)
    };
    let (arguments, as_root) = (r#"{"id":"x","body":""}"#, format!("--token={root}"));
    let statuses = || ["", &ann].map(|token| call(token, "desk/receive", arguments).status);
    checkout.deploy(&node, &as_root).ok();
    assert_eq!(statuses(), [200, 200]);

    checkout.edit("#\n", &format!("{HOOK}{TICKS}"));
    let deployer =
        add(&node, &root, "ci", &[&["manage", "--machine", "desk"], &["query", "--machine", "desk"]]);
    assert_eq!(
        checkout.steps(&node, &format!("--token={deployer} --machines-only")),
        "reserve functions desk"
    );
    assert_eq!(statuses(), [403, 403]);
    assert_eq!(checkout.steps(&node, &as_root), "create hook pay, create schedule tick");
    for start in [r#"{"receive":"#, r#" {"\u0072eceive":"#, r#"{"note":{"text":""},"receive":"#] {
        assert_eq!(call(&ann, "desk/-/apply", &format!("{start}{arguments}}}")).status, 403);
    }
    run_as(&node, &ann, &["call", "desk", "tick", "2020-01-01T00:00:00Z"]).failed(1, &["reserved"]);
    call(&ann, "desk/note", r#"{"text":""}"#).ok();
    admin("call desk receive by hand").ok();
    call(&root, "desk/note", r#"{"text":""}"#).problem(403, "PERMISSION_DENIED", &["public port"]);

    let location = checkout.path("backups").display().to_string();
    admin(&format!("backup {location}")).ok();
    admin(&format!("restore {location} --machine desk --as copy")).ok();
    call(&ann, "copy/receive", arguments).problem(403, "PERMISSION_DENIED", &["reserved"]);
    admin("machine delete copy --yes").ok();

    admin("application release desk tick").failed(1, &["schedule tick"]);
    for line in ["application unbind schedule tick", "application release desk tick"] {
        admin(line).ok();
        admin(line).failed(1, &["application bindings"]);
    }
    checkout.edit(&format!("{HOOK}{TICKS}"), "");
    assert_stopped(checkout.deploy(&node, &as_root), &["the hook pay", "--unlisted"]);
    assert_has(&checkout.deploy(&node, &format!("{as_root} --unlisted revoke")).stderr, &["stay closed"]);
    assert_eq!((post(&node.public, "pay", SECRET, "a").status, statuses()), (404, [403, 403]));
    checkout.edit("functions = '*'", "functions = ['*', 'receive']");
    assert_eq!(checkout.steps(&node, &as_root), "change role all, release functions desk");
    assert_eq!((statuses(), admin("application bindings --json").json()), ([200, 200], json!([])));
}

#[test]
fn an_invariant_is_closed_to_end_users_also_in_a_stream_that_is_open() {
    let (node, checkout) = (Node::temporary(&PUBLIC), desk(VISITORS));
    checkout.deploy(&node, "").ok();
    let mut live =
        Events::request(&node.public, "GET /v1/machines/desk/calls", &["accept: text/event-stream"], "");
    assert_eq!(live.named().1, json!([]));
    checkout.edit("[roles.all]", "machines.desk.invariants = ['calls']\n[roles.all]");
    assert_eq!(checkout.steps(&node, ""), "reserve functions desk");
    run(&node, "call desk note private").ok();
    assert_eq!(live.named().1["reason"], "PERMISSION_DENIED");
    send(&node.public, "GET /v1/machines/desk/calls", &[], "").problem(
        403,
        "PERMISSION_DENIED",
        &["reserved"],
    );
}

#[test]
fn mistakes_in_the_file_are_named_with_their_line() {
    let node = Node::temporary(&[]);
    for (old, new, parts) in [
        ("'standard'", "'strype'", [":4: hooks.pay.scheme", "did you mean \"stripe\""]),
        ("{ env = 'PAYMENTS_SECRET' }", "'hidden-text'", [":5: hooks.pay.secret", "does not belong"]),
        ("{ env = 'PAYMENTS_SECRET' }", "[]", [":2: hooks.pay", "one or two"]),
        ("'receive'", "'recieve'", [":2: hooks.pay", "unknown function"]),
        ("'receive'", "'calls'", [":2: hooks.pay", "is a query"]),
        ("'receive'", "'note'", [":2: hooks.pay", "`text` of `note` does not fit"]),
        ("'receive'", "'receive'\nheaders = 'X-Topic'", [":2: hooks.pay", "needs a parameter `x-topic`"]),
        ("functions = '*'", "functions = 'receive'", [":2: hooks.pay", "closes `receive`"]),
        ("'tick'", "'receive'", [":6: schedules.tick", "only `at`"]),
        ("* * * * * *", "0 25 * * *", [":8: schedules.tick.cron", "not a cron expression"]),
        ("* * * * * *", "0 8 * *", [":8: schedules.tick.cron", "not a cron expression"]),
        ("* * * * * *", "0 8 30 2 *", [":8: schedules.tick.cron", "never occurs"]),
        ("Europe/Berlin", "Berlin", [":9: schedules.tick.zone", "unknown time zone"]),
    ] {
        desk(&format!("{HOOK}{TICKS}{VISITORS}").replace(old, new)).deploy(&node, "").failed(2, &parts);
    }
}

#[test]
fn module_dev_follows_the_hooks_and_schedules_of_the_file() {
    let (checkout, mut command) = (desk(&format!("{HOOK}{TICKS}[site]\npath = 'unbuilt'")), program());
    command.args(["module", "dev", "--no-checks"]).env("STATEHOUSE_CACHE_DIR", checkout.path("cache"));
    let mut dev = Dev::start(command.env("PAYMENTS_SECRET", SECRET).current_dir(checkout.path("")));
    dev.next("configured");
    dev.run(&["call", "desk", "receive", "a", "b", "--as", "ann"]).failed(1, &["reserved"]);
    SOON.until("the schedule runs", || dev.run(&["call", "desk", "calls"]).ok().contains("schedule:tick"));
    checkout.edit(TICKS, "");
    dev.next("configured");
    let listed = dev.run(&["application", "bindings"]);
    assert!(listed.ok().contains("/v1/hooks/pay") && !listed.ok().contains("schedule"), "{listed:?}");
}

/// One attempt of a provider, whose retries have other bytes. Returns whether it was acknowledged.
fn attempt(address: &str, id: usize, number: usize) -> io::Result<bool> {
    let (mut stream, body, mut status) = (TcpStream::connect(address)?, number.to_string(), [0; 12]);
    let headers = signed(SECRET, &id.to_string(), now_seconds(), &body);
    let start = "POST /v1/hooks/pay HTTP/1.1\r\nhost: localhost\r\ncontent-length:";
    stream.set_read_timeout(Some(Duration::from_secs(60)))?;
    stream.write_all(format!("{start} {}\r\n{headers}\r\n\r\n{body}", body.len()).as_bytes())?;
    stream.read_exact(&mut status)?;
    assert!(matches!(&status[9..], b"200" | b"503" | b"504"), "{}", status.escape_ascii());
    Ok(status.ends_with(b"200"))
}

#[test]
fn repeated_and_reordered_events_and_occurrences_apply_once_while_leaders_are_killed() {
    const EVENTS: usize = 1_000;
    let (mut three, checkout) = (ThreeNodes::start_empty(&PUBLIC), desk(&format!("{HOOK}{TICKS}")));
    checkout.deploy(three.node(0), "").ok();
    wait_for_replicas(three.node(0), "desk");
    await_ticks(three.node(0));
    // A killed node's port may go to another test, so nothing is sent there afterwards.
    let addresses = Mutex::new(Vec::<String>::new());
    for (leader, stride) in [(1, 7), (2, 331), (0, 997)] {
        lead(three.node(0), "desk", &format!("n{leader}"));
        *addresses.lock() = three.running().map(|node| node.public.clone()).collect();
        let sent = AtomicUsize::new(0);
        let provider = || {
            // Each round has new events and all earlier ones, in another order.
            let known = [EVENTS, EVENTS / 3, 2 * EVENTS / 3][leader];
            while let position @ ..EVENTS = sent.fetch_add(1, Ordering::Relaxed) {
                let mut number = position;
                SOON.every_ms(100).until("the event is acknowledged", || {
                    number += 1;
                    let address = addresses.lock().iter().cycle().nth(number % 6).cloned().unwrap();
                    attempt(&address, position * stride % EVENTS % known, number).unwrap_or(false)
                });
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..16 {
                scope.spawn(provider);
            }
            SOON.every_ms(1).until("events are under way", || sent.load(Ordering::Relaxed) > 100);
            addresses.lock().remove(leader);
            three.kill(leader);
        });
        three.restart(leader);
    }
    let applied = calls(three.node(0), "hook:pay");
    let ids = BTreeSet::from_iter(applied.iter().map(|call| call.split(' ').next()));
    assert_eq!((applied.len(), ids.len()), (EVENTS, EVENTS));
    (0..3).for_each(|number| three.kill(number));
    three.restart_all(0..3);
    assert_each_second_once(&await_ticks(three.node(1)));
    wait_for_replicas(three.node(0), "desk");
}

#[test]
fn a_rollback_or_a_restore_forgets_exactly_the_events_and_occurrences_whose_effects_it_loses() {
    let (node, checkout) =
        (Node::temporary(&PUBLIC), desk(&format!("{HOOK}{TICKS}{VISITORS}[site]\npath = 'web'")));
    checkout.write("web/index.html", "page");
    checkout.deploy(&node, "").ok();
    post(&node.public, "pay", SECRET, "kept").ok();
    let (first, location) = (await_ticks(&node)[0], checkout.path("backups").display().to_string());
    node.run(["backup", &location]).ok();
    let next = [std::fs::read(component("desk")).unwrap(), b"\0\x02\x01x".into()].concat();
    checkout.edit(&component("desk"), &write_file(checkout.0.path(), "next.wasm", next));
    assert_eq!(checkout.steps(&node, ""), "upgrade machine desk");
    post(&node.public, "pay", SECRET, "lost").ok();
    assert_each_second_once(&await_ticks(&node));

    run(&node, "machine rollback desk --state --yes").ok();
    let restored = Node::temporary(&PUBLIC);
    restored.run(["restore", &location]).ok();
    assert_eq!(records(&restored), records(&node));
    for node in [&node, &restored] {
        assert_eq!(calls(node, "hook:pay"), ["kept {}"]);
        for id in ["kept", "lost", "lost"] {
            post(&node.public, "pay", SECRET, id).ok();
        }
        assert_eq!(calls(node, "hook:pay"), ["kept {}", "lost {}"]);
        run(node, "outbox resume desk").ok();
        assert_each_second_once(&[vec![first - 1], await_ticks(node)].concat());
        assert_eq!(send(&node.public, "POST /v1/machines/desk/tick", &[], "").status, 403);
        assert_eq!(send(&node.public, "GET /", &[], "").ok(), "page");
    }
}

#[test]
fn a_crashing_event_counts_once_for_a_guard_however_often_it_is_retried() {
    let (node, checkout) = (Node::temporary(&[]), desk(HOOK));
    checkout.deploy(&node, "").ok();
    let next = [std::fs::read(component("desk")).unwrap(), b"\0\x02\x01x".into()].concat();
    checkout.edit(&component("desk"), &write_file(checkout.0.path(), "next.wasm", next));
    assert_eq!(checkout.steps(&node, ""), "upgrade machine desk");
    run(&node, "call desk set-mode crash").ok();
    let has_fired = || run(&node, "doctor").text().contains("guard");
    for id in ["a", "a", "a", "a", "b", "a", "b"] {
        assert_eq!(post(&node.http, "pay", SECRET, id).status, 500);
    }
    assert!(!has_fired());
    assert_eq!(post(&node.http, "pay", SECRET, "c").status, 500);
    SOON.until("the third event fires the guard", has_fired);
}

#[test]
#[ignore = "mounts a file system: make test-disks"]
fn on_a_full_disk_hooks_schedules_and_sites_fail_by_name_and_lose_nothing() {
    let (node, checkout) = (Node::temporary(&PUBLIC), desk(&format!("{HOOK}{TICKS}[site]\npath = 'web'")));
    checkout.write("web/index.html", "first");
    checkout.deploy(&node, "").ok();
    post(&node.public, "pay", SECRET, "before").ok();
    await_ticks(&node);

    let (disk, node) = SmallDisk::restart_on_full(node, &PUBLIC);
    SOON.every_ms(300).until("doctor names the schedule and the cause", || {
        run(&node, "doctor").text().contains("schedule tick has failed: the disk of the node")
    });
    for id in ["before", "during"] {
        post(&node.public, "pay", SECRET, id).problem(429, "LIMIT_REACHED", &["no disk space"]);
    }
    checkout.write("web/index.html", "second");
    assert_stopped(checkout.deploy(&node, ""), &["site web", "is full"]);
    assert_eq!(send(&node.public, "GET /", &[], "").ok(), "first");

    disk.resize("4g");
    let node = node.kill_and_restart(&PUBLIC);
    assert_each_second_once(&await_ticks(&node));
    for id in ["before", "during"] {
        post(&node.public, "pay", SECRET, id).ok();
    }
    assert_eq!(calls(&node, "hook:pay"), ["before {}", "during {}"]);
    assert_eq!(checkout.steps(&node, ""), "publish site web");
    assert_eq!(send(&node.public, "GET /", &[], "").ok(), "second");
}
