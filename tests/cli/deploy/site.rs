//! The public port, and the sites that it serves. `tests/public` has TLS, nginx and a browser.

use std::fs;
use std::io::Read;
use std::os::unix::fs::symlink;
use std::sync::atomic::{AtomicBool, Ordering};

use flate2::read::GzDecoder;

use super::hooks::{PUBLIC, VISITORS, desk};
use super::{Checkout, Node, assert_stopped, run};
use crate::harness::cluster::ThreeNodes;
use crate::harness::process::{assert_has, component, directory, finish, serve_command};
use crate::http::wire::{Reply, send};

const SITE: &str = "[site]\npath = 'web'\nimmutable = 'assets'\nheaders = { X-Frame-Options = 'DENY' }\n";

/// Builds a page whose text is the path of its script.
fn build(checkout: &Checkout, version: usize) {
    drop(fs::remove_dir_all(checkout.path("web")));
    checkout.write("web/index.html", &format!("/assets/{version}.js"));
    checkout.write(&format!("web/assets/{version}.js"), &format!("run({version})"));
}

fn get(node: &Node, path: &str, headers: &[&str]) -> Reply {
    send(&node.public, &format!("GET {path}"), headers, "")
}

#[test]
fn the_public_port_has_no_administration_and_trusts_no_caller_even_without_users() {
    let node = Node::configured("[listen]\npublic = '127.0.0.1:0'", &[]).with_kv();
    for path in ["/", "/metrics", "/readyz", "/console/", "/dev-login/token"] {
        assert_eq!(get(&node, path, &[]).status, 404, "{path}");
    }
    let post =
        |path: &str, headers: &[&str]| send(&node.public, &format!("POST {path}"), headers, "{}").status;
    assert_eq!(post("/v1/machines/kv/-/apply", &[]), 401);
    desk(VISITORS).deploy(&node, "").ok();
    for (path, status) in [
        ("/v1/machines/desk/calls", 200),
        ("/v1/machines/kv/-/apply", 401),
        ("/v1/machines/desk/-/leases", 403),
        ("/v1/login", 403),
        ("/statehouse.v1.Machines/List", 405),
    ] {
        assert_eq!(post(path, &["host: shop.example", "statehouse-console: 1"]), status, "{path}");
    }
    assert_eq!(post("/v1/machines/desk/calls", &["authorization: Bearer x"]), 401);
    assert_eq!(post("/v1/machines/desk/calls", &["origin: https://other.example"]), 403);
    // The port is taken, so the second node could not listen there even without the refusal.
    let everywhere = node.public.replace("127.0.0.1", "--public=0.0.0.0");
    for (option, why) in [(everywhere.as_str(), "without TLS"), ("--public-key=key.pem", "give both")] {
        finish(serve_command(directory().path()).arg(option)).failed(2, &[why]);
    }
}

