//! The outputs of generators of sites, and the rules of HTTP for their files. `tests/public` has real builds.

use std::io::{Read, Write};

use super::hooks::{PUBLIC, desk};
use super::{Checkout, Node, assert_stopped};
use crate::harness::process::assert_has;
use crate::http::wire::{Connection, Reply, send};

/// An application whose site has these further keys and these files.
fn site(keys: &str, files: &[(&str, &str)]) -> Checkout {
    let checkout = desk(&format!("[site]\npath = 'web'\n{keys}\n"));
    files.iter().for_each(|(name, text)| checkout.write(&format!("web/{name}"), text));
    checkout
}

fn get(node: &Node, path: &str, headers: &[&str]) -> Reply {
    send(&node.public, &format!("GET {path}"), headers, "")
}

#[test]
fn a_site_has_its_own_page_for_404_its_slashes_and_its_types() {
    let node = Node::temporary(&PUBLIC);
    let csv = "a,b\n".repeat(500);
    let files = [
        ("index.html", "home"),
        ("404.html", "missing"),
        ("about.html", "about"),
        ("about/tree.txt", ""),
        ("lib.umd.cjs", ""),
        (".well-known/apple-app-site-association", "{}"),
        ("opengraph-image", "GIF89a"),
        ("feed", ""),
        ("a.data", ""),
        ("line\nbreak", ""),
        ("data.csv", &csv),
    ];
    let checkout = site("types = { feed = 'application/rss+xml', '*.data' = 'text/plain' }", &files);
    assert_has(checkout.deploy(&node, "").ok(), &["\"404.html\" with the status 404", "line\\nbreak"]);
    assert_eq!(checkout.steps(&node, ""), "");
    for path in ["/nothing", "/nothing/", "/a.js"] {
        let reply = get(&node, path, &["accept: text/html", "range: bytes=0-1", "if-none-match: *"]);
        assert_eq!(
            (reply.status, reply.text(), &*reply.headers["cache-control"]),
            (404, "missing", "no-store")
        );
    }
    assert_eq!(get(&node, "/about/?a", &[]).headers["location"], "/about?a");
    assert_eq!(get(&node, "/about", &[]).ok(), "about");
    for (path, content_type) in [
        ("/lib.umd.cjs", "text/javascript; charset=utf-8"),
        ("/.well-known/apple-app-site-association", "application/json"),
        ("/opengraph-image", "image/gif"),
        ("/feed", "application/rss+xml"),
        ("/a.data", "text/plain; charset=utf-8"),
    ] {
        assert_eq!(get(&node, path, &[]).headers["content-type"], content_type);
    }
    assert_eq!(get(&node, "/data.csv", &["accept-encoding: gzip"]).headers["content-encoding"], "gzip");

    // A browser that has the file must learn its new type.
    let tag = format!("if-none-match: {}", get(&node, "/feed", &[]).headers["etag"]);
    checkout.edit("rss+xml", "atom+xml");
    checkout.deploy(&node, "").ok();
    assert_eq!(get(&node, "/feed", &[&tag]).status, 200);
}

#[test]
fn a_site_that_has_both_pages_loses_a_fallback_that_leaves_the_file() {
    let node = Node::temporary(&PUBLIC);
    let checkout = site("fallback = 'index.html'", &[("index.html", "home"), ("404.html", "missing")]);
    checkout.deploy(&node, "").ok();
    checkout.edit("fallback = 'index.html'", "");
    assert_eq!(get(&node, "/lots/7", &[]).text(), "home");
    assert_has(checkout.deploy(&node, "").ok(), &["new `fallback`"]);
    assert_eq!(get(&node, "/lots/7", &[]).text(), "missing");
}

#[test]
fn a_page_gets_the_hidden_chunks_that_it_names_and_a_missing_file_is_refused() {
    let node = Node::temporary(&PUBLIC);
    let files = [
        ("index.html", "<script src=/assets/.pnpm-a.js></script><img src=.images/a.png><img src=/cdn/b.png>"),
        ("assets/.pnpm-a.js", "import('./.pnpm-b.js'); fetch('/.env')"),
        ("assets/.pnpm-b.js", ""),
        (".images/a.png", ""),
        (".images/.secret", ""),
        (".eslintrc.js", ""),
        (".env", ""),
    ];
    let checkout = site("#", &files);
    let refusals = ["\"index.html\" names \"/.images/a.png\"", "`include`", "\"/cdn/b.png\"", "`external`"];
    assert_stopped(checkout.deploy(&node, "--dry-run"), &refusals);
    checkout.edit("#", "include = '.images'\nexternal = '/cdn/'");
    checkout.deploy(&node, "").ok();
    let statuses = files.map(|(name, _)| get(&node, &format!("/{name}"), &[]).status);
    assert_eq!(statuses, [200, 200, 200, 200, 404, 404, 404]);
}

#[test]
fn conditions_and_hosts_follow_the_rfc() {
    let node = Node::temporary(&PUBLIC);
    site("hosts = 'a.example'", &[("index.html", "0123456789")]).deploy(&node, "").ok();
    let tag = get(&node, "/", &["host: a.example"]).headers["etag"].clone();
    for (header, status) in [
        (format!("if-match: \"x\", {tag}"), 206),
        ("if-match: *".into(), 206),
        ("if-match: \"x\"".into(), 412),
        (format!("if-match: W/{tag}"), 412),
        (format!("if-match: \"x\"\r\nif-none-match: {tag}"), 412),
        (format!("if-none-match: \"x\"\r\nif-none-match: {tag}"), 304),
        ("if-range: \"x\"".into(), 200),
    ] {
        assert_eq!(
            get(&node, "/", &["host: a.example", "range: bytes=1-2", &header]).status,
            status,
            "{header}"
        );
    }
    for (head, status) in [
        ("HEAD / HTTP/1.1\r\nhost: a.example\r\nrange: bytes=1-2", "200"),
        ("GET / HTTP/1.1", "400"),
        ("GET / HTTP/1.1\r\nhost: a.example\r\nhost: a.example", "400"),
        ("GET / HTTP/1.1\r\nhost: b@a.example", "400"),
        ("GET / HTTP/1.1\r\nhost: a.example:x", "400"),
        ("GET http://a.example/ HTTP/1.1\r\nhost: b.example", "200"),
        ("GET http://b.example/ HTTP/1.1\r\nhost: a.example", "404"),
    ] {
        let (mut connection, mut response) = (Connection::open(&node.public), String::new());
        write!(connection.0.get_mut(), "{head}\r\nconnection: close\r\n\r\n").unwrap();
        connection.0.read_to_string(&mut response).unwrap();
        assert_eq!(response.split(' ').nth(1), Some(status), "{head}");
    }
}

/// Only calls counted as busy, so a download was the least recently used connection, and was cut.
#[test]
fn idle_connections_do_not_displace_a_download() {
    let node = Node::configured("[limits]\nhttp_connections_max = 20\n", &PUBLIC);
    let film = "x".repeat(3 << 20);
    site("", &[("index.html", ""), ("film.mp4", &film)]).deploy(&node, "").ok();
    let mut download = Connection::open(&node.public);
    download.write("GET /film.mp4", &[], b"");
    download.0.get_ref().peek(&mut [0]).unwrap();
    let mut idle = Vec::new();
    for number in 0..100 {
        let mut connection = Connection::open(&node.public);
        if number < 50 {
            connection.send("GET /", &[], "").ok();
        }
        idle.push(connection);
    }
    get(&node, "/", &[]).ok();
    assert!(download.read().ok() == film);
}
