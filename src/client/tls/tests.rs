//! Files as they are found on disks, and connections between a client and a server in memory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::date_time_ymd;
use rustls::HandshakeKind;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio_rustls::TlsAcceptor;

use super::testing::Authority;
use super::*;
use crate::error::Error;
use crate::time::Clock;

const HTTP: &[&str] = &["h2"];

fn files(identity: (PathBuf, PathBuf), authorities: &[&Authority]) -> TlsFiles {
    TlsFiles { certificate: Some(identity.0), key: Some(identity.1), authorities: of(authorities) }
}

fn of(authorities: &[&Authority]) -> Vec<PathBuf> {
    authorities.iter().map(|authority| authority.file.clone()).collect()
}

fn server(files: TlsFiles) -> TlsServer {
    TlsServer::new(files, HTTP, ClientCertificate::Required).unwrap()
}

/// A client without a certificate, which trusts one authority.
fn trusts(authority: &Authority) -> TlsClient {
    TlsClient::new(TlsFiles { authorities: of(&[authority]), ..TlsFiles::default() }, HTTP).unwrap()
}

/// Connects to `host`. The server greets, and the client reads the greeting.
async fn greet(client: &TlsClient, host: &str, server: &TlsServer) -> Result<String, String> {
    greet_again(client, host, server).await.map(|(greeting, _)| greeting)
}

/// Like [`greet`]. Also returns whether the connection resumed the session of an earlier one.
async fn greet_again(client: &TlsClient, host: &str, server: &TlsServer) -> Result<(String, bool), String> {
    let (near, far) = duplex(1 << 16);
    let config = server.config();
    let serving = tokio::spawn(async move {
        let mut stream = TlsAcceptor::from(config).accept(far).await?;
        let kind = stream.get_ref().1.handshake_kind();
        stream.write_all(b"hello").await?;
        stream.shutdown().await?;
        std::io::Result::Ok(kind == Some(HandshakeKind::Resumed))
    });
    let rejection = Rejection::default();
    let connected = client.connect(host, near, rejection.clone()).await;
    let mut stream = connected.map_err(|why| why.to_string())?;
    let mut greeting = String::new();
    let read = stream.read_to_string(&mut greeting).await;
    drop(stream);
    // Its error is the other side of that of the client.
    let resumed = serving.await.unwrap().unwrap_or_default();
    match read {
        Ok(_) => Ok((greeting, resumed)),
        Err(error) => Err(rejection.reason().unwrap_or_else(|| panic!("{error:?}")).to_string()),
    }
}

#[tokio::test]
async fn both_ends_check_each_other_and_name_the_problem() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = Authority::new(directory.path(), "nodes");
    let users = Authority::new(directory.path(), "users");
    let open = server(files(nodes.issue("node", &["a.example.com", "127.0.0.1", "::1"]), &[]));
    let closed = server(files(nodes.issue("closed", &["localhost"]), &[&users]));
    let client = |files| TlsClient::new(files, HTTP).unwrap();
    let trusting = trusts(&nodes);
    for host in ["a.example.com", "127.0.0.1", "[::1]", "[::1%2]"] {
        assert_eq!(greet(&trusting, host, &open).await.as_deref(), Ok("hello"), "{host}");
    }
    let known = client(files(users.issue("user", &["user"]), &[&nodes]));
    assert_eq!(greet(&known, "localhost", &closed).await.as_deref(), Ok("hello"));

    let elsewhere = tempfile::tempdir().unwrap();
    let namesake = Authority::new(elsewhere.path(), "nodes");
    let misled = trusts(&namesake);
    let stranger = trusts(&users);
    let foreign = client(files(nodes.issue("other", &["other"]), &[&nodes]));
    let soon = Duration::from_millis(Clock::start().now().wall_ms + 1_500);
    let short = nodes
        .issue_with("short", &["localhost"], |params| params.not_after = date_time_ymd(1970, 1, 1) + soon);
    let expired = server(files(short, &[]));
    tokio::time::sleep(Duration::from_secs(3)).await;
    for (client, host, server, words) in [
        (&trusting, "b.example.com", &open, &["b.example.com", "but for a.example.com, 127.0.0.1"][..]),
        (&stranger, "127.0.0.1", &open, &["not trusted here", "--ca"]),
        (&misled, "127.0.0.1", &open, &["another authority than the one of that name", "--ca"]),
        (&trusting, "localhost", &closed, &["only connections with a certificate", "--client-cert"]),
        (&foreign, "localhost", &closed, &["rejects this side's certificate", "--client-cert"]),
        (&trusting, "localhost", &expired, &["its certificate expired on "]),
    ] {
        let why = greet(client, host, server).await.unwrap_err();
        words.iter().for_each(|word| assert!(why.contains(word), "{word:?} is not in {why:?}"));
    }
}

#[tokio::test]
async fn a_server_without_tls_is_named_as_such() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = Authority::new(directory.path(), "nodes");
    let (near, mut far) = duplex(1 << 16);
    far.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
    let why = trusts(&nodes).connect("localhost", near, Rejection::default()).await.err().unwrap();
    assert!(why.to_string().contains("does not speak TLS: leave `https://` out"), "{why}");
}