#[test]
fn files_have_types_caching_compression_and_ranges_and_no_path_leaves_them() {
    let (node, checkout) = (Node::temporary(&PUBLIC), desk(SITE));
    let large = String::from_iter((0..100_000).map(|number| format!("{number},")));
    build(&checkout, 1);
    for name in [".env", ".git/config", ".well-known/a", "docs/index.html", "about.html", "ä +.txt"] {
        checkout.write(&format!("web/{name}"), name);
    }
    checkout.write("web/large.css", &large);
    checkout.write("web/empty.txt", "");
    symlink("about.html", checkout.path("web/alias.html")).unwrap();
    assert_has(
        checkout.deploy(&node, "").ok(),
        &["create machine web-files", "publish site web", "left out", ".env"],
    );
    assert_eq!(checkout.steps(&node, ""), "");

    for (path, text) in [
        ("/?a=b", "/assets/1.js"),
        ("/lots/7", "/assets/1.js"),
        ("/docs/", "docs/index.html"),
        ("/alias", "about.html"),
        ("/%C3%A4%20+.txt", "ä +.txt"),
        ("/.well-known/a", ".well-known/a"),
        ("/empty.txt", ""),
        ("/large.css", &large),
    ] {
        assert!(get(&node, path, &[]).ok() == text, "{path}");
    }
    for path in
        ["/.env", "/.git/config", "/../other.secret", "/%2e%2e%2fother.secret", "/assets/2.js", "/%ff"]
    {
        assert_eq!(get(&node, path, &["accept: text/html"]).status, 404, "{path}");
    }
    assert_eq!(
        ["accept: text/html", "accept: */*"].map(|it| get(&node, "/ann.lee", &[it]).status),
        [200, 404]
    );
    assert_eq!(get(&node, "/docs?a", &[]).headers["location"], "/docs/?a");
    let [page, script] = ["/", "/assets/1.js"].map(|path| get(&node, path, &[]).headers);
    assert_eq!(
        ["content-type", "cache-control", "x-frame-options"].map(|it| &page[it]),
        ["text/html; charset=utf-8", "no-cache", "DENY"]
    );
    assert!(script["cache-control"].contains("immutable") && script["content-type"].contains("javascript"));
    assert_eq!(get(&node, "/", &[&format!("if-none-match: W/{}", page["etag"])]).status, 304);

    let (compressed, mut text) = (get(&node, "/large.css", &["accept-encoding: br, gzip"]), String::new());
    GzDecoder::new(&compressed.body[..]).read_to_string(&mut text).unwrap();
    assert!(text == large && get(&node, "/large.css", &["accept-encoding: gzip;q=0"]).ok() == large);
    for (range, status, part) in
        [("262140-524290", 206, &large[262_140..=524_290]), ("-6", 206, "99999,"), ("9999999-", 416, "")]
    {
        let reply = get(&node, "/large.css", &[&format!("range: bytes={range}")]);
        assert!(reply.status == status && reply.text() == part, "{range}");
    }
}

#[test]
fn a_folder_that_would_leak_or_is_too_large_is_refused() {
    let (node, checkout) = (Node::temporary(&[]), desk(SITE));
    let refused = |parts: &[&str]| {
        checkout.deploy(&node, "").failed(2, &[parts, &[":3: site.path"]].concat());
        build(&checkout, 1);
    };
    refused(&["cannot read"]);
    for target in ["../other.secret", ".env", "..", "."] {
        checkout.write("web/.env", "");
        symlink(target, checkout.path("web/link")).unwrap();
        refused(&["\"link\" is a link"]);
    }
    fs::File::create(checkout.path("web/film.mp4")).unwrap().set_len(1 << 30).unwrap();
    refused(&["film.mp4", "134217728"]);
    fs::remove_file(checkout.path("web/index.html")).unwrap();
    refused(&["index.html", "build the page"]);
    let node = node.with_machine("web-files", &component("desk"));
    checkout.deploy(&node, "--force").failed(1, &["runs other code"]);
    checkout.edit("'web'", "'.'");
    checkout.deploy(&node, "").failed(2, &["would publish sources"]);
}

