//! Live queries: shared runs, positions, limits, and each kind of machine.

mod clients;
mod freshness;
mod halts;
mod histories;
pub mod patches;
mod phones;
mod reuse;
mod stream;

use futures_util::future::join_all;
use statehouse::kv::Call;
use statehouse::kv::messages::RangeRequest;
use statehouse::{Client, Consistency, Error, Outcome};

use self::stream::{Subscriber, soon};
use crate::harness::process::{Node, assert_has, component, directory, program, serve_arguments, write_file};
use crate::harness::wait::SOON;
use crate::text::{guest_text, stored};

const MY_NOTE: &str = r#"{"my-note":{}}"#;
const NOTES: &str = r#"{"notes":{}}"#;

fn metric(node: &Node, name: &str) -> u64 {
    let (page, prefix) = (node.page("/metrics").1, format!("statehouse_{name} "));
    page.lines().find_map(|line| line.strip_prefix(&prefix)).expect(name).parse().unwrap()
}

/// Starts a node whose machine `m` runs a committed guest.
fn serve(guest: &str) -> (Node, Client) {
    let node = Node::temporary(&[]).with_machine("m", &component(guest));
    let client = Client::new([&node.client]).unwrap();
    (node, client)
}

/// Creates a machine `m` whose query is this text.
fn with_query(node: Node, query: &str) -> Node {
    let module = write_file(node.directory(), "guest.wasm", stored(&guest_text("", "(call $ok)", query)));
    node.with_machine("m", &module)
}

