//! Users, roles and tokens, on every way into a node.

mod audit;
mod bans;
mod calls;
mod claims;
pub mod identities;
mod issuers;
mod logins;
pub mod provider;
mod room;
mod strangers;
mod streams;
mod trust;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use prost_reflect::DescriptorPool;
use statehouse::client::Client;
use statehouse::error::Error;
use statehouse::kv::Call;
use statehouse::messages::{Consistency, KeySpan, WatchSpec, Watched};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::authorities::Authority;
use crate::harness::process::{Done, Node, channel, component, directory, program, run_with};
use crate::harness::wait::SOON;
use crate::operations;

const TIMEOUT: Duration = Duration::from_secs(60);
pub const PASSWORD: &str = "correct horse";

/// Runs a command as the user of a token.
pub fn run_as(node: &Node, token: &str, arguments: &[&str]) -> Done {
    run_with(node.command(arguments).env("STATEHOUSE_TOKEN", token), b"")
}

fn login(node: &Node, user: &str) -> String {
    run_with(&mut node.command(["login", user]), PASSWORD.as_bytes()).ok().to_owned()
}

/// Enables users on a node with the machine `kv`, and returns the token of `root`.
pub fn enable(node: &Node) -> String {
    run_with(&mut node.command(["auth", "enable"]), PASSWORD.as_bytes()).ok();
    login(node, "root")
}

/// Adds a user, and a role of the same name with these rights. Returns a token of the user.
pub fn add(node: &Node, root: &str, name: &str, rights: &[&[&str]]) -> String {
    run_as(node, root, &["role", "add", name]).ok();
    for rights in rights {
        run_as(node, root, &[&["role", "grant", name], *rights].concat()).ok();
    }
    run_as(node, root, &["user", "add", name, "--role", name, "--no-password"]).ok();
    run_as(node, root, &["token", "create", name]).ok().to_owned()
}

/// The command that starts a second node, with its data in `data`.
pub fn join(first: &Node, data: &Path) -> Command {
    let mut command = program();
    command.args(["serve", "--json", "--name", "b", "--join", &first.client]);
    command.args(["--client", "127.0.0.1:0", "--peer", "127.0.0.1:0", "--data-dir"]).arg(data);
    command
}

fn serve() -> Node {
    Node::temporary(&["--etcd", "127.0.0.1:0"]).with_kv()
}

