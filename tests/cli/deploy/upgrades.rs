//! Deployments that would do harm are refused before their first step.

use super::{Checkout, Node, Variant, assert_stopped, changes, run};
use crate::harness::wait::SOON;

#[test]
fn a_faulty_version_of_one_machine_stops_the_whole_deployment() {
    let (node, checkout) = (Node::audited(&[]), Checkout::new());
    checkout.deploy(&node, "").ok();
    for call in ["open ann a", "open bob b", "deposit ann 500", "charge ann 100", "close bob"] {
        run(&node, &format!("call fees {call}")).ok();
    }
    let before = changes(&node);
    checkout.save("shop/machine.bin", Variant::Good);
    for (variant, options, reason) in [
        (Variant::RareCrash, "--accept-differences --force", "`close` fails in the rehearsal"),
        (Variant::RemovedFunction, "--no-rehearsal", "would break clients"),
        (Variant::Rounding, "--dry-run", "--accept-differences"),
    ] {
        checkout.save("fees.wasm", variant);
        assert_stopped(checkout.deploy(&node, options), &["nothing was changed", reason]);
    }
    assert_eq!(changes(&node), before);
    assert_eq!(checkout.steps(&node, "--accept-differences"), "upgrade machine shop, upgrade machine fees");
    assert_eq!(run(&node, "call fees charge ann 100").ok(), "2");

    run(&node, "machine rollback fees").ok();
    assert_stopped(checkout.deploy(&node, ""), &["fees: this version was undone by the rollback"]);
}

#[test]
fn a_version_that_its_guard_has_undone_is_deployed_again_only_on_request() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    checkout.deploy(&node, "").ok();
    checkout.save("shop/machine.bin", Variant::RareCrash);
    assert!(checkout.deploy(&node, "").ok().contains("inconclusive, because no command was compared"));
    run(&node, "call shop open ann a").ok();
    run(&node, "call shop close ann").failed(1, &["not implemented"]);
    SOON.until("the guard returns", || run(&node, "machine history shop").ok().contains("rollback by guard"));

    assert_stopped(checkout.deploy(&node, "--force"), &["undone by the rollback by guard", "--redeploy"]);
    assert_eq!(Checkout::new().steps(&node, ""), "write client ./client");
    assert_eq!(checkout.steps(&node, "--redeploy"), "upgrade machine shop");
}
