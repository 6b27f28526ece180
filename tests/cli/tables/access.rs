//! Rights, quotas and the audit log, and the reserved user that only the host can be.

use super::*;
use crate::authorities::Authority;
use crate::harness::process::directory;
use crate::users::{PASSWORD, add, enable, run_as};

const RESERVED: &str = "\u{1}tables";
const PUT: &str = r#"{"$put":{"table":"notes","rows":[[["a",1],"forged"]]}}"#;

#[test]
fn rows_need_their_rights_and_writes_are_audited_and_charged() {
    let node = Node::audited(&[]).with_machine("shop", &component("lots"));
    let root = enable(&node);
    let run = |token: &str, line: &str| run_as(&node, token, &Vec::from_iter(line.split(' ')));
    let client = add(&node, &root, "client", &[&["command", "query", "--machine", "shop"]]);
    let ann = add(&node, &root, "ann", &[&["manage", "--machine", "shop"]]);
    for line in ["list shop", "export shop notes", "put shop notes a,1 x", "reindex shop lots"] {
        assert_has(&run(&client, &format!("table {line}")).stderr, &["manage the machine"]);
    }
    for line in ["table rows shop notes", "table export shop notes"] {
        assert_has(&run(&ann, line).stderr, &["query the machine"]);
    }
    run(&root, "user limit ann --state-bytes 2000").ok();
    run(&ann, &format!("table put shop notes a,1 {}", "secret".repeat(200))).ok();
    let log = node.audit_log();
    let line = json_lines(&log).pop().unwrap();
    let found = ["user", "method", "machine", "details", "keys"].map(|name| &line[name]);
    assert_eq!(
        json!(found),
        json!(["ann", "statehouse.tables.v1.Tables/Put", "shop", "the table notes", [r#"["a",1]"#]])
    );
    assert!(!log.contains("secret"));

    let file = write_file(node.directory(), "notes.csv", "key.1,key.2,value\nb,1,x\n");
    run(&ann, &format!("table import shop notes {file}")).ok();

    let large = "AAAA".repeat(400);
    run(&ann, &format!("table put shop notes a,2 {large}")).failed(1, &["ann (statehouse table)", "2000"]);
    run(&root, "role grant ann command --machine shop").ok();
    let command = format!("call shop raw-put AAAA {large}");
    run(&ann, &command).failed(1, &["2000"]);
    run(&ann, "table delete shop notes a,1").ok();
    run(&ann, &command).ok();
}

#[test]
fn no_client_or_message_acts_as_the_reserved_user() {
    let node = shop().with_machine("courier", &component("courier"));
    let attempt = |token: &str, replies: usize| {
        let run = |arguments: &[&str]| run_as(&node, token, arguments);
        run(&["apply", "shop", PUT]).failed(1, &["statehouse table"]);
        run(&["query", "shop", r#"{"$get":{"table":"notes","keys":[]}}"#]).failed(1, &["statehouse table"]);
        run(&["apply", "courier", &format!("ask shop {PUT}")]).ok();
        WAIT.until("the message is refused", || {
            run(&["query", "courier", "log"]).ok().matches("refused 2").count() == replies
        });
        // Tokens, certificates and the logins of etcd all need a user of their name.
        assert_has(&run(&["user", "add", RESERVED, "--no-password"]).stderr, &["no control characters"]);
        assert_eq!(run(&["table", "export", "shop", "notes"]).ok(), "");
    };
    attempt("", 1);
    let root = enable(&node);
    run_as(&node, &root, &["user", "add", "machine:courier", "--role", "root", "--no-password"]).ok();
    attempt(&root, 2);
}

#[test]
fn a_certificate_with_the_reserved_name_is_not_that_user() {
    let directory = directory();
    let authority = Authority::new(directory.path(), "ca");
    let (cert, key) = authority.issue("node", &["127.0.0.1"]);
    let [ca, cert, key] = [&authority.file, &cert, &key].map(|path| path.to_str().unwrap());
    let node = Node::temporary(&["--cert", cert, "--key", key, "--client-ca", ca]);
    let (cert, key) = authority.issue_with("client", &[], |params| {
        params.distinguished_name.push(rcgen::DnType::CommonName, RESERVED);
    });
    let run = |arguments: &[&str]| {
        let mut command = node.command(arguments);
        command.args(["--timeout=600", "--ca", ca, "--client-cert"]).arg(&cert).arg("--client-key").arg(&key);
        run_with(&mut command, PASSWORD.as_bytes())
    };
    run(&["machine", "create", "shop", "--module", &component("lots")]).ok();
    run(&["apply", "shop", PUT]).failed(1, &["statehouse table"]);
    run(&["auth", "enable"]).ok();
    run(&["apply", "shop", PUT, "--json"]).failed(1, &["UNAUTHENTICATED"]);
}
