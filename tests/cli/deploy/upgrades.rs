//! Deployments that would do harm are refused before their first step.

use super::{Checkout, Node, Variant, assert_stopped, changes, run};
use crate::harness::process::{assert_has, component, write_file};
use crate::harness::wait::SOON;
use crate::operations::archive::{moment, wait_covered};
use crate::operations::standby::{start_standby, wait_current};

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
fn one_run_names_the_refusals_of_rights_interfaces_and_rehearsals() {
    let (node, checkout) = (Node::audited(&[]), Checkout::new());
    let warnings = checkout.deploy(&node, "--json").json()["warnings"].to_string();
    assert_has(&warnings, &["no role of the file may call", "`close`", "of shop"]);
    assert!(!warnings.contains("`balance`") && !warnings.contains("of fees"), "{warnings}");
    for machine in ["shop", "fees"] {
        for call in ["open ann a", "deposit ann 500", "charge ann 100", "close ann"] {
            run(&node, &format!("call {machine} {call}")).ok();
        }
    }
    let before = changes(&node);
    checkout.edit("[\"open\", \"email\"]", "[\"open\"]");
    checkout.save("shop/machine.bin", Variant::RemovedFunction);
    checkout.save("fees.wasm", Variant::Rounding);
    let named =
        ["--unlisted revoke", "shop: this would break clients", "on a copy of shop", "fees: the rehearsal"];
    assert_stopped(checkout.deploy(&node, ""), &named);
    assert_eq!(changes(&node), before);
    checkout.deploy(&node, "--unlisted revoke --force --accept-differences").ok();
}

#[test]
fn a_failed_migration_says_which_checks_are_still_to_come() {
    let (node, checkout) = lots_with_a_bad_row();
    let parts = ["nothing was changed", "no title", "--accept-differences", "until its migration succeeds"];
    let done = checkout.deploy(&node, "");
    assert_eq!(done.stderr.matches("cannot read 1 of the rows").count(), 1, "{done:?}");
    assert_stopped(done, &parts);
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

#[test]
fn a_guard_takes_back_the_grants_that_came_with_the_module() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    let grants = || run(&node, "role list --json").json().to_string();
    checkout.deploy(&node, "").ok();
    let before = grants();
    checkout.save("shop/machine.bin", Variant::RareCrash);
    checkout.edit("\"email\"]", "\"email\", \"deposit\"]");
    checkout.deploy(&node, "").ok();
    assert_has(&grants(), &["deposit"]);
    run(&node, "call shop open ann a").ok();
    run(&node, "call shop close ann").failed(1, &["not implemented"]);
    SOON.until("the guard returns", || run(&node, "machine history shop").ok().contains("rollback by guard"));
    assert_eq!(grants(), before);

    checkout.deploy(&node, "--redeploy").ok();
    assert_has(&grants(), &["deposit"]);

    // The replay of the log passes the fired guard again.
    let node = node.kill_and_restart(&[]);
    run(&node, "call shop open bob b").ok();
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert_has(run(&node, "role list").ok(), &["deposit"]);
    run(&node, "machine rollback shop").ok();
    assert_eq!(run(&node, "role list --json").json().to_string(), before);
}

#[test]
fn a_rollback_revokes_the_same_grants_after_a_restore_and_a_promotion() {
    let checkout = Checkout::new();
    let archive = checkout.path("archive").display().to_string();
    let node = Node::temporary(&["--backup", &archive, "--archive-log", "--archive-every", "200ms"]);
    let grants = |node: &Node| run(node, "role list --json").json().to_string();
    let roll_back = |node: &Node| {
        assert_has(&grants(node), &["deposit"]);
        run(node, "machine rollback shop").ok();
        grants(node)
    };
    checkout.deploy(&node, "").ok();
    let before = grants(&node);
    node.run(["backup", &archive]).ok();
    let standby = start_standby(&checkout.path(""), &archive);
    wait_current(&standby);

    checkout.save("shop/machine.bin", Variant::Good);
    checkout.edit("\"email\"]", "\"email\", \"deposit\"]");
    checkout.deploy(&node, "").ok();
    node.run(["backup", &archive]).ok();
    wait_current(&standby);

    // The rollback of a copy leaves the grants of the original.
    let alone = checkout.path("alone").display().to_string();
    node.run(["backup", &alone, "--machine", "shop"]).ok();
    node.run(["restore", &alone, "--machine", "shop", "--as", "twin"]).ok();
    run(&node, "machine rollback twin").ok();

    run(&node, "machine delete shop --yes").ok();
    node.run(["restore", &alone, "--machine", "shop"]).ok();
    let copy = checkout.path("copy").display().to_string();
    node.run(["backup", &copy]).ok();
    wait_current(&standby);
    node.kill();
    run(&standby, "cluster promote").ok();
    assert_eq!(roll_back(&standby), before);

    let restored = Node::temporary(&[]);
    restored.run(["restore", &copy]).ok();
    assert_eq!(roll_back(&restored), before);
}

