//! End users take turns by their work, share memory, and are named when they are heavy.

use serde_json::{Value, json};

use super::bearer;
use super::live::ACCEPT;
use super::wire::{Connection, Events, Reply, send};
use crate::harness::process::{Node, assert_has, component, directory};
use crate::harness::wait::SOON;
use crate::users::provider::{Shop, now_seconds};
use crate::users::{join, run_as};

const PATH: &str = "/v1/machines/chores";
/// The steps of a call that takes tens of milliseconds, and of one that just exceeds the short budget.
const SLOW: u32 = 20_000_000;
const LONG: u32 = 800_000;

/// A node with the machine `chores`, which everybody may call.
struct Crowd(Shop);

impl Crowd {
    fn on(node: Node) -> Crowd {
        let shop = Shop::on(node.with_machine("chores", &component("chores")));
        shop.run("role grant customer call --machine * --function *").ok();
        shop.run("role grant visitor call --machine * --function *").ok();
        shop.run("call chores mark first").ok();
        Crowd(shop)
    }

    fn header(&self, user: &str) -> String {
        bearer(&self.0.provider.token(1, user))
    }

    fn call(&self, user: &str, path: &str, body: &Value) -> Reply {
        send(&self.0.node.http, &format!("POST {PATH}/{path}"), &[&self.header(user)], body.to_string())
    }

    /// Begins a batch, and reads none of its answers.
    fn begin(&self, user: &str, calls: &str) -> Connection {
        let mut connection = Connection::open(&self.0.node.http);
        connection.send(&format!("POST {PATH}/-/batch"), &[&self.header(user)], calls).ok();
        connection
    }

    /// The number of calls in a batch that succeed.
    fn batch(&self, user: &str, calls: &str) -> usize {
        successes(self.begin(user, calls))
    }

    fn follow(&self, user: &str, arguments: &str) -> Events {
        let request = format!("GET {PATH}/read?{arguments}");
        Events::request(&self.0.node.http, &request, &[ACCEPT, &self.header(user)], "")
    }

    /// The labels of the calls so far.
    fn order(&self) -> Vec<String> {
        let log = self.0.run("machine logs chores");
        log.ok().lines().filter_map(|line| line.split(' ').next_back().map(str::to_owned)).collect()
    }

    fn count(&self, label: &str) -> usize {
        self.order().iter().filter(|other| *other == label).count()
    }

    /// The number of calls between the two with the label `light`.
    fn calls_between(&self) -> usize {
        SOON.until("both calls have run", || self.count("light") == 2);
        self.order().split(|label| label == "light").nth(1).unwrap().len()
    }

    /// Fills Eve's share of unsent answers, so that her calls get no turn until the connection is closed.
    fn hold_back_eve(&self) -> Connection {
        let large = line("read", &json!({ "key": 0, "steps": 0, "padding": 800_000 }));
        let unread = self.begin("eve", &large.repeat(60));
        SOON.until("the share is full", || self.heaviest()["memory_bytes"].as_u64() > Some(14 << 20));
        unread
    }

    /// Sends a call of Eve to `node`, and waits until a metric has counted it. Its answer is not read.
    fn enqueue(&self, node: &Node, request: &str, headers: &[&str], body: &str) -> Connection {
        self.enqueue_with(&self.header("eve"), node, request, headers, body)
    }

    /// The same with this header for Eve's token.
    fn enqueue_with(
        &self,
        eve: &str,
        node: &Node,
        request: &str,
        headers: &[&str],
        body: &str,
    ) -> Connection {
        let (name, counting) = match (request.starts_with("GET"), headers.contains(&ACCEPT)) {
            (true, true) => ("statehouse_live_subscriptions ", &self.0.node),
            (true, false) => ("statehouse_queries_total ", &self.0.node),
            (false, _) => ("statehouse_commands_total ", node),
        };
        let count = || {
            let page = send(&counting.http, "GET /metrics", &[&bearer(&self.0.root)], "");
            page.ok().lines().find_map(|line| line.strip_prefix(name)).expect(name).parse::<u64>().unwrap()
        };
        let (before, mut connection) = (count(), Connection::open(&node.http));
        connection.write(request, &[headers, &[eve]].concat(), body.as_bytes());
        SOON.until("the call has arrived", || count() > before);
        connection
    }

