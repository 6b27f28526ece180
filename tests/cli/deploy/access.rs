//! Rights that the file no longer lists, secrets during a rotation, and the rights of the deployer.

use super::{Checkout, FILE, Node, Variant, assert_stopped, changes, run, run_with};
use crate::harness::process::{assert_has, component};

#[test]
fn rights_that_the_file_has_lost_need_a_decision() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    checkout.deploy(&node, "").ok();
    let table = |name: &str| FILE.split("\n\n").find(|table| table.starts_with(name)).unwrap();
    for (removed, finding, step) in [
        (", \"email\"", "grants `call shop email`", "revoke grants customer"),
        ("anonymous = true", "callers without a token have", "revoke anonymous role visitor"),
        (
            table("[roles.visitor]"),
            "grants `call shop balance`",
            "revoke grants visitor, revoke anonymous role visitor, delete role visitor",
        ),
        (table("[issuers.login]"), "the issuer login gives the role", "remove issuer login"),
        (table("[destinations.payments]"), "has the destination payments", "remove destination payments"),
    ] {
        checkout.edit(removed, "");
        assert_stopped(checkout.deploy(&node, ""), &["nothing was changed", finding, "--unlisted revoke"]);
        let kept = checkout.deploy(&node, "--unlisted keep");
        assert!(kept.ok() == "nothing to change" && kept.stderr.contains(finding), "{kept:?}");
        assert_eq!(checkout.steps(&node, "--unlisted revoke"), step);
        assert_eq!(checkout.steps(&node, ""), "");
        checkout.write("statehouse.toml", FILE);
        checkout.deploy(&node, "").ok();
    }

    checkout.edit("machines = [\"shop\"]", "machines = [\"fees\"]");
    checkout.edit(", \"email\"", ", \"close\"");
    assert_stopped(checkout.deploy(&node, ""), &["payments admits shop"]);
    let steps = "revoke grants customer, change destination payments, change role customer";
    assert_eq!(checkout.steps(&node, "--unlisted revoke"), steps);

    run(&node, "destination rotate payments").ok();
    checkout.edit("hidden-path", "hidden-other");
    assert!(checkout.deploy(&node, "").ok().ends_with("\nchange destination payments\n  new url\ndeployed"));
    assert_eq!(run(&node, "destination list --json").json()[0]["secrets"], 2);

    checkout.write("statehouse.toml", "[machines.shop]\npath = \"shop\"\n[machines.fees]\npath = \"shop\"");
    assert_stopped(checkout.deploy(&node, ""), &["payments", "\"customer\"", "\"visitor\"", "issuer login"]);
    checkout.deploy(&node, "--unlisted revoke").ok();
    for kind in ["role", "issuer", "destination"] {
        assert_eq!(run(&node, &format!("{kind} list --json")).ok(), "[]");
    }
}

#[test]
fn a_missing_right_of_the_deployer_is_named_before_any_change() {
    let (node, checkout) = (Node::audited(&[]), Checkout::new());
    assert_stopped(run_with(&mut checkout.command(&node, ""), b""), &["has no users", "auth enable"]);
    // The checks of that deployment have uploaded its module.
    checkout.save("shop/machine.bin", Variant::Rounding);
    let password = "correct horse battery";
    run(&node, "role add ci").ok();
    run_with(&mut node.command(["user", "add", "ci", "--role", "ci"]), password.as_bytes()).ok();
    run_with(&mut node.command(["auth", "enable"]), password.as_bytes()).ok();
    let [root, ci] = ["root", "ci"]
        .map(|user| run_with(&mut node.command(["login", user]), password.as_bytes()).ok().to_owned());
    let grant = |rights: &str| run(&node, &format!("--token={root} role grant ci {rights}")).ok().to_owned();
    let deploy = |options: &str| {
        let mut command = checkout.command(&node, options);
        run_with(
            command.arg("--machines-only").env("STATEHOUSE_TOKEN", &ci).env_remove("PAYMENTS_SECRET"),
            b"",
        )
    };
    grant("manage --machine shop");
    grant("watch --machine fees");
    let all = ["administrator", "--machines-only", "upload", "fees"];
    assert_stopped(checkout.deploy(&node, &format!("--token={ci}")), &all);
    for (missing, rights) in [("upload", "upload"), ("fees", "manage --machine fees")] {
        let before = changes(&node);
        assert_stopped(deploy(""), &["nothing was changed", missing]);
        assert_eq!(changes(&node), before);
        grant(rights);
    }
    let done = deploy("");
    assert!(done.ok().ends_with("deployed") && done.stderr.contains("were not compared"), "{done:?}");

    checkout.save("shop/machine.bin", Variant::Good);
    assert_stopped(deploy(""), &["nothing was changed", "--no-rehearsal"]);
    assert_stopped(deploy("--json"), &["PERMISSION_DENIED"]);
    grant("query --machine shop");
    assert_eq!(checkout.steps(&node, &format!("shop --token={ci}")), "upgrade machine shop");
}

#[test]
fn a_retired_secret_and_a_renamed_issuer_are_refused() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    checkout.deploy(&node, "").ok();
    run(&node, "destination rotate payments").ok();
    run(&node, "destination rotate payments --finish").ok();
    assert_stopped(checkout.deploy(&node, ""), &["nothing was changed", "retired", "--replace-secrets"]);
    assert_eq!(checkout.steps(&node, "--replace-secrets"), "change destination payments");

    checkout.edit("issuers.login", "issuers.other");
    for options in ["--dry-run", "--unlisted keep", "--unlisted revoke"] {
        assert_stopped(checkout.deploy(&node, options), &["nothing was changed", "issuer remove login"]);
    }
}

#[test]
fn the_file_turns_the_sharing_of_instances_on_and_off() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    let is_shared = || run(&node, "machine show shop").ok().contains("\nshared ");
    checkout.edit("[machines.shop]", "[machines.shop]\nshare_instances = true");
    assert_has(
        &checkout.deploy(&node, "").stderr,
        &["share the memory of shop", "`share_instances = false`"],
    );
    assert!(is_shared());
    assert!(!checkout.deploy(&node, "").ok().contains("share_instances"));

    checkout.edit("share_instances = true", "share_instances = false");
    assert_has(checkout.deploy(&node, "").ok(), &["share_instances = false"]);
    assert!(!is_shared());

    let resident = format!("[machines.tally]\nmodule = {:?}\nshare_instances = true", component("counter"));
    checkout.edit("[roles.customer]", &format!("{resident}\n[roles.customer]"));
    assert_stopped(checkout.deploy(&node, ""), &["tally is resident", "remove `share_instances`"]);
}

#[test]
fn a_machine_whose_memory_end_users_share_is_named() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    checkout.edit(
        "[roles.customer]",
        &format!("[machines.tally]\nmodule = {:?}\n[roles.customer]", component("counter")),
    );
    let is_named = || checkout.deploy(&node, "").stderr.contains("share the memory");
    assert!(!is_named());

    run(&node, "machine share-instances shop on").ok();
    assert_has(&checkout.deploy(&node, "").stderr, &["role customer share the memory of shop", "shop off`"]);
    run(&node, "machine share-instances shop off").ok();
    assert!(!is_named());

    checkout.edit("\"email\"] }", "\"email\"] }, { right = \"query\", machine = \"tally\" }");
    assert_has(
        &checkout.deploy(&node, "").stderr,
        &["role customer share the memory of tally", "is resident"],
    );
    run(&node, "machine share-instances tally on").failed(1, &["is resident"]);
}