#[test]
fn a_cluster_with_users_answers_only_them() {
    let node = serve();
    node.run(["auth", "status"]).ok();
    run_with(&mut node.command(["login", "root"]), b"secret").failed(1, &["no users", "auth enable"]);
    run_with(&mut node.command(["auth", "enable"]), b"short\n").failed(1, &["at least 8", "has 5"]);
    run_with(&mut node.command(["auth", "enable"]), b"\n").failed(2, &["no password"]);
    run_with(&mut node.command(["auth", "enable", "ann", "--certificate"]), b"")
        .failed(1, &["nobody could log in as \"ann\""]);
    let root = enable(&node);

    for refused in [["kv", "get", "a"], ["machine", "delete", "kv"], ["auth", "disable", "--json"]] {
        node.run(refused).failed(1, &["statehouse login", "STATEHOUSE_TOKEN"]);
    }
    assert_eq!(node.run(["auth", "status", "--json"]).json()["enabled"], true);
    run_as(&node, &root, &["kv", "put", "a", "1"]).ok();
    assert_eq!(run_as(&node, &root, &["auth", "status", "--json"]).json()["user"], "root");

    // A password saved by an editor for Windows is the same one.
    let saved = format!("\u{feff}{PASSWORD}\r\n");
    run_with(&mut node.command(["login", "root"]), saved.as_bytes()).ok();
    let mut by_password = node.command(["--user", "root", "kv", "get", "a"]);
    assert_eq!(run_with(by_password.env("STATEHOUSE_PASSWORD", PASSWORD), b"").ok(), "1");
    let mut without = node.command(["--user", "root", "kv", "put", "a", "-"]);
    run_with(&mut without, b"data").failed(2, &["--user root needs a password", "STATEHOUSE_PASSWORD"]);
    run_with(&mut node.command(["login", "root"]), b"wrong horse")
        .failed(1, &["user or the password is wrong"]);
    run_with(&mut node.command(["login", "nobody"]), b"wrong horse")
        .failed(1, &["user or the password is wrong"]);
    run_as(&node, "statehouse-00", &["kv", "get", "a"]).failed(1, &["not issued by this cluster"]);
    run_as(&node, "no token\n", &["kv", "get", "a"]).failed(1, &["damaged"]);

    let reader = add(&node, &root, "reader", &[&["read", "--prefix", "a"]]);
    assert_eq!(run_as(&node, &reader, &["kv", "get", "a"]).ok(), "1");
    run_as(&node, &reader, &["kv", "put", "a", "2"]).failed(1, &["\"reader\"", "write these keys"]);
    run_as(&node, &root, &["token", "revoke", "reader"]).ok();
    run_as(&node, &reader, &["kv", "get", "a"]).failed(1, &["revoked", "log in again"]);

    // The rules survive a restart, and the tokens with them.
    let node = node.kill_and_restart(&[]);
    node.run(["kv", "get", "a"]).failed(1, &["statehouse login"]);
    assert_eq!(run_as(&node, &root, &["kv", "get", "a"]).ok(), "1");
    run_as(&node, &root, &["auth", "disable"]).ok();
    assert_eq!(node.run(["kv", "get", "a"]).ok(), "1");

    // The password that is asked for then is the one that counts.
    run_with(&mut node.command(["auth", "enable"]), b"another horse").ok();
    run_with(&mut node.command(["login", "root"]), b"another horse").ok();
}

#[test]
fn rights_end_where_they_were_granted_to() {
    let node = serve();
    let root = enable(&node);
    let team = add(
        &node,
        &root,
        "team",
        &[&["manage", "command", "query", "--machine", "team-*"], &["read", "write", "--prefix", "team/"]],
    );
    let as_team = |arguments: &[&str]| run_as(&node, &team, arguments);
    as_team(&["machine", "create", "team-kv", "--module", "builtin:kv"]).ok();
    as_team(&["machine", "create", "other", "--module", "builtin:kv"])
        .failed(1, &["manage the machine \"other\""]);
    as_team(&["kv", "--machine", "team-kv", "put", "x", "1"]).ok();
    as_team(&["machine", "delete", "kv", "--yes"]).failed(1, &["the user \"team\" has no role"]);
    as_team(&["kv", "put", "team/a", "1"]).ok();
    for refused in [
        &["kv", "put", "other", "1"][..],
        &["kv", "get", "team", "--prefix"],
        &["kv", "get", "", "--prefix"],
        &["kv", "del", "", "--prefix"],
        &["kv", "compact", "1"],
        &["lease", "list"],
        &["apply", "kv", "text"],
        &["query", "kv", "text"],
        &["member", "remove", "node-1"],
        &["user", "list"],
        &["role", "add", "mine"],
        &["module", "push", &component("notes")],
        &["machine", "reseed", "team-kv", "--node", "node-1"],
    ] {
        let done = as_team(refused);
        done.failed(1, &["the user \"team\" has no role"]);
    }
    let machines = as_team(&["machine", "list", "--json"]).json();
    let names: Vec<&str> = machines.as_array().unwrap().iter().filter_map(|m| m["name"].as_str()).collect();
    assert_eq!(names, ["kv", "team-kv"]);

    // A lease with a key of others can neither be revoked nor used.
    let lease = run_as(&node, &root, &["lease", "grant", "--ttl", "1h"]).ok().to_owned();
    as_team(&["kv", "put", "team/b", "1", "--lease", &lease]).ok();
    run_as(&node, &root, &["kv", "put", "other", "1", "--lease", &lease]).ok();
    as_team(&["lease", "show", &lease]).failed(1, &["read these keys"]);
    for refused in [
        &["lease", "revoke", &lease][..],
        &["lease", "renew", &lease],
        &["kv", "put", "team/c", "1", "--lease", &lease],
    ] {
        as_team(refused).failed(1, &["write these keys"]);
    }

    run_as(&node, &root, &["role", "revoke", "team", "write", "--prefix", "team"])
        .failed(1, &["`write kv team*`"]);
    run_as(&node, &root, &["role", "revoke", "team", "write", "--prefix", "team/"]).ok();
    as_team(&["kv", "put", "team/a", "2"]).failed(1, &["write these keys"]);
    assert_eq!(as_team(&["kv", "get", "team/a"]).ok(), "1");
}