#[test]
fn an_upgrade_and_a_restore_to_an_earlier_module_revoke_the_later_grants() {
    let checkout = Checkout::new();
    let archive = checkout.path("archive").display().to_string();
    let node = Node::temporary(&["--backup", &archive, "--archive-log", "--archive-every", "200ms"]);
    let may_deposit = || run(&node, "role list").ok().contains("deposit");
    let history = || run(&node, "machine history shop --json").json()["history"].take();
    let module = || history().as_array().unwrap().last().unwrap()["module"].as_str().unwrap().to_owned();
    let restore = |location: &str| {
        run(&node, "machine delete shop --yes").ok();
        node.run(["restore", location, "--machine", "shop"])
    };
    let [first, second] = ["first", "second"].map(|name| checkout.path(name).display().to_string());
    let lost = ["has lost `call shop deposit`"];
    checkout.deploy(&node, "").ok();
    let earlier = module();
    node.run(["backup", &first]).ok();
    node.run(["backup", &archive]).ok();
    checkout.save("shop/machine.bin", Variant::Good);
    checkout.deploy(&node, "").ok();
    let later = module();
    node.run(["backup", &second]).ok();
    checkout.edit("\"email\"]", "\"email\", \"deposit\"]");
    checkout.deploy(&node, "").ok();

    // Both backups end in the later module, and one predates the grant.
    wait_covered(&archive, &moment());
    for location in [&archive, &second] {
        restore(location).ok();
        assert_eq!((&module(), may_deposit()), (&later, true), "{location}");
    }
    assert_has(&run(&node, &format!("machine upgrade shop --force --module {earlier}")).stderr, &lost);
    assert!(module() == earlier && !may_deposit());

    // A grant for the earlier module stays on the way forward.
    run(&node, "role add clerk").ok();
    run(&node, "role grant clerk call --machine shop --function close").ok();
    run(&node, &format!("machine upgrade shop --module {later}")).ok();
    assert_has(run(&node, "role list").ok(), &["close"]);
    checkout.deploy(&node, "").ok();
    assert!(may_deposit());
    assert_has(&restore(&first).stderr, &lost);
    assert!(module() == earlier && !may_deposit());
}

#[test]
fn the_grants_of_a_deleted_machine_are_revoked_only_for_an_earlier_module() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    let may_deposit = || run(&node, "role list").ok().contains("deposit");
    let module = || run(&node, "machine show shop --json").json()["module"].as_str().unwrap().to_owned();
    let replace = |command: &str| {
        run(&node, "machine delete shop --yes").ok();
        run(&node, command).ok();
    };
    checkout.deploy(&node, "").ok();
    let earlier = module();
    checkout.save("shop/machine.bin", Variant::Good);
    checkout.edit("\"email\"]", "\"email\", \"deposit\"]");
    checkout.deploy(&node, "").ok();
    let rows = write_file(node.directory(), "rows.jsonl", run(&node, "machine export shop").stdout);
    checkout.save("new.wasm", Variant::Rounding);

    replace(&format!("machine create shop --module {}", module()));
    replace(&format!("machine import shop {rows} --module {}", checkout.path("new.wasm").display()));
    assert!(may_deposit());
    run(&node, &format!("machine upgrade shop --force --module {earlier}")).ok();
    assert!(!may_deposit());

    checkout.deploy(&node, "--redeploy").ok();
    assert!(may_deposit());
    replace(&format!("machine create shop --module {earlier}"));
    assert!(!may_deposit());
}

#[test]
fn a_rollback_closes_a_role_that_was_opened_to_strangers_with_the_module() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    checkout.edit("anonymous = true", "# closed");
    checkout.deploy(&node, "").ok();
    checkout.save("shop/machine.bin", Variant::Good);
    checkout.edit("# closed", "anonymous = true");
    checkout.deploy(&node, "").ok();
    run(&node, "machine rollback shop").ok();
    let roles = run(&node, "role list --json").json().to_string();
    assert!(roles.contains("email") && !roles.contains("balance"), "{roles}");
}

#[test]
fn a_return_to_an_older_version_is_pointed_out() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    for (variant, goes_back) in [(Variant::First, false), (Variant::Rounding, false), (Variant::First, true)]
    {
        checkout.save("shop/machine.bin", variant);
        let warnings = checkout.deploy(&node, "shop --json").json()["warnings"].to_string();
        assert_eq!(warnings.contains("shop goes back to an older version"), goes_back, "{warnings}");
    }
}

/// A running machine, and a file with its next version, whose migration refuses one of the rows.
fn lots_with_a_bad_row() -> (Node, Checkout) {
    let (node, checkout) =
        (Node::temporary(&[]).with_machine("m", &component("plain-lots")), Checkout::new());
    let lot = r#"{"title":"","seller":"","code":"x1","price":"1","ends":"2027-01-01T00:00:00Z","open":true}"#;
    run(&node, "call m fill 150").ok();
    node.run(["call", "m", "add", lot]).ok();
    checkout.write(
        "statehouse.toml",
        &format!("machines.m = {{ module = {:?}, guard = false }}", component("later-lots")),
    );
    (node, checkout)
}

#[test]
fn a_failure_after_an_upgrade_says_that_the_new_version_runs() {
    let (node, checkout) = lots_with_a_bad_row();
    let done = checkout.deploy(&node, "--no-rehearsal --accept-data-loss --json");
    assert!(done.text().contains("\"done\":true"), "{done:?}");
    assert_stopped(done, &["m runs the new version. The deployment stopped in step 1 of 1", "no title"]);
}
