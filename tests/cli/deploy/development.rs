//! `module dev` with several machines, their roles and their clients.

use super::{Checkout, SECRET, Variant};
use crate::harness::process::program;
use crate::module::dev::Dev;

#[test]
fn a_save_rebuilds_only_its_machine_and_the_file_is_read_again() {
    let checkout = Checkout::new();
    checkout.edit("\"https://login.invalid\"", "{ env = \"UNSET_ISSUER\" }");
    checkout.edit("\"PAYMENTS_SECRET\"", &format!("\"UNSET_SECRET\", dev = \"{SECRET}\""));
    checkout.edit("https://pay.invalid", "http://127.0.0.1:5174");
    checkout.write("shop/package.json", r#"{"dependencies": {"shared": "file:../shared"}}"#);
    checkout.write("shared/package.json", "{}");
    let mut command = program();
    command.args(["module", "dev", "--no-checks"]).env("STATEHOUSE_CACHE_DIR", checkout.path("cache"));
    let mut dev = Dev::start(command.current_dir(checkout.path("")));
    dev.next("configured");
    assert!(dev.run(&["destination", "list"]).ok().contains("payments"));
    dev.run(&["call", "fees", "open", "ann", "a"]).ok();
    dev.run(&["call", "shop", "open", "ann", "a", "--as", "ann"]).ok();
    let deposit = ["call", "shop", "deposit", "ann", "5", "--as", "ann"];
    dev.run(&deposit).failed(1, &["deposit"]);
    let token = dev.run(&["login", "ann", "--dev"]).ok().to_owned();
    dev.run(&["call", "shop", "open", "bob", "b", "--token", &token]).ok();
    dev.run(&["call", "shop", "deposit", "ann", "5", "--token", &token]).failed(1, &["dev:ann", "deposit"]);

    checkout.edit("\"email\"", "\"deposti\"");
    assert!(dev.next("failed")["message"].as_str().unwrap().contains("did you mean \"deposit\"?"));
    checkout.edit("deposti", "deposit");
    dev.next("configured");
    assert_eq!(dev.run(&deposit).ok(), "5");
    dev.run(&["call", "shop", "email", "ann", "--as", "ann"]).failed(1, &["email"]);

    checkout.write("shared/index.js", "");
    let building = dev.next("building");
    assert!(building["machine"] == "shop" && building["changed"] == "shared/index.js", "{building}");
    dev.next("configured");
    checkout.save("shop/machine.bin", Variant::RemovedFunction);
    assert_eq!(dev.next("upgraded")["machine"], "shop");
    assert_eq!(dev.next("generated")["directory"], "./client");
    checkout.save("fees.wasm", Variant::RemovedFunction);
    assert_eq!(dev.next("building")["machine"], "fees");
}

#[test]
fn a_login_during_the_first_build_has_only_the_roles_of_the_file() {
    let checkout = Checkout::new();
    let start = || {
        let mut command = program();
        command.args(["module", "dev", "--no-checks"]).env("STATEHOUSE_CACHE_DIR", checkout.path("cache"));
        Dev::start(command.env("PAYMENTS_SECRET", SECRET).current_dir(checkout.path("")))
    };
    start().next("configured");

    checkout.write("shop/hold", "");
    let dev = start();
    let token = dev.run(&["login", "ann", "--dev"]).ok().to_owned();
    dev.run(&["call", "shop", "open", "ann", "a", "--token", &token]).ok();
    dev.run(&["call", "shop", "deposit", "ann", "5", "--token", &token]).failed(1, &["dev:ann", "deposit"]);
}

#[test]
fn removed_tables_and_destinations_of_production_leave_the_node() {
    let checkout = Checkout::new();
    let for_development = ", dev = \"https://test.invalid\"";
    checkout.edit("\"https://pay.invalid/hidden-path\"", &format!("{{ env = \"URL\"{for_development} }}"));
    let start = || {
        let mut command = program();
        command.args(["module", "dev", "--no-checks"]).env("STATEHOUSE_CACHE_DIR", checkout.path("cache"));
        command.env("URL", "https://pay.invalid").env("PAYMENTS_SECRET", SECRET);
        let mut dev = Dev::start(command.current_dir(checkout.path("")));
        dev.next("configured");
        dev
    };
    let lists = |dev: &Dev, kind: &str, word: &str| dev.run(&[kind, "list", "--json"]).ok().contains(word);
    let mut dev = start();
    assert!(lists(&dev, "destination", "payments") && lists(&dev, "role", "shop"));
    checkout.edit(for_development, "");
    dev.next("configured");
    assert!(!lists(&dev, "destination", "payments"));

    drop(dev);
    checkout.write("statehouse.toml", "[machines.shop]\npath = \"shop\"");
    assert!(!lists(&start(), "role", "shop"));
}

#[test]
fn a_machine_that_holds_back_the_clients_and_roles_is_named() {
    let checkout = Checkout::new();
    checkout.write("fees.wasm", "not a component");
    let mut command = program();
    command.args(["module", "dev", "--no-checks"]).env("STATEHOUSE_CACHE_DIR", checkout.path("cache"));
    let mut dev = Dev::start(command.env("PAYMENTS_SECRET", SECRET).current_dir(checkout.path("")));
    assert_eq!(dev.next("failed")["machine"], "fees");
    let waiting = dev.next("waiting");
    assert_eq!(waiting["machines"], serde_json::json!(["fees"]));
    assert!(waiting["message"].as_str().unwrap().contains("clients and the roles"), "{waiting}");
    assert!(!checkout.path("client").exists());

    checkout.save("fees.wasm", Variant::First);
    dev.next("configured");
    assert!(checkout.path("client").exists());
}

#[test]
fn a_save_leaves_the_roles_of_an_application_that_was_deployed_to_the_node() {
    let (checkout, other) = (Checkout::new(), Checkout::new());
    let role = "[roles.staff]\ngrants = [{ right = \"query\", machine = \"*\" }]";
    checkout.write("statehouse.toml", &format!("[machines.shop]\npath = \"shop\"\n{role}"));
    other.write("statehouse.toml", &format!("[machines.live]\nmodule = \"builtin:kv\"\n{role}"));
    let mut command = program();
    command.args(["module", "dev", "--no-checks"]).env("STATEHOUSE_CACHE_DIR", checkout.path("cache"));
    let mut dev = Dev::start(command.current_dir(checkout.path("")));
    dev.next("configured");
    dev.run(&["deploy", other.path("").to_str().unwrap(), "--without-users"]).ok();
    let before = dev.run(&["role", "list", "--json"]).json();

    checkout.edit("query", "command");
    assert!(dev.next("failed")["message"].as_str().unwrap().contains("affects the application live"));
    checkout.edit(&role.replace("query", "command"), "");
    dev.next("configured");
    assert_eq!(dev.run(&["role", "list", "--json"]).json(), before);
}