#[test]
fn guessing_a_password_slows_down_only_the_guesser() {
    let node = serve();
    let root = enable(&node);
    run_with(node.command(["user", "add", "ann"]).env("STATEHOUSE_TOKEN", &root), PASSWORD.as_bytes()).ok();
    let guess = || run_with(&mut node.command(["login", "ann"]), b"wrong horse");
    for _ in 0..3 {
        guess().failed(1, &["is wrong"]);
    }
    // On a busy computer, a delay can end before the next attempt.
    let has_to_wait =
        |done: Done| done.code == 1 && done.stderr.contains("passwords from this address: wait");
    SOON.until("wrong and right passwords have to wait", || {
        has_to_wait(guess())
            && has_to_wait(run_with(&mut node.command(["login", "ann"]), PASSWORD.as_bytes()))
    });
    login(&node, "root");
}

#[test]
fn users_change_their_own_password_and_revoke_their_own_tokens() {
    let node = Node::temporary(&[]);
    let root = enable(&node);
    run_with(node.command(["user", "add", "ann"]).env("STATEHOUSE_TOKEN", &root), PASSWORD.as_bytes()).ok();
    let change = |token: &str, name: &[&str], present: &str, new: &str| {
        let mut command = node.command([&["user", "password"], name].concat());
        run_with(command.env("STATEHOUSE_TOKEN", token).env("STATEHOUSE_PASSWORD", present), new.as_bytes())
    };
    let ann = login(&node, "ann");
    change(&ann, &[], "wrong horse", "another horse").failed(1, &["present password", "is wrong"]);
    change(&ann, &[], PASSWORD, "short").failed(1, &["at least 8"]);
    change(&ann, &["root"], PASSWORD, "another horse").failed(1, &["administer"]);
    run_as(&node, &ann, &["token", "revoke", "root"]).failed(1, &["administer"]);
    change(&ann, &["ann"], PASSWORD, "another horse").ok();
    run_as(&node, &ann, &["auth", "status"]).failed(1, &["revoked"]);
    let ann = run_with(&mut node.command(["login", "ann"]), b"another horse").ok().to_owned();

    // A token that expires must not turn into a password that does not.
    let robot = add(&node, &root, "robot", &[]);
    change(&robot, &[], PASSWORD, "another horse").failed(1, &["has no password"]);
    for (token, arguments) in [(ann, &["token", "revoke"][..]), (robot, &["token", "revoke", "robot"])] {
        run_as(&node, &token, arguments).ok();
        run_as(&node, &token, &["auth", "status"]).failed(1, &["revoked"]);
    }
}

/// Sends an empty message to a method, and returns the status.
async fn call(channel: &Channel, path: &str, token: Option<&str>) -> Result<(), Status> {
    let mut request = Request::new(stream::iter([()]));
    if let Some(token) = token {
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    }
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let path: PathAndQuery = path.parse().unwrap();
    let answers = client.streaming(request, path, ProstCodec::<(), ()>::default()).await?;
    answers.into_inner().next().await.transpose().map(drop)
}

