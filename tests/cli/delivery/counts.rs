//! Counts the effects of orders at two services, through a failover, a restore and a promotion. One service
//! ignores idempotency keys, so each arrival counts. The other heeds them, so each key is a charge.

use std::collections::BTreeSet;
use std::ops::Range;

use super::receiver::{Receiver, response};
use super::requests::{allow, create_requester};
use super::*;
use crate::operations::standby::{start_standby, wait_current};
use crate::upgrades::run;

/// Sends the commands that charge the orders. A client may repeat them.
fn charge(node: &Node, orders: Range<usize>) {
    for order in orders {
        let (command, key) = (format!("heeding POST =charge-{order}"), format!("order-{order}"));
        node.run(["apply", "a", &command, "--idempotency-key", &key, "--timeout", "120"]).ok();
    }
}

fn place(node: &Node, orders: Range<usize>) {
    charge(node, orders.clone());
    apply(node, "a", &Vec::from_iter(orders.map(|order| format!("ignoring POST =mail-{order}"))).join("\n"));
}

fn wait_for_arrivals(service: &Receiver, orders: usize) {
    let bodies = || BTreeSet::from_iter(service.requests().into_iter().map(|request| request.body));
    WAIT.until("all orders have arrived", || bodies().len() == 2 * orders);
}

fn continue_at(node: &Node, orders: usize) {
    run(node, "outbox resume a").ok();
    charge(node, 0..orders);
    wait_drained(node, "a");
}

#[test]
fn no_order_arrives_twice_and_none_is_charged_twice() {
    // One order in ten is under way when its cluster fails.
    let service =
        Receiver::start(|body, earlier| (earlier > 0 || !body.ends_with('9')).then(|| response(200, "", "")));
    let root = directory();
    let [backups, archive] = ["backups", "archive"].map(|name| root.path().join(name).display().to_string());

    let mut three = ThreeNodes::start_empty(&[]);
    create_requester(three.node(0));
    wait_for_replicas(three.node(0), "a");
    ["n1", "n2", "n0"].into_iter().for_each(|name| lead(three.node(0), "a", name));
    allow(three.node(0), "heeding", &service.url, &[]);
    let by_default =
        ["destination", "set", "ignoring", &service.url, "--machine=a", "--allow=POST /", "--timeout=5m"];
    three.node(0).run(by_default).ok();
    place(three.node(0), 0..10);
    wait_for_arrivals(&service, 10);
    three.kill(0);
    continue_at(three.node(1), 10);

    // The backup has ten orders as unsent, and lacks the next ten.
    run(three.node(1), "outbox pause a").ok();
    place(three.node(1), 10..20);
    three.node(1).run(["backup", &backups]).ok();
    run(three.node(1), "outbox resume a").ok();
    place(three.node(1), 20..30);
    wait_for_arrivals(&service, 30);
    drop(three);
    let restored = Node::temporary(&["--backup", &archive, "--archive-log", "--archive-every", "200ms"]);
    restored.run(["restore", &backups]).ok();
    continue_at(&restored, 30);

    restored.run(["backup", &archive]).ok();
    let standby = start_standby(root.path(), &archive);
    place(&restored, 30..40);
    wait_for_arrivals(&service, 40);
    wait_current(&standby);
    restored.kill();
    run(&standby, "cluster promote").ok();
    continue_at(&standby, 40);

    for order in 0..40 {
        assert_eq!(service.with_body(&format!("mail-{order}")).len(), 1, "arrivals of order {order}");
        let attempts = service.with_body(&format!("charge-{order}"));
        let keys = BTreeSet::from_iter(attempts.iter().map(|request| &request.headers["idempotency-key"]));
        assert_eq!(keys.len(), 1, "charges of order {order}");
        assert!(
            attempts.len() > 1 || order % 10 < 9 && !(10..30).contains(&order),
            "order {order} was not repeated"
        );
    }
}
