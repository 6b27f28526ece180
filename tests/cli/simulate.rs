//! `statehouse simulate` with committed components. `tests/typed/simulate.py` builds faulty machines for it.

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::process::{Done, Node, assert_has, component, directory, program, run_with, write_file};
use crate::upgrades::run;
use crate::upgrades::variants::{self, Variant};
use crate::users::{enable, run_as};

/// A folder with the file of an application.
struct Folder(TempDir);

impl Folder {
    fn with(text: &str) -> Folder {
        let folder = Folder(directory());
        write_file(folder.0.path(), "statehouse.toml", text);
        folder
    }

    /// The only machine is `m`. The rest of the file begins in line 3.
    fn of(module: &str, rest: &str) -> Folder {
        Folder::with(&format!("[machines.m]\nmodule = {module:?}\n{rest}"))
    }

    /// The checkout, with one change in its file.
    fn checkout(old: &str, new: &str) -> Folder {
        let text = include_str!("../../guests/checkout/statehouse.toml").replacen(old, new, 1);
        let folder = concat!("module = \"", env!("CARGO_MANIFEST_DIR"), "/guests/checkout/");
        Folder::with(&text.replace("module = \"", folder))
    }

    fn simulate(&self, options: &str) -> Done {
        run_with(program().arg("simulate").args(options.split_whitespace()).current_dir(self.0.path()), b"")
    }

    fn replay(&self, script: &str, options: &str) -> Done {
        write_file(self.0.path(), "script.txt", script);
        self.simulate(&format!("--replay script.txt {options}"))
    }
}

#[track_caller]
fn assert_fails(done: &Done, parts: &[&str]) {
    assert_eq!(done.code, 1, "{done:?}");
    assert_has(done.text(), parts);
}

#[test]
fn correct_applications_pass_and_a_seed_decides_the_output() {
    let checkout = Folder::checkout("", "");
    let [first, again, other] =
        [1, 1, 2].map(|seed| checkout.simulate(&format!("--steps 500 --seed {seed} --json")).json());
    assert_eq!(first, again);
    assert_ne!(first["functions"], other["functions"]);
    let reserve =
        first["functions"].as_array().unwrap().iter().find(|it| it["function"] == "reserve").unwrap();
    assert!(reserve["accepted"] != 0 && reserve["refused"] != 0, "{reserve}");
    let bank = Folder::of(&component("bank"), "invariants = [\"audit\"]");
    assert_has(bank.simulate("--steps 300").ok(), &["audit", "invariant", "No problems"]);
}

#[test]
fn a_crash_becomes_a_short_script_that_passes_after_the_mend() {
    let modules = directory();
    let [faulty, mended] = [Variant::RareCrash, Variant::First].map(|it| variants::write(modules.path(), it));
    let rest = "[simulate]\nexclude = [\"m postpone\"]";
    let folder = Folder::of(&faulty, rest);
    let done = folder.simulate("--json");
    assert_fails(&done, &["`m close` crashes", "closing an account is not implemented", "src/lib.rs:"]);
    assert_eq!(done.text(), folder.simulate("--json").text());
    let report: Value = serde_json::from_str(done.text()).unwrap();
    let script =
        std::fs::read_to_string(folder.0.path().join(report["finding"]["file"].as_str().unwrap())).unwrap();
    assert_eq!(script.lines().count(), 2, "{script}");
    assert_fails(&folder.replay(&script, ""), &["1 call m open", "2 call m close", "crashes"]);
    assert_eq!(Folder::of(&mended, rest).replay(&script, "").ok(), "script.txt passes");

    assert_fails(&folder.simulate(&format!("--from {mended}")), &["upgrade m", "3 call m close"]);
    Folder::of(&mended, rest).simulate(&format!("--from {faulty} --steps 1000")).ok();
    folder.simulate(&format!("--from {faulty}")).failed(2, &["no other version"]);
}

