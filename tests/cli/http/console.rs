//! The guards of the console's API. `tests/console` tests the page in a browser.

use std::process::Command;

use serde_json::{Value, json};

use crate::authorities::Authority;
use crate::harness::process::{Node, component, directory, run_with};
use crate::users::{PASSWORD, add, run_as};

/// The command `a=b` for the machine `notes`.
const COMMAND: &str = r#"{"machine": "notes", "command": "YT1i"}"#;

/// The status of a response, and what curl printed of it.
#[derive(Debug)]
struct Reply(u16, String);

impl Reply {
    #[track_caller]
    fn is(&self, status: u16, part: &str) {
        assert!(self.0 == status && self.1.contains(part), "expected {status} with {part:?}: {self:?}");
    }
}

fn curl(url: &str, options: &[&str], input: &[u8]) -> Reply {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--max-time", "50", "--write-out", "\n%{http_code}", url]);
    let done = run_with(curl.args(options), input);
    let (body, status) = done.ok().rsplit_once('\n').unwrap();
    Reply(status.parse().unwrap(), body.into())
}

/// Calls a method as the page does, with more options for curl.
fn call(address: &str, method: &str, body: impl AsRef<[u8]>, options: &[&str]) -> Reply {
    let options = [&["-H", "statehouse-console: 1", "--data-binary", "@-"], options].concat();
    curl(&format!("{address}/console/api/{method}"), &options, body.as_ref())
}

