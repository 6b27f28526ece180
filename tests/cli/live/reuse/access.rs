//! Queries for members: with an access function, whose second part they share, and with a plain access check.

use std::time::Duration;

use futures_util::future::join_all;
use statehouse::{Client, Consistency};

use super::{
    REFUSED, Subscriber, apply, ask, ask_thrice, bare, client_of, counter, membership, page, post, shop,
};
use crate::harness::process::assert_has;
use crate::users::provider::Shop;

const DENIED: &str = "refused 6";

async fn subscribe(shop: &Shop, user: &str, request: String) -> Subscriber {
    Subscriber::new("m", &[request]).with_token(&shop.provider.token(1, user)).at(&shop.node).await
}

async fn now_ms(client: &Client) -> u64 {
    ask(client, &bare("time")).await.1.trim_matches('"').parse().unwrap()
}

/// Posts two messages to 20 members, and removes one member between them. Returns the runs for each.
async fn runs_of_two_messages(function: &str) -> [u64; 2] {
    let (shop, mut members) = (shop(), Vec::new());
    let root = client_of(&shop.node, &shop.root);
    let runs = || counter(&shop.node, &shop.root, "live_runs");
    for number in 0..20 {
        apply(&root, &membership("join", 0, &format!("shop:{number}"))).await;
        members.push(subscribe(&shop, &number.to_string(), page(function, 0, 50)).await);
    }
    let guest = subscribe(&shop, "guest", page(function, 0, 50)).await;
    assert_eq!(guest.answers, [REFUSED]);
    let before = runs();
    apply(&root, &post(0, 1, "hello")).await;
    join_all(members.iter_mut().map(|member| member.until(0, "hello"))).await;
    let between = runs();

    let mut removed = members.remove(0);
    let left = apply(&root, &membership("leave", 0, "shop:0")).await;
    apply(&root, &post(0, 2, "secret")).await;
    while removed.next().await.unwrap().index.0 < left {
        assert_eq!(removed.answers, [r#"["hello"]"#]);
    }
    assert_eq!(removed.answers, [REFUSED]);
    join_all(members.iter_mut().map(|member| member.until(0, "secret"))).await;
    assert_eq!(counter(&shop.node, &shop.root, "live_time_checks"), 0);
    [between - before, runs() - between]
}

#[tokio::test(flavor = "multi_thread")]
async fn members_share_a_run_and_a_removed_one_gets_no_later_message() {
    assert_eq!(runs_of_two_messages("private").await, [1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_plain_check_each_member_has_a_run_and_a_removed_one_gets_no_later_message() {
    assert_eq!(runs_of_two_messages("checked").await, [20, 20]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_access_ends_by_the_clock_gets_no_later_message() {
    // Between two time checks, which come each second.
    const MEMBERSHIP_MS: u64 = 5_300;
    let shop = shop();
    let root = client_of(&shop.node, &shop.root);
    let functions = ["private", "timed", "checked"];
    apply(&root, &post(0, 1, "early")).await;
    // Their runs have the later message, and must not serve the former member.
    let (mut staying, mut leaving) = (Vec::new(), Vec::new());
    for function in functions {
        apply(&root, &membership("join", 0, &format!("shop:{function}"))).await;
        staying.push(subscribe(&shop, function, page(function, 0, 50)).await);
        leaving.push(subscribe(&shop, "ann", page(function, 0, 50)).await);
    }
    apply(&root, &format!(r#"{{"join":{{"room":0,"user":"shop:ann","for-ms":{MEMBERSHIP_MS}}}}}"#)).await;
    let end_ms = now_ms(&root).await + MEMBERSHIP_MS;
    join_all(leaving.iter_mut().map(|member| member.until(0, "early"))).await;
    let ann = client_of(&shop.node, &shop.provider.token(1, "ann"));
    ask_thrice(&ann, &page("private", 0, 50)).await;
    while now_ms(&root).await < end_ms {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(ask(&ann, &page("private", 0, 50)).await.1, REFUSED, "the cache has kept the verdict");
    apply(&root, &post(0, 2, "late")).await;
    join_all(staying.iter_mut().map(|other| other.until(0, "late"))).await;
    for (member, function) in leaving.iter_mut().zip(functions) {
        while member.answers != [REFUSED] {
            assert_eq!(member.answers, [r#"["early"]"#], "{function}");
            member.next().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_equal_verdicts_share_an_answer() {
    let (shop, latest) = (shop(), page("tiered", 0, 1));
    let root = client_of(&shop.node, &shop.root);
    apply(&root, &post(0, 1, "hello")).await;
    for (room, user) in [(9, "shop:ann"), (0, "shop:bob"), (0, "shop:cy")] {
        apply(&root, &membership("join", room, user)).await;
    }
    let (staff, guest) = (r#"["staff","hello"]"#, r#"["guest","hello"]"#);
    for (user, expected) in [("ann", staff), ("bob", guest), ("cy", guest), ("eve", DENIED), ("ann", staff)] {
        assert_eq!(
            ask_thrice(&client_of(&shop.node, &shop.provider.token(1, user)), &latest).await,
            expected
        );
        assert_eq!(subscribe(&shop, user, latest.clone()).await.answers, [expected]);
    }
    assert!(counter(&shop.node, &shop.root, "query_cache_hits") >= 5);

    let mut promoted = subscribe(&shop, "bob", latest.clone()).await;
    apply(&root, &membership("join", 9, "shop:bob")).await;
    promoted.until(0, "staff").await;
    assert_eq!(ask(&client_of(&shop.node, &shop.provider.token(1, "bob")), &latest).await.1, staff);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_part_that_asks_for_its_user_fails_by_name() {
    let shop = shop();
    let ann = client_of(&shop.node, &shop.provider.token(1, "ann"));
    for _ in 0..3 {
        let failure = ann.query("m", bare("nosy"), Consistency::Linearizable).await.unwrap_err();
        assert_has(&failure.to_string(), &["the machine's log has the cause"]);
    }
    assert_has(shop.run("machine logs m").ok(), &["after its access function"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribers_of_a_query_with_random_numbers_get_their_own() {
    let shop = shop();
    let ann = subscribe(&shop, "ann", bare("dice")).await;
    assert_ne!(subscribe(&shop, "bob", bare("dice")).await.answers, ann.answers);
}
