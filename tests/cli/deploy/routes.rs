//! The routes of applications, with the guest `wiki`. `tests/public` has a whole API of others.

use serde_json::json;

use super::hooks::PUBLIC;
use super::{Checkout, Node, assert_stopped, run};
use crate::harness::process::{assert_has, component, directory};
use crate::http::wire::{Reply, send};
use crate::users::provider::{Provider, key_set};
use crate::users::{enable, run_as};

const VISITORS: &str =
    "[roles.all]\nanonymous = true\ngrants = { right = 'call', machine = 'wiki', functions = '*' }\n";
const ROUTES: &str = r#"[routes]
"GET /api/articles/{article-id}" = { function = "read", if_none = 404 }
"GET /api/articles/count" = "count"
"PUT /api/articles/{article-id}" = { function = "write", status = 201 }
"DELETE /api/articles/{article-id}" = { function = "remove", status = 204, errors.no-such-article = 410 }
"GET /api/me" = "caller"
"GET /api/echo" = { function = "echo", response = "whole" }
"GET /api/page" = { function = "echo", response = "page" }
"#;
const STYLE: &str = r#"[api]
names = "camelCase"
nulls = true
plain_integers = true
token_prefix = "Token"
errors = { INVALID = 422, titleTooShort = 409 }
error_body = '{"errors":{"body":["{message}"]}}'
"#;

/// An application with the machine `wiki`, and these further tables.
fn wiki(tables: &str) -> Checkout {
    let checkout = Checkout(directory());
    checkout.write("statehouse.toml", &format!("machines.wiki.module = {:?}\n{tables}", component("wiki")));
    checkout
}

fn start(tables: &str) -> (Node, Checkout) {
    let (node, checkout) = (Node::temporary(&PUBLIC), wiki(&format!("{ROUTES}{VISITORS}{tables}")));
    checkout.deploy(&node, "").ok();
    (node, checkout)
}

fn ask(node: &Node, request: &str, body: &str) -> Reply {
    send(&node.public, request, &[], body)
}

#[track_caller]
fn assert_reply(reply: Reply, status: u16, body: &str) {
    assert_eq!((reply.status, reply.text().trim_end()), (status, body));
}