#[tokio::test]
async fn the_certificate_of_a_client_is_checked_for_each_connection() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = Authority::new(directory.path(), "nodes");
    let identity = nodes.issue("node", &["localhost"]);
    let client = TlsClient::new(files(nodes.issue("user", &["user"]), &[&nodes]), HTTP).unwrap();
    for (authorities, resumes) in [(&[][..], true), (&[&nodes][..], false)] {
        let server = server(files(identity.clone(), authorities));
        assert_eq!(greet_again(&client, "localhost", &server).await, Ok(("hello".into(), false)));
        assert_eq!(greet_again(&client, "localhost", &server).await, Ok(("hello".into(), resumes)));
    }
}

fn refused(certificate: &Path, key: &Path, words: &[&str]) {
    let files = files((certificate.into(), key.into()), &[]);
    let why = TlsServer::new(files, HTTP, ClientCertificate::Required).err().expect("a bad file");
    assert!(matches!(why, Error::Invalid(_)));
    let why = why.to_string();
    words.iter().for_each(|word| assert!(why.contains(word), "{word:?} is not in {why:?}"));
}

#[test]
fn files_that_cannot_be_used_are_named_with_the_reason() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    let nodes = Authority::new(directory.path(), "nodes");
    let (good, key) = nodes.issue("good", &["a"]);
    let (_, other_key) = nodes.issue("other", &["a"]);
    let (old, old_key) =
        nodes.issue_with("old", &["a"], |params| params.not_after = date_time_ymd(2020, 2, 3));
    let (early, early_key) =
        nodes.issue_with("early", &["a"], |params| params.not_before = date_time_ymd(2090, 2, 3));
    let pem = std::fs::read(&good).unwrap();
    let write = |name: &str, bytes: &[u8]| {
        std::fs::write(at(name), bytes).unwrap();
        at(name)
    };
    let wide: Vec<u8> = pem.iter().flat_map(|byte| [*byte, 0]).collect();
    let locked = b"-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    refused(&at("none.pem"), &key, &["none.pem", "No such file"]);
    refused(&good, &other_key, &["other-key.pem does not belong to the certificate", "good.pem"]);
    refused(&key, &good, &["good-key.pem has no certificate", "private key", "mixed up"]);
    refused(&good, &good, &["good.pem has no private key", "mixed up"]);
    refused(&old, &old_key, &["old.pem expired on Feb  3", "replace it"]);
    refused(&early, &early_key, &["early.pem is not valid before", "clock"]);
    refused(&good, &write("locked.pem", locked), &["locked.pem has a pass phrase", "openssl pkey"]);
    refused(&write("wide.pem", &wide), &key, &["wide.pem has no certificate", "UTF-16"]);
    refused(&write("empty.pem", b"\n"), &key, &["empty.pem has no certificate: it is empty"]);
    refused(&write("der.pem", &[0x30, 0x82, 0]), &key, &["it is DER", "openssl x509 -inform der"]);
    refused(&write("text.pem", b"hello"), &key, &["-----BEGIN CERTIFICATE-----"]);
    refused(&write("cut.pem", &pem[..200]), &key, &["cut.pem is damaged"]);

    let half = TlsFiles { certificate: Some(good.clone()), ..TlsFiles::default() };
    let why = TlsServer::new(half, HTTP, ClientCertificate::Required).err().unwrap().to_string();
    assert!(why.contains("good.pem needs its private key"), "{why}");

    // As editors on Windows save it.
    let saved = String::from_utf8(pem).unwrap().replace('\n', "\r\n");
    let saved = write("saved.pem", format!("\u{feff}{saved}").as_bytes());
    server(files((saved, key), &[]));
}

#[tokio::test]
async fn changed_files_count_from_the_next_connection_on_and_unfit_ones_do_not() {
    let directory = tempfile::tempdir().unwrap();
    let [first, second] = ["first", "second"].map(|name| Authority::new(directory.path(), name));
    let (certificate, key) = first.issue("node", &["localhost"]);
    let server = server(files((certificate.clone(), key.clone()), &[]));
    let [of_first, of_second] = [&first, &second].map(trusts);
    let wait = || tokio::time::sleep(Duration::from_millis(600));
    assert!(greet(&of_first, "localhost", &server).await.is_ok());
    // The new certificate comes before its key, as when a person copies both.
    let (new, new_key) = second.issue("new", &["localhost"]);
    std::fs::rename(new, certificate).unwrap();
    wait().await;
    assert!(greet(&of_first, "localhost", &server).await.is_ok(), "the former pair stays");
    std::fs::rename(new_key, key).unwrap();
    wait().await;
    assert!(greet(&of_first, "localhost", &server).await.is_err());
    assert!(greet(&of_second, "localhost", &server).await.is_ok());
    // An authority that the client trusts is replaced, too.
    std::fs::copy(&second.file, &first.file).unwrap();
    wait().await;
    assert!(greet(&of_first, "localhost", &server).await.is_ok());
}