#[test]
fn other_sites_names_and_proxies_are_refused_without_users() {
    let node = Node::audited(&[]).with_machine("notes", &component("notes"));
    for (header, why) in [
        ("origin: http://other.example", "another site (http://other.example)"),
        ("origin: null", "another site"),
        ("sec-fetch-site: same-site", "another site"),
        ("host: other.example", "statehouse auth enable"),
        ("host: localhost.other.example:7072", "is addressed to"),
        ("host: 127.0.0.1.other.example", "is addressed to"),
        ("x-forwarded-for: 192.0.2.7", "through a proxy"),
    ] {
        for method in ["Commands/Apply", "Modules/Push", "Watches/Watch"] {
            call(&node.http, method, COMMAND, &["-H", header]).is(403, why);
        }
    }
    call(&node.http, "Commands/Apply", COMMAND, &["--http1.0"]).is(403, "through a proxy");
    let url = format!("{}/console/api/Commands/Apply", node.http);
    curl(&url, &["--data", COMMAND], b"").is(403, "lacks the header");
    for method in ["GET", "OPTIONS"] {
        let reply = curl(&url, &["--include", "-X", method], b"");
        assert!(reply.0 == 405 && !reply.1.contains("access-control"), "{reply:?}");
    }
    node.run(["query", "notes", "a"]).failed(1, &["no such note"]);
    assert!(node.audit_log().contains(r#"Commands/Apply","outcome":"Unauthenticated""#));

    for header in ["host: localhost:9000", "host: [::1]:7072", &format!("origin: http://{}", node.http)] {
        call(&node.http, "Commands/Apply", COMMAND, &["-H", header]).is(200, r#""ok":"Yg==""#);
    }
    curl(&node.http, &["--include"], b"").is(200, "content-security-policy: default-src 'none'");
    curl(&format!("{}/metrics", node.http), &["-H", "host: other.example"], b"").is(200, "statehouse_");
}

#[test]
fn rights_limits_and_the_audit_log_apply() {
    let node = Node::audited(&[]).with_machine("notes", &component("notes"));
    run_with(&mut node.command(["auth", "enable"]), PASSWORD.as_bytes()).ok();
    for method in ["Commands/Apply", "Machines/List", "Nodes/Status", "Modules/Push", "Watches/Watch"] {
        call(&node.http, method, "{}", &[]).is(401, "this cluster has users");
    }
    let login = |password| {
        call(&node.http, "Users/Login", json!({ "user": "root", "password": password }).to_string(), &[])
    };
    login("a wrong one").is(401, "password");
    let root: Value = serde_json::from_str(&login(PASSWORD).1).unwrap();
    let root = root["token"].as_str().unwrap();
    let token =
        format!("authorization: Bearer {}", add(&node, root, "ann", &[&["command", "--machine", "notes"]]));
    run_as(&node, root, &["user", "limit", "ann", "--command-rate", "1"]).ok();
    let as_ann =
        |method, body: &str| call(&node.http, method, body, &["-H", &token, "-H", "host: a.example"]);
    as_ann("Commands/Apply", COMMAND).is(200, r#""ok""#);
    assert!((0..20).any(|_| as_ann("Commands/Apply", COMMAND).0 == 429), "the rate is not limited");
    as_ann("Nodes/Survey", "{}").is(403, "monitor the cluster");
    as_ann("Modules/Push", "bytes").is(403, "upload modules");
    as_ann("Watches/Watch", r#"{"create": {"machine": "kv"}}"#).is(200, "no role that grants");
    let log = node.audit_log();
    for end in [
        r#"Commands/Apply","machine":"notes","outcome":"Ok""#,
        r#"Modules/Push","outcome":"PermissionDenied""#,
    ] {
        let line = format!(r#""user":"ann","address":"127.0.0.1","method":"statehouse.v1.{end}"#);
        assert!(log.contains(&line), "{line} is not in {log}");
    }
    run_as(&node, root, &["auth", "disable"]).ok();
    as_ann("Machines/List", "{}").is(403, "own computer");
}

#[test]
fn client_certificates_are_required_and_name_the_user() {
    let directory = directory();
    let authority = Authority::new(directory.path(), "all");
    let (cert, key) = authority.issue("node", &["127.0.0.1"]);
    let (ann, ann_key) = authority.issue_with("ann", &["ann"], |certificate| {
        certificate.distinguished_name.push(rcgen::DnType::CommonName, "ann");
    });
    let [ca, cert, key, ann, ann_key] =
        [&authority.file, &cert, &key, &ann, &ann_key].map(|path| path.to_str().unwrap());
    let node = Node::temporary(&["--cert", cert, "--key", key, "--client-ca", ca]);
    let address = format!("https://{}", node.http);
    let as_ann = ["--cacert", ca, "--cert", ann, "--key", ann_key, "-H", "host: a.example"];
    call(&address, "Machines/List", "{}", &as_ann[..2]).is(403, "only clients with a certificate");
    call(&address, "Machines/List", "{}", &as_ann).is(200, "machines");
    let api = format!("{address}/v1/machines/none/openapi.json");
    curl(&api, &as_ann[..2], b"").is(403, "only clients with a certificate");
    curl(&api, &as_ann, b"").is(404, "no machine is called");
    let identity = ["--ca", ca, "--client-cert", ann, "--client-key", ann_key];
    run_with(node.command(["auth", "enable", "ann", "--certificate"]).args(identity), b"").ok();
    call(&address, "Users/WhoAmI", "{}", &as_ann).is(200, r#""user":"ann""#);
    call(&address, "Users/Login", "{}", &as_ann[..2]).is(403, "only clients with a certificate");
    // A browser also presents its certificate when another site sends the request.
    let forged = [&as_ann[..], &["-H", "origin: https://other.example"]].concat();
    // A refusal that reset the HTTP/2 stream of the unread body made curl fail in a third of its calls.
    for _ in 0..10 {
        call(&address, "Machines/List", "{}", &forged).is(403, "another site");
    }
}

#[test]
fn bad_requests_are_explained() {
    let node = Node::temporary(&[]);
    for (body, why) in [
        ("{", "expected GetMachineRequest as JSON"),
        (r#"{"nmae": "a"}"#, "nmae"),
        (r#"{"name": "a", "name": "b"}"#, "twice"),
    ] {
        call(&node.http, "Machines/Get", body, &[]).is(400, why);
    }
    let huge = ["-H", "content-length: 100000000"];
    call(&node.http, "Commands/Apply", "", &huge).is(400, "100000000 bytes of JSON, the limit is");
    call(&node.http, "Modules/Push", "", &huge).is(400, "limits.module_bytes_max");
    call(&node.http, "Modules/Push", "a", &["-H", "transfer-encoding: chunked"]).is(400, "content-length");
    assert_eq!(call(&node.http, "Users/Change", "{}", &[]).0, 404);
}