#[test]
fn environments_have_their_own_hosts_and_a_deployment_repairs_changed_chunks() {
    let (node, checkout) =
        (Node::temporary(&PUBLIC), desk(&format!("{SITE}[env.bare]\nsite = false\n[env.test]\n")));
    build(&checkout, 1);
    checkout.deploy(&node, "").ok();
    checkout.write("web/assets/1.js", "other");
    assert_stopped(checkout.deploy(&node, ""), &["assets/1.js", "browsers would keep"]);
    build(&checkout, 2);
    assert_eq!(checkout.steps(&node, "--env bare"), "create machine desk@bare");
    checkout.deploy(&node, "--env test").failed(2, &["site.hosts"]);
    checkout.edit("[env.test]", "[env.test]\nsite.fallback = false\nsite.hosts = []");
    checkout.deploy(&node, "--env test").failed(2, &["site.hosts", "the list is empty"]);
    checkout.edit("[]", "['test.example']");
    checkout.deploy(&node, "--env test").ok();
    assert_eq!(get(&node, "/", &["host: Test.example:443"]).ok(), "/assets/2.js");
    assert_eq!(get(&node, "/route", &["host: test.example"]).status, 404);
    assert_eq!(get(&node, "/route", &[]).ok(), "/assets/1.js");

    build(&checkout, 1);
    run(&node, &format!("kv --machine web-files put site-chunks/{} run(9)", blake3::hash(b"run(1)"))).ok();
    assert_has(get(&node, "/assets/1.js", &[]).text(), &["--redeploy"]);
    assert_eq!(checkout.steps(&node, "--redeploy"), "publish site web");
    assert_eq!(get(&node, "/assets/1.js", &[]).ok(), "run(1)");
    run(&node, "machine delete web-files --yes").ok();
    assert_eq!(checkout.steps(&node, ""), "create machine web-files, publish site web");
    checkout.edit(SITE, "");
    assert_eq!(checkout.steps(&node, "--unlisted revoke"), "remove site web");
    assert_eq!(get(&node, "/", &[]).status, 404);
}

#[test]
fn a_rollback_says_that_the_site_stays() {
    let (node, checkout) = (Node::temporary(&PUBLIC), desk(SITE));
    build(&checkout, 1);
    checkout.deploy(&node, "").ok();
    run(&node, &format!("machine upgrade desk --force --accept-data-loss --module {}", component("rooms")))
        .ok();
    assert_has(&run(&node, "machine rollback desk").stderr, &["the site web keeps its present pages"]);
}

#[test]
fn a_removed_file_is_gone_unless_it_is_code_or_immutable() {
    let (node, checkout) = (Node::temporary(&PUBLIC), desk(SITE));
    let files = [("customers.csv", 404), ("lazy.js", 200), ("assets/logo-1f.png", 200)];
    build(&checkout, 1);
    for (path, _) in files {
        checkout.write(&format!("web/{path}"), "former");
    }
    checkout.deploy(&node, "").ok();

    for (path, _) in files {
        std::fs::remove_file(checkout.path(&format!("web/{path}"))).unwrap();
    }
    checkout.deploy(&node, "").ok();
    for (path, status) in files {
        assert_eq!(get(&node, &format!("/{path}"), &[]).status, status, "{path}");
    }
}

#[test]
fn a_page_from_one_node_finds_its_script_at_all_others_during_and_after_deployments() {
    let (three, checkout) = (ThreeNodes::start_empty(&PUBLIC), desk(SITE));
    let publish = |version: usize| {
        build(&checkout, version);
        checkout.deploy(three.node(version % 3), "")
    };
    publish(0).ok();
    let is_done = AtomicBool::new(false);
    let results = std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                let page = get(three.node(number % 3), "/", &[]);
                assert_has(get(three.node((number + 1) % 3), page.ok(), &[]).ok(), &["run("]);
            }
        });
        let results = [1, 2, 3].map(publish);
        is_done.store(true, Ordering::Relaxed);
        results
    });
    results.iter().for_each(|done| assert_has(done.ok(), &["still served for up to 7d"]));
    for node in three.running() {
        assert_eq!(
            [get(node, "/", &[]).ok(), get(node, "/assets/0.js", &[]).ok()],
            ["/assets/3.js", "run(0)"]
        );
    }
    checkout.edit("[site]", "[site]\nkeep = 0");
    publish(4).ok();
    assert_eq!(get(three.node(0), "/assets/3.js", &[]).status, 404);
    publish(5).ok();
    let keys = run(three.node(0), "kv --machine web-files get site-chunks/ --prefix --keys-only");
    assert_eq!(keys.ok().matches("site-chunks/").count(), 6, "two pages, scripts and manifests");
}
