//! Deployments that are killed, or that meet another one.

use statehouse::proto::v1::{UpgradeFromRequest, UpgradeMachineRequest};
use statehouse::{Client, Error};

use super::{Checkout, Node, Variant, assert_stopped, changes, run};
use crate::harness::process::component;
use crate::harness::wait::SOON;
use crate::repetitions::proxy::interrupt;
use crate::upgrades::push_copy;

#[test]
fn a_deployment_that_is_killed_after_each_step_can_be_run_again() {
    let (node, checkout) = (Node::audited(&[]), Checkout::new());
    checkout.deploy(&node, "shop").ok();
    checkout.save("shop/machine.bin", Variant::Good);
    let (mut response, mut seen) = (1, changes(&node));
    // A node keeps the rehearsal of a killed client for half a minute.
    while interrupt(&mut checkout.command(&node, "--without-users --no-rehearsal"), &node.client, response) {
        let made = changes(&node) - seen;
        assert!(made <= 2, "no kill came between {made} changes");
        // After a change, the next one comes earlier.
        (response, seen) = (if made > 0 { response - 8 } else { response + 4 }, seen + made);
    }
    assert_eq!(checkout.steps(&node, ""), "");
    let log = node.audit_log();
    for method in ["Destinations/Set\"", "/UpgradeFrom", "/Configure", "Issuers/Set\"", "/SetAnonymous"] {
        assert_eq!(log.matches(method).count(), 1, "{method} in {log}");
    }
}

#[test]
fn a_slow_deployment_does_not_undo_a_faster_one() {
    let node = Node::temporary(&[]);
    let overtake = |slow: &Checkout, fast: &Checkout| {
        slow.write("shop/hold", "");
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| slow.deploy(&node, ""));
            SOON.until("the build begins", || std::fs::remove_file(slow.path("shop/build/begun")).is_ok());
            let done = fast.deploy(&node, "");
            std::fs::remove_file(slow.path("shop/hold")).unwrap();
            done.ok();
            waiting.join().unwrap()
        })
    };
    let (slow, fast) = (Checkout::new(), Checkout::new());
    overtake(&slow, &fast).ok();

    fast.write("key.txt", "hidden-other");
    assert_stopped(overtake(&slow, &fast), &["another deployment", "destination payments"]);
    slow.write("key.txt", "hidden-other");
    slow.save("shop/machine.bin", Variant::Rounding);
    fast.save("shop/machine.bin", Variant::Good);
    assert_stopped(overtake(&slow, &fast), &["after 0 of 1 steps", "another deployment", "machine shop"]);
    assert_eq!(fast.steps(&node, ""), "");
}

#[tokio::test]
async fn only_one_of_several_upgrades_from_a_module_is_applied() {
    let node = Node::temporary(&[]);
    let client = Client::new([&node.client]).unwrap();
    for (name, command, query) in [("notes", "a=7", "a"), ("counter", "7", "")] {
        node.run(["machine", "create", name, "--module", &component(name)]).ok();
        node.run(["apply", name, command]).ok();
        let module = push_copy(&node, node.directory(), name);
        let request = UpgradeFromRequest {
            upgrade: Some(UpgradeMachineRequest { name: name.into(), module, ..Default::default() }),
            expected_module: client.machine(name).await.unwrap().module.to_string(),
            accept_data_loss: false,
        };
        let results =
            futures_util::future::join_all((0..4).map(|_| client.upgrade_from(request.clone()))).await;
        let refused = results.iter().filter(|it| matches!(it, Err(Error::FailedPrecondition(_)))).count();
        assert_eq!((results.iter().flatten().count(), refused), (1, 3), "{results:?}");
        assert_eq!(node.run(["query", name, query]).ok(), "7");
        run(&node, &format!("machine verify {name}")).ok();
    }
}
