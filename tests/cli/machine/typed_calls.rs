//! Typed calls of `guests/bank`: with `statehouse call`, in `module run` and in `module check`.

use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::json;

use crate::harness::cluster::ThreeNodes;
use crate::harness::process::{Node, component, directory, offline, program, run_with, write_file};
use crate::harness::wait::SOON;

fn node_with_bank() -> Node {
    Node::temporary(&[]).with_machine("bank", &component("bank"))
}

#[test]
fn calls_print_typed_answers_and_errors() {
    let node = node_with_bank();
    assert_eq!(node.run(["call", "bank", "deposit", "A", "100"]).ok(), "100");
    assert_eq!(node.run(["call", "bank", "transfer", "amount=30", "A", "B b"]).ok(), "70");
    assert_eq!(node.run(["call", "bank", "balance", "B b", "--consistency", "local"]).ok(), "30");
    assert_eq!(node.run(["call", "bank", "balance", "--", "-C"]).ok(), "null");
    assert_eq!(node.run(["call", "bank", "balance", "A", "--json"]).json()["ok"], "70");
    node.run(["call", "bank", "deposit", "A", "-5"]).failed(1, &[r#"{"bad-amount":"-5"}"#]);
    let refused = node.run(["call", "bank", "transfer", "A", "B", "71", "--json"]);
    assert_eq!((refused.code, &refused.json()["refused"]["error"]), (1, &json!({ "too-little": "70" })));
    assert_eq!(
        node.run(["lease", "list", "--machine", "bank", "--json"]).json(),
        json!([]),
        "sessions are closed"
    );

    let keyed = |amount| node.run(["call", "bank", "deposit", "A", amount, "--idempotency-key", "4711"]);
    assert_eq!((keyed("1").ok(), keyed("amount=1").ok()), ("71", "71"));
    keyed("2").failed(1, &["4711"]);
}

#[test]
fn arguments_come_from_files_and_json_is_printed_intact() {
    let node = node_with_bank();
    let file = |content: &[u8]| format!("account={}", write_file(node.directory(), "account.txt", content));
    let lines = file("\u{feff}a=\"b\"\r\nc\n".as_bytes());
    assert_eq!(node.run(["call", "bank", "deposit", "--file", &lines, "5"]).ok(), "5");
    let event = node.run(["watch", "bank", "--from", "2", "--limit", "1"]);
    assert!(event.ok().contains(r#"{"account":"a=\"b\"\r\nc\n","#), "{event:?}");
    node.run(["call", "bank", "balance", "--file", &file(b"k\xe4se")]).failed(2, &["is not UTF-8"]);

    for word in ["@ann", "-"] {
        node.run(["call", "bank", "deposit", word, "7"]).ok();
        let mut balance = node.command(["call", "bank", "balance", "--file", "account=-"]);
        assert_eq!(run_with(&mut balance, format!("{word}\r\n").as_bytes()).ok(), "7");
    }
    node.run(["call", "bank", "balance", "acount=A"]).failed(2, &["unknown argument `acount`"]);
    node.run(["call", "bank", "transfer", "\"x\"", "B", "1"]).failed(1, &[r#"{"unknown-account":"\"x\""}"#]);
}

#[test]
fn bad_calls_are_refused_before_they_are_sent() {
    let node = node_with_bank();
    let index = || node.run(["call", "bank", "balance", "A", "--json"]).json()["index"].clone();
    let before = index();
    for (words, parts) in [
        ("withdraw", &["unknown function `withdraw`", "deposit, transfer", "balance"][..]),
        ("deposit A", &["missing argument `amount`", "deposit: func(account: string, amount: s64)"]),
        ("deposit A 1.5", &["amount: expected s64", "found 1.5"]),
        ("deposit A 9223372036854775808", &["amount: expected s64", "found 9223372036854775808"]),
        ("deposit A 1 2", &["too many arguments"]),
        ("deposit acount=A amount=1", &["unknown argument `acount`"]),
        ("balance Account=A", &["unknown argument `Account`", "write `account`"]),
        ("balance --file a.txt", &["NAME=FILE"]),
        ("balance --file name=-", &["unknown argument `name`"]),
        ("balance account=A --file account=-", &["duplicate"]),
        ("deposit --file account=- --file amount=-", &["only one"]),
        ("deposit A 1 --consistency local", &["is a command"]),
        ("balance A --idempotency-key k", &["is a query"]),
    ] {
        run_with(node.command(["call", "bank"]).args(words.split(' ')), b"").failed(2, parts);
    }
    assert_eq!(index(), before);
    node.run(["apply", "bank", "deposit A 1"]).failed(1, &["code 2", "statehouse call bank"]);
}

#[test]
fn each_call_is_applied_once_while_the_leader_is_killed() {
    const CALLERS: u64 = 3;
    const CALLS: u64 = 10;
    // On addresses of their own: another test's node must not answer at the port of the killed one.
    let mut three = ThreeNodes::start_empty(&[]);
    three.create("bank", &component("bank"));
    SOON.until("all nodes vote", || !three.node(0).run(["member", "list"]).ok().contains("learner"));
    let endpoints = [0, 1, 2].map(|number| three.node(number).client.as_str()).join(",");
    let call = |words: &[&str]| {
        run_with(program().args(["--endpoints", &endpoints, "call", "bank"]).args(words), b"")
    };
    let answered = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..CALLERS {
            scope.spawn(|| {
                for _ in 0..CALLS {
                    call(&["deposit", "A", "1"]).ok();
                    answered.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        SOON.until("calls are under way", || answered.load(Ordering::Relaxed) >= CALLS);
        three.kill(0);
    });
    assert_eq!(call(&["balance", "A"]).ok(), (CALLERS * CALLS).to_string());
}

#[test]
fn scripts_call_functions_and_expect_typed_results() {
    let run =
        |script: &str| run_with(program().args(["module", "run", &component("bank")]), script.as_bytes());
    let script = r#"
        call deposit 'A a' 100
        = 100
        watch B
        call transfer source="A a" B 30
        = 3 put B {"changed":{"account":"B","balance":"30"}}
        = 70
        !1 call transfer B C 31
        = refused with code 1: {"too-little":"30"}
        !2 call deposit B ten
        call balance C
        = null"#;
    assert!(run(script).ok().ends_with("\n70\nnull"));
    run("!1 call deposit A").failed(1, &["line 1", "missing argument `amount`"]);
}

#[test]
fn a_check_generates_calls_that_the_machine_accepts() {
    let directory = directory();
    let check = |lines: &str| {
        let examples = write_file(directory.path(), "examples.txt", lines);
        offline(&["module", "check", &component("bank"), "--json", "--count", "300", "--commands", &examples])
    };
    let report = check("call deposit A 5\ncall balance A\n").json();
    assert_eq!(report["deterministic"], true);
    assert!(report["inputs"]["commands_accepted"].as_u64() > Some(150), "{report}");
    assert!(report["inputs"]["refused"].as_u64() > Some(10), "{report}");
    assert!(report["queries"]["answered"].as_u64() > Some(10), "{report}");
    check("call deposit A five\n").failed(2, &["call deposit A five", "expected s64"]);
}