#[test]
fn arguments_come_from_the_path_the_query_and_the_body_and_wrong_ones_stay_out_of_the_log() {
    let (node, checkout) = start("");
    assert_eq!(checkout.steps(&node, ""), "");
    let article = r#"{"title":"Tea","tag-list":["a","b c"],"view-count":"0"}"#;
    assert_reply(
        ask(&node, "PUT /api/articles/1?tag-list=a&tag-list=b+c", r#"{"title":"Tea"}"#),
        201,
        article,
    );
    let form = ["content-type: application/x-www-form-urlencoded"];
    assert_reply(
        send(&node.public, "PUT /api/articles/2", &form, "title=Tea&tag-list[]=a&tag-list[]=b%20c"),
        201,
        article,
    );
    assert_reply(ask(&node, "GET /api/articles/%31?utm_source=mail", ""), 200, article);
    assert_reply(send(&node.http, "GET /api/articles/count", &[], ""), 200, "2");

    let index = || ask(&node, "GET /api/articles/count", "").headers["statehouse-index"].clone();
    let before = index();
    for (path, body, why) in [
        ("x", r#"{"title":"Tea"}"#, "u32"),
        ("%FF", "", "not UTF-8"),
        ("-1", r#"{"title":"Tea"}"#, "u32"),
        ("1,%22title%22:%22a%22", "", "u32"),
        ("1", r#"{"title":"Tea","article-id":2}"#, "two different values"),
        ("1", r#"{"title":"Tea","colour":1}"#, "unknown argument"),
        ("1?tag_list=a", r#"{"title":"Tea"}"#, "unknown argument"),
        ("1?tag-list=a", r#"{"title":"Tea","tag-list":null}"#, "two different values"),
        ("1", "{}", "missing argument `title`"),
    ] {
        ask(&node, &format!("PUT /api/articles/{path}"), body).problem(400, "INVALID", &[why]);
    }
    assert_eq!(ask(&node, "POST /api/articles/1", "").headers["allow"], "GET, HEAD, PUT, DELETE");
    ask(&node, "GET /api/articles/1/", "").problem(404, "NOT_FOUND", &["no route"]);
    assert_eq!(index(), before);

    let keyed = || {
        send(
            &node.public,
            "PUT /api/articles/1",
            &["idempotency-key: 0123456789abcdefghij"],
            r#"{"title":"Tea"}"#,
        )
    };
    for reply in [keyed(), keyed()] {
        assert_reply(reply, 201, r#"{"title":"Tea","tag-list":[],"view-count":"1"}"#);
    }
    let statuses =
        ["DELETE", "DELETE", "GET"].map(|it| ask(&node, &format!("{it} /api/articles/1"), "").status);
    assert_eq!(statuses, [204, 410, 404]);
    let described = send(&node.http, "GET /v1/machines/wiki/openapi.json", &[], "").json();
    assert!(
        described["paths"]["/api/articles/{article-id}"]["put"]["responses"]["201"].is_object(),
        "{described}"
    );
}

#[test]
fn a_route_drops_no_part_of_a_request() {
    let (node, _checkout) = start("[api]\nignore_unknown_fields = true\n");
    let put = |header: &str, body: &str| send(&node.public, "PUT /api/articles/7?title=Tea", &[header], body);
    for header in [
        "If-Match: *",
        "If-None-Match: *",
        "If-Unmodified-Since: Sat, 09 Jan 2027 10:00:00 GMT",
        "Content-Range: bytes 5-8/9",
    ] {
        put(header, "").problem(400, "INVALID", &[header.split_once(':').unwrap().0]);
    }
    assert_reply(ask(&node, "GET /api/articles/count", ""), 200, "0");

    let form = "content-type: application/x-www-form-urlencoded";
    assert_eq!(put(form, "csrf=%FF").status, 201);
}

#[test]
fn a_route_reads_the_words_of_links_and_forms() {
    let (node, checkout) = (Node::temporary(&PUBLIC), Checkout(directory()));
    let routes = "[routes]\n'GET /read/{key}' = 'read'\n'POST /plans' = 'plan'\n";
    let visitors = VISITORS.replace("wiki", "chores");
    let file = format!("machines.chores.module = {:?}\n{routes}{visitors}", component("chores"));
    checkout.write("statehouse.toml", &file);
    checkout.deploy(&node, "").ok();

    let links = ["01?steps=0&padding=0", "1?steps=0&padding=0&utm_term=Zo%EB", "1?steps=0&padding=0&x=100%"];
    let links = links.map(|link| ask(&node, &format!("GET /read/{link}"), "").status);
    let form = ["content-type: application/x-www-form-urlencoded"];
    let forms = ["True", "1", "0&repeats=1", "true&repeats=false"].map(|repeats| {
        send(&node.public, "POST /plans", &form, format!("label=a&steps=0&timers=0&repeats={repeats}")).status
    });
    assert_eq!((links, forms), ([200; 3], [200; 4]));
}

#[test]
fn a_page_of_another_origin_reads_the_headers_of_a_route() {
    let node = Node::temporary(&[&PUBLIC[..], &["--http-origins", "https://app.example"]].concat());
    let private = "\"GET /api/private/{article-id}\" = { function = 'read', if_none = 401 }\n";
    wiki(&format!("{ROUTES}{private}{VISITORS}")).deploy(&node, "").ok();
    let echo = "GET /api/echo?status=200&name=x-total-count&value=7";
    let for_page = send(&node.public, echo, &["origin: https://app.example"], "");
    assert_has(&for_page.headers["access-control-expose-headers"], &["x-total-count"]);
    assert_has(&ask(&node, echo, "").headers["vary"], &["origin"]);

    let unknown = ask(&node, "GET /api/private/1", "");
    assert!(unknown.status == 401 && unknown.headers["www-authenticate"] == "Bearer", "{unknown:?}");
}

#[test]
fn an_application_chooses_its_names_its_errors_and_the_word_before_tokens() {
    let (node, provider) = (Node::temporary(&PUBLIC), Provider::start());
    let checkout = wiki(&format!(
        "{ROUTES}{STYLE}[roles.member]\ngrants = {{ right = 'call', machine = 'wiki', functions = ['write', \
         'caller'] }}\n[issuers.login]\nurl = {:?}\naudience = 'app'\nroles = 'member'\nkeys.file = \
         'keys.json'\n",
        provider.url
    ));
    checkout.write("keys.json", &key_set(&[1]));
    checkout.deploy(&node, "").ok();
    let root = enable(&node);
    let token = format!("authorization: Token {}", provider.sign(1, &json!({}), &json!({ "aud": "app" })));
    let as_member = |request: &str, body: &str| send(&node.public, request, &[&token], body);
    assert_has(as_member("GET /api/me", "").ok(), &["login:"]);
    let article = r#"{"title":"Tea","tagList":["a"],"subTitle":null,"viewCount":0}"#;
    assert_reply(as_member("PUT /api/articles/1", r#"{"title":"Tea","tagList":["a"]}"#), 201, article);
    assert_reply(
        as_member("PUT /api/articles/1", r#"{"title":"T"}"#),
        409,
        r#"{"errors":{"body":["write more"]}}"#,
    );
    let wrong = as_member("PUT /api/articles/1", r#"{"title":"Tea","tag-list":[]}"#);
    assert!(wrong.status == 422 && wrong.text().contains("tagList"), "{wrong:?}");

    assert_has(as_member("PUT /api/articles/1", r#"{"title":"Tea","tagList":[1]}"#).text(), &["tagList[0]"]);
    assert_eq!(as_member("DELETE /api/articles/1", "").status, 403);
    let anonymous = ask(&node, "GET /api/me", "");
    assert!(anonymous.status == 401 && anonymous.headers["www-authenticate"] == "Token", "{anonymous:?}");
    assert_has(run_as(&node, &root, &["call", "wiki", "count"]).ok(), &["1"]);
}

#[test]
fn a_whole_response_cannot_frame_itself_split_a_header_or_run_in_the_origin() {
    let (node, _checkout) = start("");
    let echo = |route: &str, status: u16, name: &str, value: &str| {
        ask(&node, &format!("GET /api/{route}?status={status}&name={name}&value={value}"), "")
    };
    let redirect = echo("echo", 302, "Location", "/there");
    assert!(redirect.status == 302 && redirect.headers["location"] == "/there", "{redirect:?}");
    for (status, name, value, why) in [
        (200, "content-length", "1", "reserved"),
        (200, "Transfer-Encoding", "chunked", "reserved"),
        (200, "x", "a%0D%0Aset-cookie:%20b", "does not allow"),
        (200, "set-cookie", "a=b", "whole site"),
        (101, "x", "y", "status 101"),
    ] {
        let refused = echo("echo", status, name, value);
        assert!(refused.status == 500 && refused.text().contains(why), "{name}: {refused:?}");
    }
    assert_has(
        &echo("echo", 200, "content-type", "text/html").headers["content-security-policy"],
        &["sandbox"],
    );
    assert_has(
        &echo("echo", 200, "content-type", "text/javascript").headers["content-type"],
        &["text/plain"],
    );
    let beside_console = send(&node.http, "GET /api/page?status=200&name=a&value=b", &[], "");
    assert_has(&beside_console.headers["content-security-policy"], &["sandbox"]);
    let page = echo("page", 200, "content-type", "text/html");
    assert!(page.ok().contains("<script>") && !page.headers.contains_key("content-security-policy"));
}

#[test]
fn a_wrong_route_is_refused_with_its_line_and_remedy() {
    let node = Node::temporary(&[]);
    for (route, why) in [
        (r#""GET /{a}/b" = "count""#, "overlaps \"GET /a/{article-id}\""),
        (r#""GET /b/{slug}" = "read""#, "slug"),
        (r#""GET /b/{article-id}" = "remove""#, "use POST"),
        (r#""GET /b/:id" = "read""#, "{NAME}"),
        (r#""GET /b/<int:id>" = "read""#, "{NAME}"),
        (r#""GET /b/[articleId]" = "read""#, "{NAME}"),
        (r#""GET /b/$article-id" = "read""#, "{NAME}"),
        (r#""/b" = "count""#, "GET, POST"),
        (r#""GET /v1/machines/x" = "count""#, "own API"),
        (r#""GET /b" = "nothing""#, "nothing"),
        (r#""GET /b" = { function = "count", response = "whole" }"#, "returns a record"),
        (r#""POST /b" = { function = "remove", errors = { typo = 404 } }"#, "no-such-article"),
    ] {
        let checkout = wiki(&format!("[routes]\n\"GET /a/{{article-id}}\" = \"read\"\n{route}\n"));
        checkout.deploy(&node, "").failed(2, &["statehouse.toml:4:", why]);
    }
    assert!(!run(&node, "machine list").text().contains("wiki"));
}

#[test]
fn routes_stay_in_their_environment_and_leave_reserved_functions_closed() {
    let (node, checkout) = start("[env.test]\n");
    checkout.deploy(&node, "--env test").failed(2, &["api.hosts"]);
    checkout.edit("[env.test]", "[env.test]\napi.hosts = 'test.localhost'");
    checkout.deploy(&node, "--env test").ok();
    let at_test = |request: &str, body: &str| send(&node.public, request, &["host: test.localhost"], body);
    assert_eq!(at_test("PUT /api/articles/1", r#"{"title":"Tea"}"#).status, 201);
    let counts = [at_test("GET /api/articles/count", ""), ask(&node, "GET /api/articles/count", "")];
    assert_eq!(counts.map(|it| it.json()), [1, 0]);

    assert_eq!(ask(&node, "GET /api/me", "").status, 200);
    checkout.edit("[routes]", "machines.wiki.invariants = ['findings']\n[routes]");
    checkout.edit("\"caller\"", "\"findings\"");
    checkout.deploy(&node, "").ok();
    assert!([401, 403].contains(&ask(&node, "GET /api/me", "").status));

    let other = Checkout(directory());
    let rival = "[routes]\n\"GET /api/articles/7\" = \"count\"\n[api]\nname = 'other'";
    other.write("statehouse.toml", &format!("machines.other.module = {:?}\n{rival}", component("wiki")));
    assert_stopped(other.deploy(&node, ""), &["meets", "api.hosts"]);
}

#[test]
fn routes_and_a_site_share_a_host() {
    let node = Node::temporary(&PUBLIC);
    let checkout =
        wiki(&format!("{ROUTES}\"GET /{{article-id}}\" = \"read\"\n{VISITORS}[site]\npath = 'web'\n"));
    checkout.write("web/index.html", "<img src=/api/echo>");
    checkout.write("web/robots.txt", "robots");
    checkout.write("web/api/me", "");
    assert_stopped(checkout.deploy(&node, ""), &["\"GET /api/me\" would hide"]);
    std::fs::remove_file(checkout.path("web/api/me")).unwrap();
    checkout.deploy(&node, "").ok();
    for (path, body) in [("/robots.txt", "robots"), ("/7", "null"), ("/lots/7", "<img src=/api/echo>")] {
        assert_reply(ask(&node, &format!("GET {path}"), ""), 200, body);
    }
    let statuses = ["text/html", "*/*"]
        .map(|it| send(&node.public, "GET /api/x", &[&format!("accept: {it}")], "").status);
    assert_eq!(statuses, [200, 404]);

    checkout.write("web/404.html", "missing");
    checkout.edit("}\" = \"read\"", "}\" = { function = 'read', if_none = 404 }");
    checkout.deploy(&node, "").ok();
    assert_reply(send(&node.public, "GET /7", &["accept: text/html"], ""), 404, "missing");
    ask(&node, "GET /7", "").problem(404, "NOT_FOUND", &[]);
}
