//! The room that end users have for answers, timers and rows.

use serde_json::json;

use super::provider::{Shop, ask, send_as};
use super::{join, run_as};
use crate::harness::process::{Node, component, directory};
use crate::harness::small_disk::SmallDisk;
use crate::harness::wait::SOON;

#[test]
fn old_answers_make_room_and_their_commands_are_not_applied_again() {
    let shop = Shop::on(Node::temporary(&[]));
    shop.run("machine set app idempotency_bytes=200000").ok();
    shop.run("issuer set shop --limit state-bytes=1KiB").ok();
    let ann = shop.provider.sign(1, &json!({}), &json!({ "email": "x".repeat(900) }));
    let save = |node: &Node, key: usize| {
        send_as(&node.http, &ann, "POST /v1/machines/app/sign-in", &[&format!("idempotency-key: {key}")], "")
    };
    let indexes = Vec::from_iter((0..40).map(|key| {
        let reply = save(&shop.node, key);
        reply.ok();
        reply.headers["statehouse-index"].clone()
    }));
    let node = shop.node.kill_and_restart(&[]);
    assert_eq!(save(&node, 35).headers["statehouse-index"], indexes[35]);
    let first = format!("ended at index {} ", indexes[0]);
    let gone = save(&node, 0).problem(409, "ANSWER_GONE", &[&first]);
    assert_eq!((&gone["applied"], &gone["retry"]), (&json!("unknown"), &json!(false)));
    run_as(&node, &ann, &["call", "app", "sign-in", "--idempotency-key", "0"]).failed(1, &[&first]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_can_have_more_than_a_thousand_reminders() {
    let shop = Shop::on(Node::temporary(&[]));
    shop.run("role grant customer call --machine app --function remind").ok();
    shop.run("issuer set shop --limit command-rate=none").ok();
    let client = statehouse::Client::new([&shop.node.client]).unwrap();
    let client = client.with_token(&shop.provider.token(1, "ann")).unwrap();
    for _ in 0..22 {
        let calls = (0..50).map(|_| client.apply("app", r#"{"remind":{"text":"milk"}}"#));
        futures_util::future::try_join_all(calls).await.unwrap();
    }
    assert_eq!(shop.run("outbox list app --limit 0 --json").json()["timers"], 1_100);
}

#[test]
#[ignore = "mounts a file system: make test-disks"]
fn on_the_nearly_full_disk_of_a_follower_end_users_can_only_shrink_the_state() {
    let (shop, small) = (Shop::on(Node::temporary(&[])), directory());
    shop.run(&format!("machine create timed --module {} --init timed", component("courier"))).ok();
    shop.run("role grant customer command --machine timed").ok();
    let _disk = SmallDisk::mount(small.path(), "512m");
    let _second = Node::start(join(&shop.node, &small.path().join("b")).env("STATEHOUSE_TOKEN", &shop.root));
    let (ann, other) = (shop.provider.token(1, "ann"), small.path().join("other"));
    let note = |token: &str, bytes| {
        ask(&shop.node, token, "POST note", &json!({ "text": "x".repeat(bytes) }).to_string())
    };
    note(&ann, 100).ok();
    shop.run("outbox pause timed").ok();
    run_as(&shop.node, &ann, &["apply", "timed", "after 1 add 1000000"]).ok();

    let disk = rustix::fs::statvfs(small.path()).unwrap();
    std::fs::write(&other, vec![1; (disk.f_bavail * disk.f_frsize) as usize - (240 << 20)]).unwrap();
    let mut sizes = 101..;
    SOON.every_ms(100).until("growth is refused", || note(&ann, sizes.next().unwrap()).status == 429);
    note(&ann, 9_000).problem(429, "LIMIT_REACHED", &["short of disk space"]);
    note(&ann, 10).ok();
    note(&shop.root, 9_000).ok();
    shop.run("outbox resume timed").ok();
    SOON.until("the timer is blocked", || shop.run("outbox list timed").ok().contains("a limit of its user"));

    std::fs::remove_file(other).unwrap();
    SOON.every_ms(100).until("growth is accepted", || note(&ann, 9_000).status == 200);
    shop.run("outbox retry timed --all").ok();
    SOON.until("the timer has run", || shop.run("query timed count").ok() == "1000000");
}
