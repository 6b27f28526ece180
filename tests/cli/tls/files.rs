//! Certificates and keys as people have them, and errors that must not show secrets.

use std::fs;

use super::*;

fn openssl(directory: &Path, arguments: &str) -> Done {
    run_with(Command::new("openssl").args(arguments.split(' ')).current_dir(directory), b"")
}

#[test]
fn a_chain_and_a_key_work_without_their_line_ends_and_an_intermediate_can_be_revoked() {
    let directory = directory();
    let root = Authority::new(directory.path(), "root");
    let middle = root.intermediate("middle");
    let (cert, key) = middle.issue("node", &["127.0.0.1"]);
    let read = |path: &Path| fs::read_to_string(path).unwrap();
    fs::write(&cert, format!("{}{}", read(&cert).trim_end(), read(&middle.file))).unwrap();
    fs::write(&key, read(&key).replace('\n', " ")).unwrap();
    let node = Node::serve(&directory.path().join("data"), &["--cert", text(&cert), "--key", text(&key)]);
    let status = || run_at(&node.client, &["--ca", text(&root.file)], &["status"]);
    status().ok();
    root.revoke(&root.issue("other", &["other"]).0);
    status().ok();
    root.revoke(&middle.file);
    status().failed(1, &["its certificate is revoked"]);
}

#[test]
fn a_certificate_of_version_1_is_named_as_the_cause() {
    let directory = directory();
    let (cert, key) = Authority::new(directory.path(), "nodes").issue("node", &["127.0.0.1"]);
    // Versions of openssl differ in when they write version 1, so the version's field is changed here.
    let mut der = openssl(directory.path(), "x509 -in node.pem -outform der").stdout;
    let version = der.windows(5).position(|field| field == [0xa0, 3, 2, 1, 2]).expect("version 3");
    der[version + 4] = 0;
    let encoded = run_with(Command::new("openssl").arg("base64"), &der);
    fs::write(&cert, format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", encoded.ok()))
        .unwrap();
    let mut command = founding(directory.path(), "a");
    let refused = run_with(command.args(["--cert", text(&cert), "--key", text(&key)]), b"");
    refused.failed(1, &["node.pem has X.509 version 1", "-extfile"]);
}

#[test]
fn certificates_that_a_node_makes_pass_strict_verification() {
    let directory = directory();
    crate::harness::process::found_closed(directory.path());
    let _node = Node::serve(directory.path(), &[]);
    for purpose in ["sslserver", "sslclient"] {
        let verify = format!("verify -x509_strict -purpose {purpose} -CAfile tls/ca.pem tls/node.pem");
        openssl(directory.path(), &verify).ok();
    }
}

#[test]
fn a_replacement_is_used_once_it_is_valid_and_until_then_doctor_reports_the_served_one() {
    let directory = directory();
    let nodes = Authority::new(directory.path(), "nodes");
    let now = time::OffsetDateTime::now_utc;
    let (cert, key) =
        nodes.issue_with("node", &["127.0.0.1"], |params| params.not_after = now() + time::Duration::days(3));
    let node = Node::serve(&directory.path().join("data"), &["--cert", text(&cert), "--key", text(&key)]);
    let doctor = || run_at(&node.client, &["--ca", text(&nodes.file)], &["doctor"]).ok().to_owned();
    nodes.issue_with("node", &["127.0.0.1"], |params| params.not_before = now() + time::Duration::days(1));
    let found = doctor();
    assert!(found.contains("node.pem expires in 7") && found.contains("is not valid before"), "{found}");
    nodes.issue_with("node", &["127.0.0.1"], |params| params.not_before = now() + time::Duration::seconds(4));
    WAIT.until("the replacement is in use", || !doctor().contains("node.pem"));
}

#[test]
fn no_error_shows_a_secret() {
    let directory = directory();
    let (cert, key) = Authority::new(directory.path(), "nodes").issue("node", &["127.0.0.1"]);
    let (cert, pem) = (text(&cert), fs::read_to_string(&key).unwrap());
    let body = pem.lines().nth(2).expect("a line of the key");
    let as_numbers = format!("{:?}", &body.as_bytes()[..12]).replace(['[', ']'], "");
    let encoded = run_with(Command::new("openssl").args(["base64", "-A"]), pem.as_bytes()).ok().to_owned();
    let secrets = [&body[..16], &as_numbers, &encoded[80..120], "hunter2"];
    let check = |command: &mut Command, words: &str| {
        let done = run_with(command, b"");
        let shown = format!("{}{}", done.text(), done.stderr);
        assert!(shown.contains(words) && !secrets.iter().any(|secret| shown.contains(secret)), "{shown}");
    };
    let serve = |arguments: &[&str]| {
        let mut command = founding(directory.path(), "a");
        command.args(arguments);
        command
    };
    let write = |name: &str, contents: &str| write_file(directory.path(), name, contents);
    let cut = pem.replace('\n', " ").trim_end().trim_end_matches('-').to_owned();
    let cut_file = write("cut.pem", &cut);
    check(&mut serve(&["--cert", cert, "--key", &cut_file]), "cut.pem is damaged");
    check(&mut serve(&["--cert", &cut_file, "--key", cert]), "cut.pem is damaged");
    check(&mut serve(&["--cert", cert, "--key", &pem]), "PRIVATE KEY");
    check(&mut serve(&["--cert", cert, &format!("--key={pem}")]), "in place of its path");
    check(&mut serve(&["--config", text(&key)]), "contents of a PEM file");
    let inline = write("inline.toml", &format!("[tls]\nkey = \"\"\"{pem}\"\"\"\n"));
    check(&mut serve(&["--config", &inline]), "`tls.key`");
    // No command gets as far as connecting to it.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let join = write("join.toml", &format!("join = ['https://ann:hunter2@{address}']\n"));
    check(&mut serve(&["--config", &join]), "`join`");
    fs::copy(cert, write("a/tls/ca.pem", "")).unwrap();
    write("a/tls/ca-key.pem", &cut);
    write("a/tls/node.pem", "");
    check(&mut serve(&[]), "ca-key.pem is damaged");

    let unused = ["--endpoints", &address];
    for value in [&pem, &encoded] {
        check(
            program().arg("status").args(unused).env("STATEHOUSE_CLIENT_KEY", value),
            "in place of its path",
        );
        check(program().arg("--help").env("STATEHOUSE_CLIENT_KEY", value), "STATEHOUSE_CLIENT_KEY");
    }
    for endpoint in &[format!("https://ann:hunter2@{address}"), format!("ann:hunter2@{address}")] {
        check(program().args(["status", "--endpoints", endpoint]), "a user and a password");
        check(program().arg("--help").env("STATEHOUSE_ENDPOINTS", endpoint), "STATEHOUSE_ENDPOINTS");
    }
    let mut with_colon = program();
    check(
        with_colon.args(["status", "--user", "ann:hunter2"]).args(unused).env_remove("STATEHOUSE_PASSWORD"),
        "only a name",
    );
    check(program().args(["login", "ann", "hunter2"]).args(unused), "unexpected argument");
}