/// Methods that need no user.
const OPEN: [&str; 6] = [
    "/statehouse.v1.Users/Login",
    "/statehouse.v1.Users/WhoAmI",
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/Watch",
    "/etcdserverpb.Auth/Authenticate",
    "/etcdserverpb.Auth/AuthStatus",
];
const REVOKE_OWN_TOKENS: &str = "/statehouse.access.v1.Account/RevokeTokens";
/// Methods for every user. `Machines/List` leaves out the machines of others.
const FOR_USERS: [&str; 10] = [
    REVOKE_OWN_TOKENS,
    "/statehouse.access.v1.Applications/List",
    "/statehouse.v1.Machines/List",
    "/statehouse.v1.Members/List",
    "/statehouse.v1.Modules/Get",
    "/statehouse.v1.Modules/List",
    "/statehouse.v1.Nodes/Status",
    "/etcdserverpb.Cluster/MemberList",
    "/etcdserverpb.Maintenance/Alarm",
    "/etcdserverpb.Maintenance/Status",
];
/// Streams whose messages are answered one by one, with an error in the answer.
const STREAMS: [&str; 5] = [
    "/statehouse.v1.Commands/ApplyStream",
    "/statehouse.v1.Commands/QueryStream",
    "/statehouse.v1.Leases/KeepAlive",
    "/statehouse.v1.Watches/Watch",
    "/etcdserverpb.Watch/Watch",
];