    fn heaviest(&self) -> Value {
        self.0.run("user top --json").json()["users"][0].clone()
    }

    #[track_caller]
    fn assert_eve_is_heaviest(&self, kind: &str) {
        let load = self.heaviest();
        let part = load[kind].as_f64().unwrap() / load["cores"].as_f64().unwrap();
        assert!(load["user"] == "shop:eve" && part > 0.5, "{load}");
    }
}

fn line(path: &str, arguments: &Value) -> String {
    format!("{}\n{arguments}", json!({ "path": path, "length": arguments.to_string().len() }))
}

fn chore(path: &str, label: &str, steps: u32) -> String {
    line(path, &json!({ "label": label, "steps": steps }))
}

fn successes(mut batch: Connection) -> usize {
    let answers = Vec::from_iter(std::iter::from_fn(|| batch.chunk())).concat();
    str::from_utf8(&answers).unwrap().matches(r#""status":200"#).count()
}

/// A request for live queries of the count 0, which differ in their `steps`.
fn reads(steps: std::ops::Range<u32>, padding: u32) -> Value {
    let call = |steps: u32| {
        let arguments = json!({ "key": 0, "steps": steps, "padding": padding });
        json!({ "id": steps.to_string(), "function": "read", "arguments": arguments })
    };
    json!({ "calls": Vec::from_iter(steps.map(call)) })
}

#[test]
fn the_query_of_a_light_user_goes_before_those_of_many_heavy_ones() {
    let crowd = Crowd::on(Node::temporary(&[]));
    let searches = chore("search", "heavy", SLOW).repeat(100);
    let mut heavy = Vec::from_iter((0..12).map(|user| crowd.begin(&user.to_string(), &searches)));
    assert!(heavy.iter_mut().all(|batch| batch.chunk().is_some()));
    // The short query waits for nobody, so it marks the arrival of the long one.
    let calls = line("mark", &json!({ "label": "light" })) + &chore("search", "light", LONG);
    assert_eq!(crowd.batch("bob", &calls), 2);
    drop(heavy);
    assert!(crowd.calls_between() <= 6, "{:?}", crowd.order());
}

#[test]
fn queries_are_dropped_when_their_caller_leaves() {
    let crowd = Crowd::on(Node::temporary(&[]));
    let request = format!("GET {PATH}/search?label=heavy&steps={SLOW}");
    let (mut batch, eve) =
        (crowd.begin("eve", &chore("search", "heavy", SLOW).repeat(90)), crowd.header("eve"));
    let mut singles = [(); 90].map(|()| Connection::open(&crowd.0.node.http));
    singles.iter_mut().for_each(|connection| connection.write(&request, &[&eve], b""));
    batch.chunk().unwrap();
    drop((batch, singles));
    // It waits behind all that are left.
    assert_eq!(crowd.batch("eve", &chore("search", "", LONG)), 1);
    assert!(crowd.count("heavy") < 60);
    crowd.assert_eve_is_heaviest("queries");
}

#[test]
fn a_command_waits_for_few_commands_of_a_heavy_user_and_doctor_names_that_user() {
    let crowd = Crowd::on(Node::temporary(&[]));
    assert!(!crowd.0.run("doctor").ok().contains("heavy users"));
    let mut heavy = crowd.begin("eve", &chore("work", "heavy", 5 * SLOW).repeat(200));
    heavy.chunk().unwrap();
    let calls = line("mark?_consistency=local", &json!({ "label": "light" })) + &chore("work", "light", 0);
    assert_eq!(crowd.batch("bob", &calls), 2);
    assert!(crowd.calls_between() <= 3 && crowd.count("heavy") < 200, "{:?}", crowd.order());
    crowd.assert_eve_is_heaviest("commands");
    SOON.until("doctor names the user", || crowd.0.run("doctor").ok().contains("shop:eve"));
    assert!(!crowd.0.run("doctor").ok().contains("shop:bob"));
    crowd.0.run("user ban shop:eve").ok();
    assert!(!crowd.0.run("doctor").ok().contains("user ban"));
    drop(heavy);

    // Another node knows as much, and an end user learns nothing.
    let folder = directory();
    let second = Node::start(join(&crowd.0.node, folder.path()).env("STATEHOUSE_TOKEN", &crowd.0.root));
    assert_has(run_as(&second, &crowd.0.root, &["user", "top"]).ok(), &["TIMERS", "shop:eve"]);
    run_as(&crowd.0.node, &crowd.0.provider.token(1, "bob"), &["user", "top"]).failed(1, &[]);
}

#[test]
fn a_ban_refuses_the_queries_that_wait() {
    let crowd = Crowd::on(Node::temporary(&[]));
    let mut batch = crowd.begin("eve", &chore("search", "heavy", 5 * SLOW).repeat(150));
    batch.chunk().unwrap();
    crowd.0.run("user ban shop:eve").ok();
    let before = crowd.count("heavy");
    assert!(successes(batch) <= before + 1 && before < 140);
}

#[test]
fn a_revoked_grant_refuses_the_calls_that_wait_also_if_they_were_forwarded() {
    let (node, folder) = (Node::temporary(&[]), directory());
    let module = component("chores");
    node.run(["machine", "create", "chores", "--module", &module, "--replicas", "1", "--timeout", "300"])
        .ok();
    let crowd = Crowd(Shop::on(node));
    crowd.0.run("role grant customer call --machine chores --function *").ok();
    let mut second = join(&crowd.0.node, folder.path());
    let second = Node::start(second.args(["--http", "127.0.0.1:0"]).env("STATEHOUSE_TOKEN", &crowd.0.root));
    let (query, command) = (format!("GET {PATH}/read?key=1&steps=0&padding=0"), format!("POST {PATH}/add"));
    // The second node learns the machine's interface.
    send(&second.http, &query, &[&crowd.header("bob")], "").ok();

    let unread = crowd.hold_back_eve();
    let mut forwarded_command = crowd.enqueue(&second, &command, &[], r#"{"key":1}"#);
    let waiting = [
        crowd.enqueue(&crowd.0.node, &command, &[], r#"{"key":1}"#),
        crowd.enqueue(&crowd.0.node, &format!("GET {PATH}/mark?label=own"), &[], ""),
        crowd.enqueue(&second, &format!("GET {PATH}/mark?label=forwarded"), &[], ""),
        crowd.enqueue(&crowd.0.node, &query, &[ACCEPT], ""),
    ];
    crowd.0.run("role revoke customer call --machine chores --function *").ok();
    drop(unread);
    assert_eq!(waiting.map(|mut call| call.read().status), [403; 4]);
    forwarded_command.read().problem(503, "UNAVAILABLE", &[]);
    send(&second.http, &command, &[&crowd.header("eve")], r#"{"key":1}"#).problem(
        403,
        "PERMISSION_DENIED",
        &[],
    );
    assert_eq!(send(&second.http, &query, &[&bearer(&crowd.0.root)], "").json(), "0");
}

#[test]
fn calls_that_wait_do_not_outlast_their_token() {
    let crowd = Crowd::on(Node::temporary(&[]));
    let (node, query) = (&crowd.0.node, format!("GET {PATH}/read?key=1&steps=0&padding=0"));
    let unread = crowd.hold_back_eve();
    let end_seconds = now_seconds() + 10;
    let eve = bearer(&crowd.0.provider.sign(1, &json!({}), &json!({ "sub": "eve", "exp": end_seconds })));
    let waiting = [
        crowd.enqueue_with(&eve, node, &format!("POST {PATH}/add"), &[], r#"{"key":1}"#),
        crowd.enqueue_with(&eve, node, &format!("GET {PATH}/mark?label=own"), &[], ""),
        crowd.enqueue_with(&eve, node, &query, &[ACCEPT], ""),
    ];
    SOON.until("the token has expired", || now_seconds() > end_seconds);
    drop(unread);
    assert_eq!(waiting.map(|mut call| call.read().status), [401; 3]);
    assert_eq!(send(&node.http, &query, &[&bearer(&crowd.0.root)], "").json(), "0");
}

#[test]
fn calls_that_have_waited_run_with_the_present_roles() {
    let crowd = Crowd::on(Node::temporary(&[]));
    let unread = crowd.hold_back_eve();
    let waiting = ["POST /v1/machines/app/sign-in", "GET /v1/machines/app/whoami"]
        .map(|request| crowd.enqueue(&crowd.0.node, request, &[], ""));
    crowd.0.run("issuer set shop --role visitor").ok();
    drop(unread);
    assert_eq!(
        waiting.map(|mut call| call.read().json()["roles"].clone()),
        [json!(["visitor"]), json!(["visitor"])]
    );
}

#[test]
fn a_heavy_user_gets_no_further_turns_by_calling_several_nodes() {
    let (crowd, folder) = (Crowd::on(Node::temporary(&[])), directory());
    let mut second = join(&crowd.0.node, folder.path());
    let second = Node::start(second.args(["--http", "127.0.0.1:0"]).env("STATEHOUSE_TOKEN", &crowd.0.root));
    let _heavy = [&second, &crowd.0.node].map(|node| {
        let (mut batch, calls) = (Connection::open(&node.http), chore("work", "heavy", 5 * SLOW).repeat(150));
        batch.send(&format!("POST {PATH}/-/batch"), &[&crowd.header("eve")], calls).ok();
        assert_has(str::from_utf8(&batch.chunk().unwrap()).unwrap(), &[r#""status":200"#]);
        batch
    });
    let mut light = Connection::open(&crowd.0.node.http);
    for _ in 0..20 {
        light
            .send(&format!("POST {PATH}/work"), &[&crowd.header("bob")], r#"{"label":"light","steps":0}"#)
            .ok();
    }
    let order = crowd.order();
    let lights = Vec::from_iter((0..order.len()).filter(|at| order[*at] == "light"));
    let heavy_between = lights[19] - lights[0] - 19;
    assert!(heavy_between < 19, "{order:?}");
}

#[test]
fn a_timer_overtakes_those_of_a_heavy_user_which_still_fire() {
    let crowd = Crowd::on(Node::temporary(&[]));
    crowd.0.run("call chores plan first 0 1 false").ok();
    crowd.0.run("outbox pause chores").ok();
    for (user, label, steps, timers) in
        [("ann", "light", 0, 1), ("eve", "heavy", 2 * SLOW, 40), ("bob", "light", 0, 1)]
    {
        let plan = json!({ "label": label, "steps": steps, "timers": timers, "repeats": false });
        crowd.call(user, "plan", &plan).ok();
    }
    crowd.0.run("outbox resume chores").ok();
    assert!(crowd.calls_between() < 20, "{:?}", crowd.order());
    SOON.until("all timers have fired", || crowd.count("heavy") == 40);
    crowd.assert_eve_is_heaviest("timers");
}

#[test]
fn a_light_subscriber_gets_each_update_and_a_heavy_one_fewer() {
    let crowd = Crowd::on(Node::temporary(&[]));
    let follow = |stream: u32| crowd.follow("eve", &format!("key=0&padding=0&steps={}", SLOW + stream));
    let heavy = Vec::from_iter((0..20).map(follow));
    let mut light = crowd.follow("bob", &format!("key=0&padding=0&steps={LONG}"));
    assert_eq!(light.event(), "0");
    for count in 1..=10 {
        crowd.call("ann", "add", &json!({ "key": 0 })).ok();
        assert_eq!(light.event(), count.to_string());
    }
    let outdated = |mut stream: Events| std::iter::repeat_with(|| stream.event()).position(|it| it == "10");
    let outdated: usize = heavy.into_iter().filter_map(outdated).sum();
    assert!(outdated < 20 * 6, "{outdated}");
    crowd.assert_eve_is_heaviest("live");
}

#[test]
fn one_user_leaves_memory_for_the_live_queries_of_others() {
    let crowd = Crowd::on(Node::configured("[limits]\nwatch_queue_bytes_max = 1048576\n", &[]));
    let mut streams = Vec::new();
    let refused = (0..30).find_map(|number| {
        let (mut stream, calls) = (Connection::open(&crowd.0.node.http), reads(number..number + 1, 100_000));
        let reply = stream.send(&format!("POST {PATH}/-/live"), &[&crowd.header("eve")], calls.to_string());
        streams.push(stream);
        Some(reply).filter(|reply| reply.status != 200)
    });
    crowd.call("bob", "-/live", &reads(100..102, 100_000)).ok();
    refused.unwrap().problem(429, "LIMIT_REACHED", &["shop:eve", "its share"]);
}

#[test]
fn unread_answers_hold_back_only_the_calls_of_their_user() {
    let crowd = Crowd::on(Node::temporary(&[]));
    let large = line("read", &json!({ "key": 0, "steps": 0, "padding": 800_000 }));
    let unread = crowd.begin("eve", &large.repeat(60));
    let unsent = || {
        let top = crowd.0.run("user top --json").json();
        top["users"].as_array().unwrap().iter().filter_map(|load| load["memory_bytes"].as_u64()).sum::<u64>()
    };
    SOON.until("the share is full", || unsent() > 14 << 20);
    assert_eq!(crowd.batch("bob", &large.repeat(40)), 40);
    let bytes = unsent();
    assert!(bytes < 20 << 20, "{bytes}");
    assert_has(crowd.0.run("doctor").ok(), &["heavy users", "shop:eve"]);
    assert_eq!(successes(unread), 60);
    SOON.until("the memory is free", || unsent() == 0);
}

#[test]
fn a_slow_subscriber_gets_the_latest_answer_after_the_one_on_its_way() {
    let crowd = Crowd::on(Node::temporary(&[]));
    let [mut slow, mut fast] = ["ann", "bob"].map(|user| crowd.follow(user, "key=0&steps=0&padding=900000"));
    let next = |stream: &mut Events| stream.event().as_str().unwrap().trim().parse::<u32>().unwrap();
    assert_eq!(next(&mut fast), 0);
    for count in 1..=5 {
        crowd.call("eve", "add", &json!({ "key": 0 })).ok();
        assert_eq!(next(&mut fast), count);
    }
    assert_eq!([next(&mut slow), next(&mut slow)], [0, 5]);
}

#[test]
fn a_burst_of_commands_and_the_visitors_of_a_page_meet_no_limit() {
    let crowd = Crowd::on(Node::temporary(&[]));
    assert_eq!(crowd.batch("ann", &line("add", &json!({ "key": 1 })).repeat(80)), 80);
    let mut files = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    files.current = files.maximum;
    rustix::process::setrlimit(rustix::process::Resource::Nofile, files).unwrap();
    let (request, page) = (format!("POST {PATH}/-/live"), reads(0..30, 100).to_string());
    let mut visitors = Vec::from_iter((0..1_000).map(|_| Connection::open(&crowd.0.node.http)));
    visitors.iter_mut().for_each(|visitor| visitor.write(&request, &[], page.as_bytes()));
    for visitor in &mut visitors {
        visitor.read().ok();
        let first = String::from_utf8(visitor.chunk().unwrap()).unwrap();
        assert_eq!(first.matches(r#""status":200"#).count(), 30, "{first}");
    }
}

#[test]
fn anonymous_callers_have_the_address_that_a_trusted_proxy_gives() {
    for (proxies, is_trusted) in [("127.0.0.1,10.0.0.0/8", true), ("10.0.0.0/8", false)] {
        let crowd = Crowd::on(Node::audited(&["--trusted-proxies", proxies]));
        crowd.0.run("auth anonymous visitor --limit streams=1 --limit total-streams=3").ok();
        let (http, mut streams) = (&crowd.0.node.http, Vec::new());
        let mut open = |hops: &str| {
            let (mut stream, header) = (Connection::open(http), format!("x-forwarded-for: {hops}"));
            let reply = stream.send(&format!("GET {PATH}/mark?label="), &[ACCEPT, &header], "");
            streams.push(stream);
            reply
        };
        open("192.0.2.1").ok();
        let address = if is_trusted { "192.0.2.1" } else { "127.0.0.1" };
        // The client has written the first address itself.
        open("192.0.2.9, 192.0.2.1:443, 10.1.1.1").problem(429, "LIMIT_REACHED", &[address, "1 streams"]);
        assert_eq!(crowd.heaviest()["user"], format!("anonymous@{address}"));
        send(http, &format!("POST {PATH}/add"), &["x-forwarded-for: 192.0.2.7"], r#"{"key":1}"#).ok();
        assert_eq!(crowd.0.node.audit_log().contains("192.0.2.7"), is_trusted);
        if is_trusted {
            open("2001:db8::1").ok();
            open("[2001:db8::2]:80").problem(429, "LIMIT_REACHED", &["2001:db8::/64"]);
            open("192.0.2.1, unknown").ok();
            open("192.0.2.2").problem(429, "LIMIT_REACHED", &["all anonymous", "total-streams"]);
            // A limit of an earlier release still holds for all together.
            crowd.0.run("auth anonymous visitor --limit streams=2 --limit total-streams=default").ok();
            open("192.0.2.2").problem(429, "LIMIT_REACHED", &["all anonymous", "2 streams"]);
        }
    }
}
