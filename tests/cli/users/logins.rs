//! Passwords: where they are read from, logins that race with changes, and the way back after a lock-out.

use std::os::unix::fs::PermissionsExt;

use futures_util::future::join_all;
use statehouse::client::Client;
use statehouse::error::Error;
use statehouse::proto::etcd::etcdserverpb::AuthenticateRequest;
use statehouse::proto::etcd::etcdserverpb::auth_client::AuthClient;
use statehouse::proto::v1::NewPassword;
use statehouse::proto::v1::change_users_request::Change;
use tonic::Code;

use super::{PASSWORD, add, channel, enable, login, run_as, serve};
use crate::harness::process::{Node, directory, run_with};
use crate::harness::wait::SOON;
use crate::http::wire::send;

#[tokio::test]
async fn no_token_of_the_old_password_outlives_its_change() {
    let node = Node::temporary(&[]);
    let root = enable(&node);
    run_with(node.command(["user", "add", "ann"]).env("STATEHOUSE_TOKEN", &root), PASSWORD.as_bytes()).ok();
    let client = Client::new([&node.client]).unwrap();
    let administrator = client.clone().with_token(&root).unwrap();
    let first = client.login("ann", PASSWORD, None).await.unwrap();
    // Wrong passwords fill the queue, so that logins still wait when the change is applied.
    let logins = join_all((0..20).map(async |number| {
        client.login(&format!("nobody-{number}"), PASSWORD, None).await.unwrap_err();
        client.login("ann", PASSWORD, None).await
    }));
    let change = NewPassword { user: "ann".into(), password: "another horse".into() };
    let (logins, changed) = tokio::join!(logins, administrator.change_users(Change::SetPassword(change)));
    changed.unwrap();
    for issued in logins.into_iter().flatten().chain([first]) {
        let used = client.clone().with_token(&issued.token).unwrap().members().await;
        assert!(matches!(used, Err(Error::Unauthenticated(_))), "{used:?}");
    }
}

#[tokio::test]
async fn all_clients_of_a_node_can_log_in_at_once() {
    let node = serve();
    enable(&node);
    let client = AuthClient::new(channel(&node.etcd[0]).await);
    let authenticate = async |password: &str| {
        let request = AuthenticateRequest { name: "root".into(), password: password.into() };
        client.clone().authenticate(request).await
    };
    for answer in join_all((0..300).map(|_| authenticate(PASSWORD))).await {
        answer.unwrap();
    }
    // The delay after wrong passwords also hits clients with the right one, which must keep their watches.
    let refusals = join_all((0..10).map(|_| authenticate("wrong horse"))).await;
    let refusals: Vec<_> = refusals.into_iter().map(Result::unwrap_err).collect();
    let delayed = refusals.iter().find(|status| status.code() != Code::InvalidArgument).expect("a delay");
    assert_eq!(delayed.code(), Code::Unavailable);
    assert!(delayed.message().starts_with("statehouse: too many wrong passwords"), "{delayed:?}");
}

#[tokio::test]
async fn delays_do_not_show_which_users_exist() {
    let node = Node::temporary(&[]);
    enable(&node);
    let client = Client::new([&node.client]).unwrap();
    for name in ["nobody", "root", "nobody else"] {
        let refusals = join_all((0..5).map(|_| client.login(name, "wrong horse", None))).await;
        let checked = refusals.iter().filter(|why| matches!(why, Err(Error::Unauthenticated(_)))).count();
        assert!((3..5).contains(&checked), "{name}: {refusals:?}");
    }
}

#[test]
fn the_variable_has_the_password_for_the_login() {
    let node = Node::temporary(&[]);
    let run = |arguments: &[&str], input: &str| {
        let mut command = node.command(arguments);
        run_with(command.env("STATEHOUSE_PASSWORD", format!("{PASSWORD}\r\n")), input.as_bytes())
    };
    run(&["auth", "enable"], "").ok();
    login(&node, "root");
    run(&["login", "root"], "").ok();

    // Other users never get the administrator's password.
    let refused = run(&["--user", "root", "user", "add", "ann"], "");
    refused.failed(2, &["no password for ann", "standard input"]);
    assert!(!refused.stderr.contains("STATEHOUSE_PASSWORD"), "{refused:?}");
    run(&["--user", "root", "auth", "enable", "bob"], "another horse").ok();
    run_with(&mut node.command(["login", "bob"]), b"another horse").ok();
}

#[test]
fn a_locked_out_operator_gets_back_in_through_a_node() {
    let directory = directory();
    let (data, file) = (directory.path().join("data"), directory.path().join("token"));
    let node = Node::serve(&data, &[]);
    let root = enable(&node);
    add(&node, &root, "robot", &[]);
    run_as(&node, &root, &["user", "grant", "robot", "root"]).ok();
    for change in [&["user", "remove", "root"][..], &["user", "revoke", "root", "root"]] {
        run_as(&node, &root, change).failed(1, &["\"root\" is the last administrator who can log in"]);
    }
    let mut forget = node.command(["user", "password", "root"]);
    run_with(forget.env("STATEHOUSE_TOKEN", &root), b"a forgotten one").ok();
    drop(node);

    let node = Node::serve(&data, &["--rescue-token", file.to_str().unwrap()]);
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    node.run(["user", "list"]).failed(1, &["statehouse login"]);
    let token = std::fs::read_to_string(&file).unwrap();
    let mut reset = node.command(["user", "password", "root"]);
    run_with(reset.env("STATEHOUSE_TOKEN", &token), PASSWORD.as_bytes()).ok();
    run_as(&node, &login(&node, "root"), &["user", "list"]).ok();
    run_as(&node, &token, &["user", "list"]).failed(1, &["revoked"]);
}

#[test]
fn wrong_passwords_behind_a_trusted_proxy_delay_only_their_sender() {
    let node = Node::temporary(&["--trusted-proxies", "127.0.0.1", "--etcd", "127.0.0.1:0"]).with_kv();
    enable(&node);
    for (sender, port, path, field) in [
        (1, &node.http, "/v1/login", "user"),
        (2, &node.http, "/console/api/Users/Login", "user"),
        (3, &node.etcd[0], "/v3/auth/authenticate", "name"),
    ] {
        let attempt = |sender: u8, password: &str| {
            let forwarded = format!("x-forwarded-for: 192.0.2.{sender}");
            // A client can write the second header, and no proxy corrects it.
            let headers = [&*forwarded, "grpc-metadata-x-forwarded-for: 192.0.2.99", "statehouse-console: 1"];
            send(
                port,
                &format!("POST {path}"),
                &headers,
                format!(r#"{{"{field}":"root","password":"{password}"}}"#),
            )
        };
        let is_delayed = || matches!(attempt(sender, "wrong horse").status, 429 | 503);
        SOON.until("the right password is accepted during the other sender's delay", || {
            is_delayed() && attempt(9, PASSWORD).status == 200 && is_delayed()
        });
    }
}