#[tokio::test]
async fn no_method_answers_a_user_without_rights() {
    let node = serve();
    let root = enable(&node);
    let [stranger, leaver] = ["stranger", "leaver"].map(|name| add(&node, &root, name, &[]));
    let ports = [
        (&node.client, &[statehouse::proto::DESCRIPTORS, tonic_health::pb::FILE_DESCRIPTOR_SET][..]),
        (&node.etcd[0], &[statehouse::proto::etcd::DESCRIPTORS, tonic_health::pb::FILE_DESCRIPTOR_SET]),
    ];
    let (mut called, mut wrong) = (BTreeSet::new(), Vec::new());
    for (address, descriptors) in ports {
        let channel = channel(address).await;
        for descriptors in descriptors {
            let pool = DescriptorPool::decode(*descriptors).unwrap();
            for method in pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()) {
                let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
                let code =
                    |called: Result<(), Status>| called.map_or_else(|status| status.code(), |()| Code::Ok);
                let anonymous = tokio::time::timeout(TIMEOUT, call(&channel, &path, None)).await;
                let anonymous = code(anonymous.expect("an answer in time"));
                let token = if path == REVOKE_OWN_TOKENS { &leaver } else { &stranger };
                let known = tokio::time::timeout(TIMEOUT, call(&channel, &path, Some(token))).await;
                let known = code(known.expect("an answer in time"));
                let is_denied = match &*path {
                    path if OPEN.contains(&path) => true,
                    path if FOR_USERS.contains(&path) || STREAMS.contains(&path) => {
                        matches!(anonymous, Code::Unauthenticated | Code::InvalidArgument)
                    }
                    // Without a leader's key there is nothing to check, and nothing happens.
                    "/v3electionpb.Election/Proclaim" | "/v3electionpb.Election/Resign" => {
                        anonymous == Code::InvalidArgument && known == Code::Unknown
                    }
                    _ => {
                        matches!(anonymous, Code::Unauthenticated | Code::InvalidArgument)
                            && known == Code::PermissionDenied
                    }
                };
                if !is_denied {
                    wrong.push(format!("{path}: {anonymous:?} without a token, {known:?} with one"));
                }
                called.insert(path);
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    let listed = OPEN.iter().chain(&FOR_USERS).chain(&STREAMS);
    assert!(listed.clone().all(|path| called.contains(*path)), "a method of the lists does not exist");
    assert_eq!(node.page("/metrics").0, 401);
    assert_eq!((node.page("/healthz").0, node.page("/readyz").0), (200, 200));
}

/// Cilium's client takes a server that refuses this call for unreachable.
#[tokio::test]
async fn every_user_can_ask_for_etcds_status() {
    let node = serve();
    let token = add(&node, &enable(&node), "remote", &[]);
    call(&channel(&node.etcd[0]).await, "/etcdserverpb.Maintenance/Status", Some(&token)).await.unwrap();
}

#[tokio::test]
async fn open_streams_end_with_the_right_to_them() {
    let node = serve();
    let open = Client::connect([&node.client]).await.unwrap();
    let mut before = open.watch("kv", WatchSpec::of(KeySpan::all())).await.unwrap();
    let root = enable(&node);
    let ended = tokio::time::timeout(TIMEOUT, before.next()).await.expect("the watch ends by itself");
    assert!(matches!(ended, Err(Error::Unauthenticated(_))), "{ended:?}");

    let token = add(&node, &root, "ann", &[&["read", "write", "--prefix", "a/"]]);
    let client = Client::new([&node.client]).unwrap().with_token(&token).unwrap();
    let wider = client.watch("kv", WatchSpec::of(KeySpan::prefix("a").unwrap())).await.err();
    assert!(matches!(wider, Some(Error::Denied(_))), "{wider:?}");
    let mut watch = client.watch("kv", WatchSpec::of(KeySpan::prefix("a/").unwrap())).await.unwrap();
    let (queries, mut answers) = client.query_stream().await.unwrap();
    let get = |key: &str| crate::etcd::get(key).to_envelope();
    run_as(&node, &root, &["kv", "put", "a/b", "1"]).ok();
    let event = tokio::time::timeout(TIMEOUT, watch.next()).await.unwrap().unwrap();
    assert!(matches!(event, Watched::Events(_)), "{event:?}");
    queries.send(1, "kv", get("a/b"), Consistency::Linearizable).await.unwrap();
    assert!(answers.next().await.unwrap().unwrap().1.is_ok());
    queries.send(2, "kv", get("b"), Consistency::Linearizable).await.unwrap();
    assert!(matches!(answers.next().await.unwrap().unwrap().1, Err(Error::Denied(_))));

    run_as(&node, &root, &["role", "revoke", "ann", "read", "--prefix", "a/"]).ok();
    run_as(&node, &root, &["kv", "put", "a/c", "secret"]).ok();
    let ended = tokio::time::timeout(TIMEOUT, watch.next()).await.expect("the watch ends by itself");
    assert!(matches!(ended, Err(Error::Denied(_))), "{ended:?}");
    queries.send(3, "kv", get("a/b"), Consistency::Linearizable).await.unwrap();
    assert!(matches!(answers.next().await.unwrap().unwrap().1, Err(Error::Denied(_))));
}

#[test]
fn a_change_is_in_force_on_all_nodes_when_it_returns() {
    let directory = directory();
    let data = ["a", "b"].map(|name| directory.path().join(name));
    let first = Node::serve(&data[0], &["--name", "a"]).with_kv();
    let root = enable(&first);
    run_with(&mut join(&first, &data[1]), b"").failed(1, &["statehouse login"]);
    let second = Node::start(join(&first, &data[1]).env("STATEHOUSE_TOKEN", &root));
    let ann = add(&first, &root, "ann", &[]);
    for _ in 0..10 {
        run_as(&first, &root, &["role", "grant", "ann", "query"]).ok();
        run_as(&second, &ann, &["kv", "get", "", "--prefix"]).ok();
        run_as(&first, &root, &["role", "revoke", "ann", "query"]).ok();
        run_as(&second, &ann, &["kv", "get", "", "--prefix"]).failed(1, &["has no role"]);
    }
}

#[test]
fn a_node_changes_nothing_before_it_knows_the_rules() {
    let directory = directory();
    let first = Node::temporary(&["--name", "a"]);
    let serve = |client: &str| operations::serve(directory.path(), "b", &["--client", client]);
    drop(Node::start(serve("127.0.0.1:0").args(["--join", &first.client])));
    drop(first);
    // Alone, it cannot learn whether the cluster has users by now. It is not ready, so it prints no address.
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let log = std::fs::File::create(directory.path().join("log")).unwrap();
    let mut alone = serve(&free).stdout(Stdio::null()).stderr(log).spawn().unwrap();
    let run = |arguments: &[&str]| run_with(program().args(arguments).args(["--endpoints", &free]), b"");
    let deadline = Instant::now() + TIMEOUT;
    while run(&["member", "list"]).code != 0 && Instant::now() < deadline {}
    let refused = [&["role", "add", "mine"][..], &["machine", "create", "mine", "--module", "builtin:kv"]];
    let done = refused.map(run);
    alone.kill().unwrap();
    alone.wait().unwrap();
    done.iter().for_each(|done| done.failed(1, &["the node is starting"]));
}

#[tokio::test]
async fn a_client_with_a_password_logs_in_again() {
    let node = serve();
    let root = enable(&node);
    let client = Client::new([&node.client]).unwrap().with_password("root", PASSWORD);
    assert_eq!(client.who_am_i().await.unwrap(), (true, Some("root".into())));
    run_as(&node, &root, &["token", "revoke", "root"]).ok();
    assert_eq!(client.members().await.unwrap().1.len(), 1);
    let wrong = Client::new([&node.client]).unwrap().with_password("root", "wrong horse");
    assert!(matches!(wrong.members().await, Err(Error::Unauthenticated(_))));
}

#[test]
fn the_gateway_of_etcds_api_checks_tokens() {
    let node = serve();
    enable(&node);
    let post = |path: &str, body: &str, header: &str| {
        let url = format!("http://{}{path}", node.etcd[0]);
        run_with(Command::new("curl").args(["-s", "--max-time", "20", &url, "-d", body, "-H", header]), b"")
            .json()
    };
    let range = r#"{"key":"YQ=="}"#;
    assert_eq!(post("/v3/kv/range", range, "x: y")["message"], "etcdserver: user name is empty");
    let wrong = post("/v3/auth/authenticate", r#"{"name":"root","password":"x"}"#, "x: y");
    assert_eq!(wrong["message"], "etcdserver: authentication failed, invalid user ID or password");
    let login = format!(r#"{{"name":"root","password":"{PASSWORD}"}}"#);
    let token = post("/v3/auth/authenticate", &login, "x: y")["token"].as_str().unwrap().to_owned();
    assert!(post("/v3/kv/range", range, &format!("Authorization: {token}"))["header"].is_object());
    let wrong = post("/v3/kv/range", range, "Authorization: abc");
    assert_eq!(wrong["message"], "etcdserver: invalid auth token");
}

/// Cilium's clustermesh adds a user for each remote cluster, whose clients may connect before that. etcd's Go
/// client takes `invalid auth token` for an expired token, and repeats the request a hundred times.
#[test]
fn etcds_api_denies_a_certificate_without_a_user() {
    let directory = directory();
    let data = directory.path().join("data");
    let plain = Node::serve(&data, &["--etcd", "127.0.0.1:0"]);
    add(&plain, &enable(&plain), "remote-one", &[&["read", "--prefix", "a"]]);
    plain.kill();

    let authority = Authority::new(directory.path(), "ca");
    let (cert, key) = authority.issue("node", &["127.0.0.1"]);
    let [ca, cert, key] = [&authority.file, &cert, &key].map(|path| path.to_str().unwrap());
    let node =
        Node::serve(&data, &["--etcd", "127.0.0.1:0", "--cert", cert, "--key", key, "--client-ca", ca]);
    let range = |user: &str| {
        let (cert, key) = authority.issue_with(user, &[], |params| {
            params.distinguished_name.push(rcgen::DnType::CommonName, user);
        });
        let url = format!("https://{}/v3/kv/range", node.etcd[0]);
        let mut curl = Command::new("curl");
        curl.args(["-s", "--max-time", "20", "--cacert", ca, &url, "-d", r#"{"key":"YQ=="}"#]);
        run_with(curl.arg("--cert").arg(cert).arg("--key").arg(key), b"").json()
    };
    let known = range("remote-one");
    assert!(known["header"].is_object(), "{known}");
    assert_eq!(range("remote-two")["message"], "etcdserver: permission denied");
}