#[test]
fn a_refused_timer_and_a_lack_of_fuel_are_findings_without_invariants() {
    let done = Folder::of(&component("tariff"), "").simulate("");
    assert_fails(&done, &["1 call m postpone", "2 fire m from 1", "`m charge` fails as a task"]);
    let lots = Folder::of(&component("lots"), "settings = { input_fuel = 2000000 }");
    assert_fails(&lots.replay("1 call m fill count=4000000000 as ann", ""), &["`m fill` runs out of fuel"]);
}

#[test]
fn an_invariant_sees_other_machines_and_destinations() {
    let done = Folder::checkout(", \"stock release\"", "").simulate("");
    assert_fails(
        &done,
        &["call stock release", "`checkout audit` is violated", "charges: 1, has stock: false"],
    );
}

#[test]
fn a_script_can_only_do_things_that_a_cluster_can() {
    let script = "1 call stock add item=\"$$ #\" count=2 as ann # a comment\n\
        2 call checkout place order=\"a\" item=\"$$ #\" count=1 cents=1 as ann\n\
        3 call checkout place order=\"b\" item=\"$$ #\" count=1 cents=1 as ann\n\
        4 settle checkout to stock from 3\n\
        5 deliver checkout to stock from 3\n\
        6 deliver checkout to payments from 4\n\
        7 settle checkout to payments from 4 refused\n\
        8 settle checkout to payments from 4 unknown\n";
    let played = &Folder::checkout("", "").replay(script, "--json").json()["replays"][0];
    assert_eq!(played["skipped"].to_string(), "[5,7]");
    assert_has(played["script"][3].as_str().unwrap(), &["9 settle checkout to stock from 2"]);
    assert_has(&played["script"].to_string(), &["settle checkout to payments from 8", "refund"]);
}

/// The branch's command `charge` makes a request, and sets a timer that cancels it.
#[test]
fn a_request_can_only_end_as_it_can_in_a_cluster() {
    let branch = |allow: &str| {
        let destination = format!("url = 'unused'\nsecret.env = 'UNSET'\nmachines = 'm'\nallow = '{allow}'");
        let init = r#"init = '{"coins":1,"ballast":0}'"#;
        Folder::of(&component("branch"), &format!("{init}\n[destinations.provider]\n{destination}"))
    };
    let play = |allow: &str, steps: &str| {
        let mut script = "1 call m charge order=\"a\" deadline-ms=9000 cancel-ms=1000 as ann\n".to_owned();
        for (label, step) in (2..).zip(steps.split(", ")) {
            script += &format!("{label} {}\n", step.replace(" it", " m to provider from 1"));
        }
        branch(allow).replay(&script, "--json").json()["replays"][0].take()
    };
    for (steps, skipped, part) in [
        ("deliver it, settle it failed, settle it refused, settle it", "[3,4]", ": 200 {}"),
        ("fire m from 1, deliver it, settle it", "[3]", "the request was cancelled"),
        ("wait 9s, deliver it, settle it", "[3]", "disown"),
        ("settle it failed, deliver it", "[3]", "at 9s"),
        ("deliver it, fire m from 1, settle it failed, settle it", "[4]", "cancelled: 200 {}"),
        ("settle it cut", "[]", "close"),
        ("settle it unknown, deliver it, deliver it", "[4]", ": 200 {}"),
        ("settle it unknown, wait 2m, deliver it", "[4]", "close"),
    ] {
        let played = play("PUT /charges/*", steps);
        assert_eq!(played["skipped"].to_string(), skipped, "{played:#}");
        assert_has(&played["script"].to_string(), &[part]);
    }
    assert_has(&play("GET /charges/*", "settle it").to_string(), &["does not allow"]);
}

