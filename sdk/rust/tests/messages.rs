//! Tests timers, messages and webhooks in the test host, with the machine `courier`.

#[path = "../../../guests/courier/src/lib.rs"]
mod courier;

use std::io::{Read, Write};

use statehouse_guest::{Answer, Change, EntryKind, Resident, Status, TestHost, View};

const START_MS: u64 = 1_700_000_000_000;
const DAY_MS: u64 = 86_400_000;

fn courier(commands: &[&str]) -> TestHost {
    let mut host = TestHost::stored::<courier::Courier>(b"a").unwrap();
    commands.iter().for_each(|command| drop(apply(&mut host, command)));
    host
}

fn apply(host: &mut TestHost, command: &str) -> String {
    String::from_utf8(host.apply(command.as_bytes()).unwrap()).unwrap()
}

fn query(host: &TestHost, request: &str) -> String {
    String::from_utf8(host.query(request.as_bytes()).unwrap()).unwrap()
}

/// The courier's log, with times counted from the start.
fn log(host: &TestHost) -> Vec<String> {
    let relative = |row: &str| match row.split_once(" at=") {
        Some((text, time_ms)) => format!("{text} at={}", time_ms.parse::<u64>().unwrap() - START_MS),
        None => row.to_owned(),
    };
    query(host, "log").lines().map(relative).collect()
}

#[test]
fn the_scenario_has_the_same_output_as_in_module_run() {
    courier(&[]).play(include_str!("../../../guests/courier/scenario.txt"));
}

#[test]
fn timers_fire_at_their_times_in_order() {
    let mut host =
        courier(&["after 20 note c", "after 10 note a", "after 10 after 5 note b", "at 1 note past"]);
    host.advance(9);
    assert_eq!(log(&host), ["past timer=4 at=0"]);
    host.advance(100);
    assert_eq!(log(&host)[1..], ["a timer=2 at=10", "b timer=5 at=15", "c timer=1 at=20"]);
    assert_eq!((host.outbox(), host.time_ms()), (vec![], START_MS + 109));
}

#[test]
fn only_a_waiting_timer_can_be_cancelled() {
    let mut host = courier(&["after 5 cancel 2", "after 5 note never", "send b x", "every 5 cancel 4"]);
    host.advance(100);
    assert_eq!(["cancel 1", "cancel 3", "cancel 4"].map(|command| apply(&mut host, command)), ["false"; 3]);
    assert_eq!((log(&host).len(), host.outbox().len()), (0, 1));
}

#[test]
fn a_refusal_undoes_entries_and_cancellations() {
    let mut host = courier(&["after 5 note a"]);
    let before = host.outbox();
    for command in ["refuse after 5 note b", "refuse cancel 1", "refuse send b x", "refuse post b x"] {
        assert_eq!(host.apply(command.as_bytes()).unwrap_err().code, 7);
    }
    assert_eq!((host.outbox(), apply(&mut host, "send b x")), (before, "2".into()));
}

#[test]
fn a_crashing_timer_is_retried_with_growing_pauses_and_then_fails() {
    let mut host = courier(&["break", "after 0 fragile note a"]);
    let mut pauses_s = Vec::new();
    while !host.outbox()[0].is_failed {
        let pause_ms = host.outbox()[0].due_ms - host.time_ms();
        pauses_s.push(pause_ms / 1_000);
        host.advance(pause_ms);
    }
    assert_eq!(pauses_s[..4], [0, 1, 2, 4]);
    assert_eq!(pauses_s[12..], [2_048, 3_600, 3_600, 3_600, 3_600, 3_600, 3_600, 3_600]);
    apply(&mut host, "mend");
    host.advance(DAY_MS);
    let timer = &host.outbox()[0];
    assert_eq!((timer.attempts, timer.reason.as_str(), log(&host).len()), (20, "the command crashed", 0));
}

#[test]
fn a_repeating_timer_returns_to_its_ticks_after_a_crash() {
    let mut host = courier(&["break", "every 300 fragile note tick"]);
    host.advance(300);
    apply(&mut host, "mend");
    host.advance(1_500);
    assert_eq!(log(&host), ["tick timer=1 at=1300", "tick timer=1 at=1500", "tick timer=1 at=1800"]);
}

#[test]
fn a_refused_timer_fails_at_once_unless_it_repeats() {
    let mut host = courier(&["after 10 add -1", "every 10 add -1"]);
    host.advance(10);
    let [once, repeating] = &host.outbox()[..] else { panic!("{:?}", host.outbox()) };
    assert_eq!((once.is_failed, repeating.is_failed), (true, false));
    assert_eq!(once.reason, "refused with code 2: the counter would be out of range");
    apply(&mut host, "add 5");
    host.advance(20);
    assert_eq!(query(&host, "count"), "3");
}