/// Applies a command to `m`, and returns its index.
async fn apply(client: &Client, command: &str) -> u64 {
    let applied = client.apply("m", command.to_owned()).await.unwrap();
    assert!(matches!(applied.outcome, Outcome::Ok(_)), "{applied:?}");
    applied.index.0
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribers_share_one_run_and_other_writes_cause_none() {
    let (node, client) = serve("notes");
    let mut all = join_all((0..20).map(|_| Subscriber::new("m", &["a", "b"]).at(&node))).await;
    assert_eq!(all[0].answers, ["refused 2"; 2]);
    assert_eq!((metric(&node, "live_subscriptions"), metric(&node, "live_runs_total")), (40, 2));
    apply(&client, "a=first").await;
    join_all(all.iter_mut().map(|subscriber| subscriber.until(0, "first"))).await;
    let unrelated = apply(&client, "c=other").await;
    soon(async { while all[0].next().await.unwrap().index.0 < unrelated {} }).await;
    assert_eq!((metric(&node, "live_answers_total"), metric(&node, "live_runs_total")), (60, 3));
    drop(all);
    SOON.until("the subscriptions end", || metric(&node, "live_subscriptions") == 0);
}

/// The runs are counted instead of timed, so that a busy computer changes nothing.
#[tokio::test(flavor = "multi_thread")]
async fn a_plain_query_does_not_wait_for_the_runs_of_many_subscribers() {
    const SUBSCRIBERS: u32 = 200;
    let read = |steps: u32| format!(r#"{{"read":{{"key":0,"steps":{steps},"padding":0}}}}"#);
    let mut serve_command = program();
    let folder = directory();
    serve_arguments(serve_command.env("TOKIO_WORKER_THREADS", "1"), folder.path());
    let node = Node::start(&mut serve_command).with_machine("m", &component("chores"));
    let client = Client::new([&node.client]).unwrap();
    // The first kind fits the short budget, and the second needs a place for long queries.
    for (steps, count) in [(250_000, "1"), (3_000_000, "2")] {
        let subscribe = |number| Subscriber::new("m", &[read(steps + number)]).at(&node);
        let mut all = join_all((0..SUBSCRIBERS).map(subscribe)).await;
        let before = metric(&node, "live_runs_total");
        apply(&client, r#"{"add":{"key":0}}"#).await;
        let plain = client.query("m", read(steps - 1), Consistency::Linearizable).await.unwrap();
        assert_eq!(plain.outcome.unwrap(), format!("\"{count}\""));
        let runs = metric(&node, "live_runs_total") - before;
        assert!(runs < u64::from(SUBSCRIBERS / 2), "it has waited for {runs} runs of {steps} steps");
        let answer = format!("\"{count}\"");
        join_all(all.iter_mut().map(|subscriber| subscriber.until(0, &answer))).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_answers_of_a_stream_belong_to_one_index() {
    let (node, client) = serve("bank");
    for account in ["a", "b"] {
        node.run(["call", "m", "deposit", account, "400"]).ok();
    }
    let calls = ["a", "b"].map(|account| format!(r#"{{"balance":{{"account":"{account}"}}}}"#));
    let subscribers = join_all((0..4).map(|_| Subscriber::new("m", &calls).at(&node))).await;
    let writers = join_all((0..8).map(|_| async {
        for _ in 0..50 {
            apply(&client, r#"{"transfer":{"source":"a","target":"b","amount":"1"}}"#).await;
        }
    }));
    let readers = join_all(subscribers.into_iter().map(|mut subscriber| async move {
        let mut left = 400;
        while left > 0 {
            subscriber.next().await.unwrap();
            let [a, b] =
                [0, 1].map(|call| subscriber.answers[call].trim_matches('"').parse::<u32>().unwrap());
            assert!(a + b == 800 && a <= left, "{a} and {b} after {left}");
            left = a;
        }
    }));
    tokio::join!(writers, soon(readers));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_resumes_with_its_changes_and_starts_anew_on_another_machine() {
    let (node, client) = serve("notes");
    let mut subscriber = Subscriber::new("m", &["a", "b"]).at(&node).await;
    subscriber.request.min_index = apply(&client, "b=2").await;
    let resumed = subscriber.open(&node.client).await.unwrap();
    assert_eq!((resumed.answers.len(), resumed.answers[0].call, resumed.is_reset), (1, 1, false));

    node.run(["machine", "delete", "m", "--yes"]).ok();
    assert!(matches!(subscriber.end().await, Error::NotFound(_)));
    let node = node.with_machine("m", &component("notes"));
    subscriber.request.min_index = 1_000;
    assert!(subscriber.open(&node.client).await.unwrap().is_reset);
    assert_eq!(subscriber.answers, ["refused 2"; 2]);
    subscriber.request.after.insert_str(0, "999");
    assert!(subscriber.open(&node.client).await.unwrap().is_reset, "the index is beyond the log");
    subscriber.request.after = "nowhere".into();
    assert_has(&subscriber.open(&node.client).await.unwrap_err().to_string(), &["nowhere", "position"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_that_does_not_read_slows_nobody_and_gets_the_latest_answer() {
    let (node, client) = serve("notes");
    let mut slow = Subscriber::new("m", &["a"]).at(&node).await;
    let mut quick = Subscriber::new("m", &["a"]).at(&node).await;
    for number in 0..40 {
        apply(&client, &format!("a=<{number}>{}", "x".repeat(500_000))).await;
        quick.until(0, &format!("<{number}>")).await;
    }
    slow.until(0, "<39>").await;
    assert!(metric(&node, "live_answers_total") < 41 + 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_that_never_ends_delays_no_other_stream() {
    let node = Node::configured("[guests]\nquery_fuel = 1000000000000\nquery_time_ms = 600000", &[]);
    let node = with_query(node, "(loop $again (br_if $again (local.get $length))) (call $ok)");
    let (mut slow, mut quick) = (Subscriber::new("m", &["loop"]), Subscriber::new("m", &[""]));
    quick.request.calls[0].refresh_ms = Some(100);
    let quick = async {
        let _open = quick.at(&node).await;
        SOON.until_async("it runs at its interval", async || metric(&node, "live_runs_total") > 4).await;
    };
    tokio::select! {
        ended = slow.open(&node.client) => panic!("{ended:?}"),
        () = quick => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_are_named() {
    let node = Node::configured("[limits]\nwatches_max = 10", &[]).with_machine("m", &component("notes"));
    let client = Client::new([&node.client]).unwrap();
    apply(&client, &format!("large={}", "x".repeat(1_100_000))).await;
    apply(&client, &format!("a={}", "x".repeat(900_000))).await;
    let mut subscriber = Subscriber::new("m", &["large", &"k".repeat(70_000), "b", "a", "a", "a", "a", "a"]);
    subscriber.request.calls[2].refresh_ms = Some(1);
    let mut subscriber = subscriber.at(&node).await;
    for (call, limit) in [(0, "1048576"), (1, "65536"), (2, "from 100"), (7, "4194304")] {
        assert_has(&subscriber.answers[call], &[limit]);
    }
    apply(&client, "large=small").await;
    subscriber.until(0, "small").await;
    for (calls, limit) in [(0, "256"), (257, "256"), (3, "limits.watches_max")] {
        let refused = Subscriber::new("m", &vec!["b"; calls]).open(&node.client).await.unwrap_err();
        assert_has(&refused.to_string(), &[limit]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn resident_machines_and_the_key_value_machine_are_live() {
    let (node, client) = serve("counter");
    let mut all = join_all((0..5).map(|_| Subscriber::new("m", &[""]).at(&node))).await;
    apply(&client, "42").await;
    join_all(all.iter_mut().map(|subscriber| subscriber.until(0, "42"))).await;
    assert_eq!(metric(&node, "live_runs_total"), 2);

    let node = node.with_kv();
    let range = RangeRequest { key: b"a".to_vec(), range_end: b"b".to_vec(), ..RangeRequest::default() };
    let mut subscriber = Subscriber::new("kv", &[range.to_envelope()]).at(&node).await;
    for (key, value) in [("a1", "first"), ("a2", "second"), ("a1", "third")] {
        node.run(["kv", "put", "unrelated", value]).ok();
        node.run(["kv", "put", key, value]).ok();
        subscriber.until(0, value).await;
    }
    assert_eq!(metric(&node, "live_runs_total"), 2 + 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_that_depends_on_the_time_changes_without_a_write() {
    // Answers with a letter that changes every two seconds.
    let query = "(i64.store8 (i32.const 200) (i64.add (i64.const 97)
            (i64.rem_u (i64.div_u (local.get $time) (i64.const 2000)) (i64.const 26))))
        (call $answer (i32.const 200) (i32.const 1))";
    let node = with_query(Node::temporary(&[]), query);
    let mut subscriber = Subscriber::new("m", &[""]).at(&node).await;
    for _ in 0..2 {
        soon(async { while subscriber.next().await.unwrap().answers.is_empty() {} }).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_function_that_was_long_skips_the_short_attempt() {
    // Takes a million turns if the request is longer than 12 bytes.
    let query = "(if (i32.gt_u (local.get $length) (i32.const 12)) (then
            (local.set $length (i32.const 1000000))
            (loop $again (br_if $again (local.tee $length (i32.sub (local.get $length) (i32.const 1)))))))
        (call $ok)";
    let node = with_query(Node::temporary(&[]), query);
    let client = Client::new([&node.client]).unwrap();
    let is_long = async |request: &'static str| {
        let before = metric(&node, "queries_long_total");
        client.query("m", request, Consistency::Linearizable).await.unwrap();
        metric(&node, "queries_long_total") > before
    };
    assert!(is_long(r#"{"f":{"rows":50}}"#).await && is_long(r#"{"f":{}}"#).await);
    SOON.until_async("it is short again", async || !is_long(r#"{"f":{}}"#).await).await;
}
