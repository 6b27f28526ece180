//! The clients of etcd run their checks on a node with users: by a password, or by a certificate.

use std::path::PathBuf;
use std::process::Command;

use rcgen::DnType;
use tempfile::TempDir;

use super::authorities::Authority;
use super::{alone, clients, etcdctl};
use crate::harness::process::{Node, directory, run_with};

const PASSWORD: &str = "correct horse";

/// How a client connects, and proves that it is `root`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Login {
    Password,
    PasswordWithTls,
    Certificate,
}

/// A node with the user `root`.
struct SecuredNode {
    node: Node,
    /// The clients' settings, under the names that etcdctl reads.
    environment: Vec<(&'static str, String)>,
    _directory: TempDir,
}

impl SecuredNode {
    fn start(login: Login) -> SecuredNode {
        let directory = directory();
        let text = |path: PathBuf| path.to_str().expect("a path in UTF-8").to_owned();
        let authority = Authority::new(directory.path(), "ca");
        let [cert, key] = <[_; 2]>::from(authority.issue("node", &["127.0.0.1"])).map(text);
        let root = authority.issue_with("root", &[], |root| {
            root.distinguished_name.push(DnType::CommonName, "root");
        });
        let [ca, root_cert, root_key] = [authority.file, root.0, root.1].map(text);

        let (mut serve, mut connect, mut environment) = (vec!["--etcd", "127.0.0.1:0"], vec![], vec![]);
        if login != Login::Password {
            serve.extend(["--cert", &cert, "--key", &key]);
            connect.extend(["--ca", &ca]);
            environment.push(("ETCDCTL_CACERT", ca.clone()));
        }
        if login == Login::Certificate {
            serve.extend(["--client-ca", &ca]);
            connect.extend(["--client-cert", &root_cert, "--client-key", &root_key]);
            environment.extend([("ETCDCTL_CERT", root_cert.clone()), ("ETCDCTL_KEY", root_key.clone())]);
        } else {
            environment.push(("ETCDCTL_USER", format!("root:{PASSWORD}")));
        }
        let node = Node::serve(&directory.path().join("data"), &serve);
        run_with(node.command(["machine", "create", "kv", "--module", "builtin:kv"]).args(&connect), b"")
            .ok();
        run_with(node.command(["auth", "enable"]).args(&connect), PASSWORD.as_bytes()).ok();
        SecuredNode { node, environment, _directory: directory }
    }

    fn command(&self, client: fn(&str) -> Command) -> Command {
        let mut command = client(&self.node.etcd[0]);
        command.envs(self.environment.clone());
        command
    }
}

async fn passes(client: fn(&str) -> Command, logins: &[Login]) {
    let _alone = alone().await;
    for &login in logins {
        let node = SecuredNode::start(login);
        clients::passes(&mut node.command(client));
    }
}

#[tokio::test]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn etcdctl_is_served_only_with_a_password_or_a_certificate() {
    let _alone = alone().await;
    for login in [Login::PasswordWithTls, Login::Certificate] {
        let node = SecuredNode::start(login);
        let mut put = node.command(etcdctl::command);
        assert_eq!(run_with(put.args(["put", "colour", "green"]), b"").ok(), "OK");
        let anonymous = put.env_remove("ETCDCTL_USER").env_remove("ETCDCTL_CERT").env_remove("ETCDCTL_KEY");
        assert_ne!(run_with(anonymous, b"").code, 0);
    }
}

#[tokio::test]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn the_go_client_works_with_a_password_and_with_a_certificate() {
    passes(clients::go, &[Login::PasswordWithTls, Login::Certificate]).await;
}

#[tokio::test]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn the_python_client_works_with_a_password_and_with_a_certificate() {
    passes(clients::python, &[Login::PasswordWithTls, Login::Certificate]).await;
}

#[tokio::test]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn the_rust_client_works_with_a_password() {
    passes(clients::rust, &[Login::Password]).await;
}

#[tokio::test]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn jetcd_adds_a_user_with_only_the_granted_rights() {
    passes(clients::java, &[Login::Password]).await;
}