#[test]
fn a_lease_that_expires_before_a_timer_ends_first() {
    let mut host = courier(&["lease 5", "after 10 break", "after 10 mend", "after 20 break"]);
    assert_eq!(host.advance(30).len(), 1);
}

#[test]
#[should_panic(expected = "give them a delay")]
fn timers_that_never_let_time_pass_end_the_test() {
    let mut host = TestHost::resident::<Spinner>(b"").unwrap();
    host.apply(b"spin").unwrap();
    host.advance(1);
}

#[test]
fn a_crash_undoes_the_memory_and_the_entries_of_a_resident_machine() {
    let mut host = TestHost::resident::<Spinner>(b"").unwrap();
    host.apply(b"crash").unwrap();
    host.advance(0);
    assert_eq!((host.query(b"").unwrap(), host.outbox().len()), (vec![1], 1));
}

/// Counts its commands, and repeats each with a timer that is due at once. The timer of `crash` then panics.
#[derive(Default)]
struct Spinner(u8);

impl Resident for Spinner {
    fn command(&mut self, change: &Change, command: &[u8]) -> Answer {
        self.0 = self.0.wrapping_add(1);
        change.schedule(command, 0, 0).unwrap();
        assert!(command != b"crash" || change.timer().is_none());
        Ok(Vec::new())
    }

    fn query(&self, _: &View, _: &[u8]) -> Answer {
        Ok(vec![self.0])
    }

    fn save(&self, snapshot: &mut dyn Write) -> Result<(), String> {
        snapshot.write_all(&[self.0]).map_err(|error| error.to_string())
    }

    fn restore(snapshot: &mut dyn Read) -> Result<Spinner, String> {
        let mut count = [0];
        snapshot.read_exact(&mut count).map_err(|error| error.to_string())?;
        Ok(Spinner(count[0]))
    }
}

#[test]
fn a_reply_receives_the_outcome_and_is_retried_after_a_crash() {
    let mut host = courier(&["ask b x", "call shop y"]);
    host.settle(2, Status::Refused, 402, "no money");
    apply(&mut host, "break");
    host.settle(1, Status::Answered, 0, "fine");
    assert_eq!(host.outbox()[0].kind, EntryKind::Reply);
    apply(&mut host, "mend");
    host.advance(1_000);
    assert_eq!(log(&host), ["reply 2 refused 402 no money", "reply 1 answered 0 fine"]);
    assert_eq!(host.outbox(), []);
}

#[test]
fn a_message_without_a_reply_fails_unless_it_is_answered() {
    let mut host = courier(&["send b x", "send b y"]);
    host.settle(1, Status::Answered, 0, "");
    host.settle(2, Status::Denied, 0, "no right");
    let [entry] = &host.outbox()[..] else { panic!("{:?}", host.outbox()) };
    assert_eq!((entry.id, entry.is_failed, entry.reason.as_str()), (2, true, "no right"));
}

#[test]
#[should_panic(expected = "no message or webhook with the id 1 is waiting")]
fn a_timer_cannot_be_settled() {
    courier(&["after 5 note a"]).settle(1, Status::Answered, 0, "");
}

#[test]
fn a_message_has_a_sender_and_a_timer_has_no_user() {
    let mut host = courier(&["after 0 note c"]);
    host.set_sender(Some("b"));
    apply(&mut host, "note a");
    host.set_user(Some("ann"));
    apply(&mut host, "note b");
    host.advance(0);
    assert_eq!(log(&host), ["a from=b at=0", "b from=b user=machine:b at=0", "c timer=1 at=0"]);
}

#[test]
fn each_limit_is_a_failure_that_the_machine_sees() {
    let (far_ms, large, name) = (3_650 * DAY_MS, "x".repeat(1 << 20), "n".repeat(63));
    let mut host = courier(&[&format!("every {far_ms} x"), &format!("send {name} {large}")]);
    host.set_outbox_bytes(101 + 163 + large.len() + 102);
    for (command, failure) in [
        (format!("after {} x", far_ms + 1), "too-far"),
        (format!("post b {large}x"), "too-large"),
        (format!("send {name}n x"), "bad-name"),
        ("post http://b x".to_owned(), "bad-name"),
        ("send b xy".to_owned(), "outbox-full"),
    ] {
        assert_eq!(host.apply(command.as_bytes()).unwrap_err().message, failure);
    }
    assert_eq!(apply(&mut host, "send b x"), "3");
}

#[test]
#[should_panic(expected = "outbox entries and cancellations of one input: 10001")]
fn too_many_entries_in_one_input_panic() {
    courier(&["times 10001 send b x"]);
}
