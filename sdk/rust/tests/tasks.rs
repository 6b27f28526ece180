//! Tests the typed forms of timers, messages and webhooks.

#![cfg(feature = "typed")]

use std::time::Duration;

use statehouse_guest::typed::{Context, SendFailure, Status, Type, machine, remote};

#[derive(Debug, PartialEq, Type)]
enum Event {
    Rang(String),
    Counted(Result<u64, Shortage>),
    Unreadable(String),
    Greeted(Option<String>),
}

#[derive(Debug, PartialEq, Type)]
struct Shortage {
    missing_items: u64,
}

#[remote]
trait Depot {
    #[wit(name = "take-out")]
    fn take(item: &str, #[wit(name = "n")] count: u32) -> Result<u64, Shortage>;
}

#[machine]
mod clerk {
    use super::*;

    #[command]
    fn start(ctx: &Context, interval_us: u64) -> Result<u64, SendFailure> {
        ctx.at(ctx.time_ms() + 3, Machine::greet())?;
        ctx.every(Duration::from_micros(interval_us), Machine::ring("bell", None))
    }

    #[task]
    fn ring(ctx: &Context<Event>, text: &str, last_ms: Option<u64>) {
        ctx.emit(Event::Rang(text.into()));
        if last_ms.is_none() {
            ctx.cancel(ctx.timer().unwrap());
            ctx.after(Duration::from_millis(2), Machine::ring("again", Some(ctx.time_ms()))).unwrap();
        }
    }

    #[command]
    fn greet(ctx: &Context<Event>) {
        ctx.emit(Event::Greeted(ctx.sender()));
    }

    #[command]
    fn order(ctx: &Context, depot: &str) -> Result<u64, SendFailure> {
        ctx.send(depot, Depot::take("tea", 2), Some(Machine::interface_()))
    }

    /// Its name is that of a function of every `Machine`.
    #[task]
    fn interface(ctx: &Context<Event>) {
        let answer = Depot::take_answer(&ctx.outcome().unwrap());
        ctx.emit(answer.map_or_else(|error| Event::Unreadable(error.to_string()), Event::Counted));
    }

    #[command]
    fn report(ctx: &Context) -> Result<u64, SendFailure> {
        ctx.post("audit", &Shortage { missing_items: 1 }, None)?;
        ctx.post_bytes("audit", "missing_items=1", None)
    }
}

#[test]
fn timers_call_tasks_and_commands_with_their_arguments() {
    let mut host = clerk::TestHost::new();
    assert_eq!(host.start(1_001), Ok(2));
    host.advance(1);
    assert_eq!(host.events(), []);
    host.advance(100);
    assert_eq!(
        host.events(),
        [Event::Rang("bell".into()), Event::Greeted(None), Event::Rang("again".into())]
    );
    assert_eq!(host.outbox(), []);
}

#[test]
#[should_panic(expected = "a timer's interval is zero")]
fn an_interval_of_zero_panics() {
    let _ = clerk::TestHost::new().start(0);
}

#[test]
fn a_task_is_unknown_to_clients_to_other_machines_and_to_the_interface() {
    let mut host = clerk::TestHost::new();
    for sender in [None, Some("depot")] {
        host.set_sender(sender);
        let refusal = host.apply(clerk::Machine::ring("bell", Some(0)).as_bytes()).unwrap_err();
        let message = r#"unknown command "ring" (commands: start, greet, order, report; queries: none)"#;
        assert_eq!((refusal.code, refusal.message.as_str()), (2, message));
        host.greet();
    }
    assert_eq!(host.events(), [Event::Greeted(None), Event::Greeted(Some("depot".into()))]);
    assert!(!clerk::Machine::interface().contains("ring: func"));
}

#[test]
fn a_reply_decodes_the_answer_or_the_typed_error() {
    let mut host = clerk::TestHost::new();
    let ids = [(); 5].map(|()| host.order("depot").unwrap());
    assert_eq!(host.outbox()[0].payload, br#"{"take-out":{"item":"tea","n":2}}"#);
    host.answer(ids[0], &Ok::<u64, Shortage>(7));
    host.answer(ids[1], &Err::<u64, _>(Shortage { missing_items: 1 }));
    host.settle(ids[2], Status::Refused, 2, "unknown command");
    host.settle(ids[3], Status::Denied, 0, "no right");
    host.answer(ids[4], &true);
    let expected = [
        Event::Counted(Ok(7)),
        Event::Counted(Err(Shortage { missing_items: 1 })),
        Event::Unreadable("the outcome is `refused` with code 2: unknown command".into()),
        Event::Unreadable("the outcome is `denied` with code 0: no right".into()),
        Event::Unreadable("ok: expected u64, found true".into()),
    ];
    assert_eq!(host.events(), expected);
}

#[test]
fn a_webhook_has_json_or_the_given_bytes() {
    let mut host = clerk::TestHost::new();
    host.report().unwrap();
    let bodies = Vec::from_iter(host.outbox().into_iter().map(|entry| entry.payload));
    assert_eq!(bodies, [br#"{"missing-items":"1"}"#.as_slice(), b"missing_items=1"]);
}

#[test]
fn a_failure_reaches_the_caller_and_undoes_earlier_entries() {
    let mut host = clerk::TestHost::new();
    assert_eq!(host.start(u64::MAX), Err(SendFailure::TooFar));
    assert_eq!(host.order("Depot"), Err(SendFailure::BadName));
    assert_eq!(host.outbox(), []);
}