#[test]
fn users_have_the_claims_and_roles_that_their_issuer_demands() {
    let file = "[roles.member]\ngrants = { right = 'call', machine = 'm', functions = 'whoami' }\n\
        [roles.moderator]\ngrants = { right = 'call', machine = 'm', functions = 'moderate' }\n\
        [issuers.login]\nurl.env = 'UNSET'\naudience = 'a'\nclaims = ['org', 'verified', 'plan']\n\
        roles = ['member', 'moderator if groups=staff']\nrequire = 'org=acme,globex and verified=true'\n\
        [simulate]\nexclude = ['m crash', 'm crash-query', 'm refuse']\n";
    let visitors = |rest: &str| Folder::of(&component("visitors"), &format!("{file}{rest}"));
    assert_has(visitors("").simulate("--steps 500").ok(), &["no user had the claim `plan`", "claims.login"]);
    let given = visitors(r#"claims.login = ['{"plan":1}', '{"plan":2}']"#);
    for (user, parts) in [("bob", ["acme", ":2"]), ("cleo", ["globex", ":1"])] {
        let played = given.replay(&format!("1 call m whoami as login:{user}"), "--json").json();
        assert_has(played["replays"][0]["script"][0].as_str().unwrap(), &parts);
    }
    visitors(r#"claims.login = '{"org":"other"}'"#)
        .simulate("")
        .failed(2, &["login:ann", "`org` does not meet"]);
    visitors("claims.logn = '{}'").simulate("").failed(2, &["statehouse.toml:15", "did you mean"]);
}

#[test]
fn the_users_of_a_script_have_only_the_rights_of_their_roles() {
    let file = "[roles.member]\ngrants = { right = 'call', machine = 'm', functions = 'whoami' }\n\
        [issuers.login]\nurl.env = 'UNSET'\naudience = 'a'\nroles = ['member']";
    let visitors = Folder::of(&component("visitors"), file);
    // Its lines end as on an old Mac.
    let script = "1 call m whoami as login:ann\r2 call m crash as login:ann\r";
    assert_has(
        visitors.replay(script, "").ok(),
        &["step 2 is refused: no role of login:ann may call `crash`"],
    );
    assert_eq!(visitors.replay(script, "--json").json()["replays"][0]["refused"].to_string(), "[2]");
}

#[test]
fn parts_that_were_not_reached_are_no_success() {
    for (folder, gap) in [
        (
            Folder::of(&component("bank"), "[simulate]\nexclude = \"m deposit\""),
            "`m transfer` never succeeded",
        ),
        (Folder::of(&component("bank"), "[simulate]\nexclude = \"m\""), "no function ran"),
        (Folder::of(&component("notes"), ""), "m has no interface"),
        (
            Folder::checkout("exclude = [", "exclude = [\"checkout place\", "),
            "payments, which received nothing",
        ),
    ] {
        assert_fails(&folder.simulate("--steps 300"), &[gap]);
    }
}

#[test]
fn each_new_run_begins_with_the_setup() {
    let rest = "[simulate]\nexclude = 'm deposit'\nsetup = 'setup.txt'";
    let bank = Folder::of(&component("bank"), rest);
    let simulate = |script: &str| {
        write_file(bank.0.path(), "setup.txt", script);
        bank.simulate("--steps 300")
    };
    // Without a deposit, no transfer succeeds.
    assert_has(simulate("1 call m deposit account=\"ann\" amount=500 as ann").ok(), &["No problems"]);
    simulate("7 call m transfer source=\"a\" target=\"b\" amount=5 as ann")
        .failed(2, &["setup.txt: step 7 is refused"]);
    let long = String::from_iter(
        (1..=400).map(|step| format!("{step} call m deposit account=\"ann\" amount=5 as ann\n")),
    );
    assert_has(simulate(&long).ok(), &["No problems"]);
    simulate("1 call m rob as ann").failed(2, &["setup.txt: step 1: unknown function"]);
    simulate("").failed(2, &["setup.txt: it has no steps"]);
}

/// Any reservation counts as a violation here.
#[test]
fn a_deployment_is_refused_for_violations_that_the_present_module_does_not_report() {
    let node = Node::temporary(&[]).with_machine("m", &component("stock"));
    let deploy = |module: &str, query: &str, options: &str| {
        let folder = Folder::of(module, &format!("invariants = [{query:?}]"));
        run(&node, format!("deploy {} --accept-differences {options}", folder.0.path().display()).trim_end())
    };
    // An empty custom section gives the same code another digest.
    let bytes = [std::fs::read(component("stock")).unwrap(), b"\0\x02\x01x".to_vec()].concat();
    let next = write_file(node.directory(), "next.wasm", bytes);
    deploy(&next, "available", "").failed(2, &["statehouse.toml:3", "returns no list"]);
    assert_has(deploy(&next, "reservations", "--dry-run").ok(), &["`reservations` holds"]);
    run(&node, "call m reserve order-1 tea 0").ok();
    assert_has(deploy(&next, "reservations", "").ok(), &["is violated already; violations: 1"]);

    run(&node, &format!("machine upgrade m --force --module {}", component("bank"))).ok();
    let refused = deploy(&next, "reservations", "--force");
    assert_eq!(refused.code, 1, "{refused:?}");
    assert_has(&refused.stderr, &["is violated after the upgrade", "order-1", "--accept-violations"]);
    assert_has(deploy(&next, "reservations", "--force --accept-violations").ok(), &["order-1", "deployed"]);
}

#[test]
fn a_grant_of_all_functions_does_not_open_an_invariant() {
    let node = Node::temporary(&[]);
    let role = "[roles.all]\nanonymous = true\ngrants = { right = 'call', machine = 'm', functions = '*' }";
    let (root, bank) =
        (enable(&node), Folder::of(&component("bank"), &format!("invariants = 'audit'\n{role}")));
    run_as(&node, &root, &["deploy", bank.0.path().to_str().unwrap()]).ok();
    assert_eq!(node.page("/v1/machines/m/balance?account=a").0, 200);
    let (status, text) = node.page("/v1/machines/m/audit");
    assert!(matches!(status, 401 | 403), "{status} {text}");
    assert_eq!(run_as(&node, &root, &["call", "m", "audit"]).ok(), "[]");
}

#[test]
fn mistakes_are_reported_with_their_line_and_remedy() {
    for (rest, message) in [
        ("invariants = [\"audits\"]", "name one of the queries"),
        ("invariants = [\"place\"]", "make it a query"),
        ("invariants = [\"state\"]", "returns no list"),
        ("invariants = [\"audit\"]", "has the parameter `payments`"),
        ("invariants = [{ qery = \"audit\" }]", "did you mean \"query\""),
    ] {
        Folder::of(&component("checkout"), rest).simulate("").failed(2, &["statehouse.toml:3", message]);
    }
    for (old, new, message) in [
        ("stock reservations", "stock available tea", "the type of its source"),
        ("[simulate]", "[simulate]\nstand_ins.stock.path = '.'", "has this name too"),
        ("stock release", "stock relase", "did you mean \"release\""),
        ("[simulate]", "[simulate]\nexamples = [\"stock add tea many\"]", "count"),
    ] {
        Folder::checkout(old, new).simulate("").failed(2, &["statehouse.toml:", message]);
    }
    let bank = Folder::of(&component("bank"), "");
    for (script, message) in [
        ("\nwait 1s", "script.txt:2: begin the step with a number"),
        ("1 fire m from 7", "no earlier step has the number 7"),
        ("1 wait 9999d", "the limit is 3650d"),
        ("1 call m rob as ann", "step 1: unknown function `rob`"),
        ("1 call m balance account=a as ann", "NAME=JSON"),
        ("1 upgrade m", "--from"),
        (
            "1 call m deposit account=\"a\" amount=1 as ann\n2 call m balance account=\"$1/id\" as ann",
            "no answer of `deposit` has the part",
        ),
        ("# nothing\n", "checks nothing"),
    ] {
        bank.replay(script, "").failed(2, &[message]);
    }
}
