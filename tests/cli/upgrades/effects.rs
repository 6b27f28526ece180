//! The effects of rollbacks and deletions outside the machine.

use std::time::Duration;

use serde_json::{Value, json};

use super::run;
use crate::delivery::receiver::{Receiver, response};
use crate::harness::process::{Node, assert_has, component};
use crate::harness::wait::Wait;
use crate::users::{add, enable, run_as};

const WAIT: Wait = Wait::up_to(Duration::from_secs(120)).every_ms(50);

fn entries(kind: &str, target: &str, [sent, repeated, discarded]: [u64; 3]) -> Value {
    json!({ "kind": kind, "target": target, "sent": sent, "repeated": repeated, "discarded": discarded })
}

/// The lost and the repeated messages from one machine.
fn messages_from(effects: &Value, sender: &str) -> Value {
    let pairs = effects["messages"]["pairs"].as_array().expect("a list");
    let pair = pairs.iter().find(|pair| pair["sender"] == sender).unwrap_or_else(|| panic!("{effects}"));
    json!([pair["lost"], pair["repeated"]])
}

#[test]
fn rollbacks_and_deletions_name_the_work_that_has_left_the_machine_and_that_waits() {
    let (courier, receiver) = (component("courier"), Receiver::start(|_, _| Some(response(200, "", ""))));
    let node = Node::temporary(&[]).with_machine("d", &courier).with_machine("e", &courier);
    let apply = |machine: &str, command: &str| node.run(["apply", machine, command]).ok().to_owned();
    let drain = |machine: &str| {
        run(&node, &format!("outbox resume {machine}")).ok();
        let list = format!("outbox list {machine} --json");
        WAIT.until("the outbox is empty", || run(&node, &list).json()["bytes"] == 0);
        run(&node, &format!("outbox pause {machine}")).ok();
    };
    run(&node, &format!("destination set pay {} --machine d", receiver.url)).ok();
    run(&node, "outbox pause d").ok();
    for command in ["add 100", "after 0 pay e 1", "post pay before"] {
        apply("d", command);
    }
    let upgraded = run(&node, &format!("machine upgrade d --module {courier} --json")).json();
    node.run(["apply", "d", "times 2 pay e 1", "--idempotency-key", "k"]).ok();
    apply("d", "times 2 call pay after");
    drain("d");
    apply("e", "pay d 1");
    drain("e");
    apply("d", "times 4 pay e 1");
    apply("d", "times 3 post pay never");

    let lines =
        ["timers    1 fired", "to pay: 2 sent and forgotten, 1 to be sent again", "1 idempotency key"];
    assert_has(run(&node, "machine rollback d --state --dry-run").ok(), &lines);
    let line =
        format!("machine rollback d --state --yes --json --index {}", upgraded["versions"]["last_index"]);
    let (done, again) = (run(&node, &line).json(), run(&node, &line).json());
    let outbox = [
        entries("timer", "", [0, 1, 0]),
        entries("message", "e", [0, 0, 4]),
        entries("webhook", "pay", [2, 1, 3]),
    ];
    let effects = &done["effects"];
    assert_eq!((&effects["outbox"], &effects["partial"]), (&json!(outbox), &json!(false)));
    assert_eq!(["d", "e"].map(|sender| messages_from(effects, sender)), [json!([0, 3]), json!([1, 0])]);
    assert_eq!(done["preview"]["effects"], *effects);
    assert_eq!((&again["repeated"], &again["effects"]["outbox"]), (&json!(true), &effects["outbox"]));

    drain("d");
    let count = |machine: &str| run(&node, &format!("query {machine} count")).ok().parse::<u64>().unwrap();
    assert_eq!(count("d") + count("e"), 100 + 3 - 1);
    assert_eq!(["before", "after", "never"].map(|body| receiver.with_body(body).len()), [2, 2, 0]);

    apply("d", "times 2 pay e 1");
    apply("e", "after 0 add 1");
    assert_has(run(&node, "machine delete d --dry-run").ok(), &["messages  to e: 2 unfinished"]);
    let effects = run(&node, "machine delete d --yes --json").json()["effects"].take();
    assert_eq!(effects["outbox"], json!([entries("message", "e", [0, 0, 2])]));
    assert_eq!(messages_from(&effects, "d")[0], 2);
    assert_has(&run(&node, "machine delete e --yes").stderr, &["timers    1 unfinished and discarded"]);
}

#[test]
fn the_preview_of_a_deletion_does_not_reveal_the_machines_of_other_users() {
    let node = Node::temporary(&[]).with_kv().with_machine("d", &component("courier"));
    run(&node, "outbox pause d").ok();
    node.run(["apply", "d", "send kv add 1"]).ok();
    let root = enable(&node);
    let ann = add(&node, &root, "ann", &[&["manage", "--machine", "d"]]);
    let preview = |token: &str| {
        run_as(&node, token, &["machine", "delete", "d", "--dry-run", "--json"]).json()["effects"].take()
    };
    assert_eq!(messages_from(&preview(&root), "d"), json!([1, 0]));
    let effects = preview(&ann);
    assert_eq!(effects["messages"]["pairs"], json!([]));
    assert_eq!(effects["outbox"], json!([entries("message", "kv", [0, 0, 1])]));
}
