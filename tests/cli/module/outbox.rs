//! Timers, messages and webhooks in `module run` and `module check`.

use serde_json::json;

use crate::harness::process::{
    Done, component, directory, json_lines, offline, program, run_with, write_file,
};

const START_MS: u64 = 1_767_225_600_000;

/// Plays a script on the courier. Its `T` stands for the first minute of the clock.
fn run(arguments: &[&str], script: &str) -> Done {
    let mut command = program();
    command.args(["module", "run", &component("courier")]).args(arguments);
    run_with(&mut command, script.replace(" T", " 2026-01-01T00:00:").as_bytes())
}

#[test]
fn advancing_the_clock_fires_timers_between_leases_and_reports_failures() {
    let script = "
        apply after 3000 note last
        apply every 1000 add 1
        apply lease 1500
        apply after 1200 refuse add 5
        apply after 500 fragile add 10
        apply break
        advance 499ms
        = T00.499Z
        advance 1101ms
        = timer 4 failed at T00.500Z: the command crashed; next attempt at T01.500Z
        = timer 2 fired at T01.000Z
        = timer 3 failed at T01.200Z: refused with code 7: no; kept as failed
        = lease 1 ended at T01.500Z
        = timer 4 failed at T01.500Z: the command crashed; next attempt at T03.500Z
        = T01.600Z
        outbox
        = 1 timer - waiting T03.000Z note last
        = 2 timer - waiting T02.000Z every 1s add 1
        = 3 timer - failed - refuse add 5 refused with code 7: no
        = 4 timer - retrying T03.500Z fragile add 10 the command crashed
        apply mend
        apply cancel 2
        advance 2s
        = timer 1 fired at T03.000Z
        = timer 4 fired at T03.500Z
        = T03.600Z
        query count
        = 11
        query log
        = last timer=1 at=1767225603000";
    assert!(run(&[], script).ok().contains("timer 2 fired at 2026-01-01T00:00:01.000Z\n"));
}

#[test]
fn a_script_ends_messages_and_webhooks_and_sends_as_another_machine() {
    let script = "
        apply times 2 ask stock add 1
        apply times 2 call pay card
        apply times 2 send stock add 2
        settle 1 answered 42 left
        = reply 1 fired at T00.000Z
        ! settle 1 answered
        = no message or webhook 1 waits; `outbox` lists them
        settle 3 answered
        settle 4 refused 402 no funds
        settle 5 answered
        = message 5 ended at T00.000Z
        settle 6 unknown-receiver
        = message 6 failed at T00.000Z: unknown-receiver; kept as failed
        apply break
        settle 2 denied not you
        = reply 2 failed at T00.000Z: the command crashed; next attempt at T01.000Z
        sender shop
        ! apply fragile add 1
        apply mend
        snapshot
        !7 apply refuse add 1
        restore
        user ann
        apply note hello
        = hello
        sender
        advance 1s
        = reply 2 fired at T01.000Z
        = T01.000Z
        apply note bye
        query log";
    let log = "reply 1 answered 0 42 left\nreply 3 answered 200 \nreply 4 refused 402 no funds\n\
        hello from=shop user=machine:shop at=1767225600000\nreply 2 denied 0 not you\n\
        bye user=ann at=1767225601000";
    let done = run(&[], script);
    assert!(done.ok().ends_with(log), "{done:?}");
}

#[test]
fn the_outbox_and_its_timers_have_a_json_form() {
    let done = run(&["--json"], "apply ask stock add 1\napply after 5 refuse add 1\nadvance 5ms\noutbox");
    let lines = json_lines(done.ok());
    let reason = "refused with code 7: no";
    let fired =
        json!({ "id": 2, "kind": "timer", "time_ms": START_MS + 5, "reason": reason, "next_ms": null });
    assert_eq!(lines[2]["fired"], json!([fired]));
    let message = json!({
        "id": 1, "kind": "message", "target": "stock", "state": "waiting", "due_ms": null, "interval_ms": 0,
        "attempts": 0, "payload": "add 1", "reply": "replied", "reason": "",
    });
    assert_eq!((&lines[3][0], &lines[3][1]["state"]), (&message, &json!("failed")));
}

#[test]
fn a_wrong_outcome_or_sender_is_explained() {
    let large = format!("settle 1 answered {}", "x".repeat(65_537));
    for (line, words) in [
        ("settle", "settle ID STATUS"),
        ("settle 1 fine", "there are: answered, refused"),
        ("settle 1 refused no", "needs a code"),
        ("settle 1 answered 404", "200 to 299"),
        (&large, "at most 65536"),
        ("sender Shop", "cannot name a machine"),
    ] {
        let done = run(&[], &format!("apply call pay card\n{line}"));
        assert!(done.code != 0 && done.stderr.contains(words), "{words:?} is not in {done:?}");
    }
}

/// The record of crashes has a batch's index, which differs between the runs. A timer for every millisecond
/// must not keep the clock from reaching the lease.
#[test]
fn the_check_fires_timers_and_gets_past_frequent_and_crashing_ones() {
    let directory = directory();
    let commands = "break\nevery 1 add 1\nafter 5 fragile add 1\nask stock add 1\nlease 60000\n";
    let file = write_file(directory.path(), "commands.txt", commands);
    let report = offline(&["module", "check", &component("courier"), "--json", "--commands", &file]).json();
    let count = |name: &str| report["inputs"][name].as_u64().unwrap_or_else(|| panic!("{name} in {report}"));
    assert_eq!((count("lease_ends"), count("trapped")), (1, 3), "{report}");
    assert!((30..100).contains(&count("accepted")), "{report}");
}
