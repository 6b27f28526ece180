//! Encrypted backups, and their keys.

use std::fs;

use super::*;
use crate::harness::process::{Done, write_file};

/// Writes the file of a key, and returns its path.
pub(super) fn key_file(root: &Path, name: &str) -> String {
    write_file(root, name, format!("{}\n", blake3::hash(name.as_bytes())))
}

/// The number of files below `root` that show a secret, as they are or after `zstd -d`.
pub(super) fn files_showing(root: &str, secret: &[u8]) -> usize {
    let shows = |bytes: &[u8]| bytes.windows(secret.len()).any(|part| part == secret);
    let contents = files(root).into_iter().flat_map(fs::read);
    contents
        .filter(|it| {
            shows(it) || it.get(32..).is_some_and(|it| zstd::decode_all(it).is_ok_and(|it| shows(&it)))
        })
        .count()
}

fn list(location: &str, key: &str) -> Done {
    offline(&["backup", location, "--list", "--json", "--key-file", key])
}

/// The names and the contents of all objects.
fn contents(location: &str) -> Vec<(String, Vec<u8>)> {
    let mut contents =
        Vec::from_iter(files(location).into_iter().map(|it| (it.clone(), fs::read(it).unwrap())));
    contents.sort();
    contents
}

fn chunk_names(location: &str) -> Vec<String> {
    files(&format!("{location}/chunks")).iter().map(|file| file[location.len()..].to_owned()).collect()
}

#[test]
fn no_object_shows_a_secret_and_a_running_schedule_follows_a_new_key() {
    let root = directory();
    let [location, plain] = ["encrypted", "plain"].map(|name| path(root.path(), name));
    let [old, new, used] = ["old", "new", "used"].map(|name| key_file(root.path(), name));
    fs::copy(&old, &used).unwrap();
    let node = start(root.path(), "a", &["--bootstrap"]);
    node.run(["destination", "set", "pay", "http://127.0.0.1:1/secret-of-the-url", "--machine=kv"]).ok();
    node.run(["kv", "put", "saved", "secret-of-the-state"]).ok();
    node.run(["backup", &plain]).ok();
    node.stop();
    let node = start(root.path(), "a", &["--backup", &location, "--archive-log", "--backup-key-file", &used]);
    WAIT.until("there is a backup", || !manifests(&location).is_empty());

    let old_id = list(&location, &old).json()["given_key"].as_str().unwrap().to_owned();
    let change = |key: &str, option: &str, value: &str| {
        offline(&["backup", &location, "--key-file", key, option, value])
    };
    change(&old, "--remove-key", &old_id).failed(1, &["cannot remove itself"]);
    change(&old, "--add-key", &new).ok();
    fs::copy(&new, &used).unwrap();
    change(&new, "--remove-key", &old_id).ok();
    list(&location, &old).failed(1, &[&old_id, "does not open"]);
    // The schedule needs its key for the interim backup of a new machine.
    let before = manifests(&location).len();
    node.run(["machine", "create", "late", "--module", "builtin:kv"]).ok();
    WAIT.until("there is another backup", || manifests(&location).len() > before);
    node.run(["kv", "put", "archived", "secret-of-the-log"]).ok();
    node.stop();

    assert!(!files(&format!("{location}/log")).is_empty());
    assert_eq!(files_showing(&location, b"secret-of-the"), 0);
    assert!(
        files_showing(&plain, b"secret-of-the-url") > 0 && files_showing(&plain, b"secret-of-the-state") > 0
    );
    assert!(chunk_names(&plain).iter().all(|name| !chunk_names(&location).contains(name)));
    let command = format!("cat '{new}'");
    offline(&["backup", &location, "--verify", "--key-command", &command]).ok();
    offline(&[
        "restore",
        &location,
        "--key-command",
        &command,
        "--data-dir",
        &path(root.path(), "b"),
        "--name=b",
    ])
    .ok();
    let restored = start(root.path(), "b", &[]);
    assert_eq!(restored.run(["kv", "get", "saved"]).ok(), "secret-of-the-state");
    assert_eq!(restored.run(["kv", "get", "archived"]).ok(), "secret-of-the-log");
}

#[test]
fn a_node_serves_while_its_key_service_is_down_and_then_takes_backups() {
    let root = directory();
    let (location, key) = (path(root.path(), "backups"), path(root.path(), "key"));
    let command = format!("cat '{key}'");
    let options =
        ["--bootstrap", "--backup", &location, "--backup-every=1s", "--backup-key-command", &command];
    let node = start(root.path(), "a", &options);
    node.run(["kv", "put", "a", "1"]).ok();
    WAIT.until("doctor names the command", || node.run(["doctor"]).text().contains("key command"));
    assert!(files(&location).is_empty());
    key_file(root.path(), "key");
    WAIT.until("there is a backup", || !manifests(&location).is_empty());
    list(&location, &key).ok();
}

#[test]
fn a_wrong_key_and_a_foreign_object_are_refused_before_anything_is_written() {
    let root = directory();
    let [location, plain, data] = ["encrypted", "plain", "b"].map(|name| path(root.path(), name));
    let [key, wrong] = ["right", "wrong"].map(|name| key_file(root.path(), name));
    let node = start(root.path(), "a", &["--bootstrap"]);
    node.run(["backup", &plain]).ok();
    // Two programs begin the location at once, and must agree on its data key.
    let back_up =
        || node.run(["backup", &location, "--key-file", &key, "--json"]).json()["added_bytes"].take();
    let added =
        std::thread::scope(|scope| [(); 2].map(|()| scope.spawn(back_up)).map(|it| it.join().unwrap()));
    assert!(added.contains(&0.into()), "the later backup shares all chunks: {added:?}");
    offline(&["backup", &location, "--verify", "--key-file", &key]).ok();

    let before = [contents(&location), contents(&plain)];
    let id = list(&location, &key).json()["keys"][0].as_str().unwrap().to_owned();
    let restore = |options: &[&str]| offline(&[&["restore", "--data-dir", &data], options].concat());
    node.run(["backup", &location]).failed(1, &["is encrypted", &id, "--key-file"]);
    restore(&[&location]).failed(1, &["is encrypted", &id]);
    node.run(["backup", &location, "--key-file", &wrong]).failed(1, &["does not open", &id]);
    restore(&[&location, "--key-file", &wrong]).failed(1, &["does not open", &id]);
    node.run(["backup", &plain, "--key-file", &key]).failed(1, &["a new location"]);
    restore(&[&plain, "--key-file", &key]).failed(1, &["without a key"]);
    assert!([contents(&location), contents(&plain)] == before);

    let chunks = files(&format!("{location}/chunks"));
    let (first, intact) = (&chunks[0], fs::read(&chunks[0]).unwrap());
    fs::copy(&chunks[1], first).unwrap();
    restore(&[&location, "--key-file", &key]).failed(1, &[first, "under another name"]);
    fs::write(first, intact).unwrap();
    let planted = format!("{location}/backups/29991224T183000.000Z.manifest");
    fs::copy(&manifests(&plain)[0], &planted).unwrap();
    restore(&[&location, "--key-file", &key]).failed(1, &[&planted, "is not encrypted"]);
    assert!(!Path::new(&data).exists());
}

#[test]
fn a_key_is_read_as_tools_write_it_and_never_shown() {
    let root = directory();
    let location = root.path().to_str().unwrap();
    let listed = |text: &str| list(location, &write_file(root.path(), "key", text));
    let id = listed(&"ff".repeat(32)).json()["given_key"].take();
    let (wrapped, for_urls) = (format!("{}\nffff\n", "ff".repeat(30)), format!("{}8", "_".repeat(42)));
    for text in
        [format!("\u{feff}{}\r\n", "FF".repeat(32)), format!("{}8=\n", "/".repeat(42)), wrapped, for_urls]
    {
        assert_eq!(listed(&text).json()["given_key"], id);
    }
    for text in ["", "hunter2", &"ab".repeat(16)] {
        let refused = listed(text);
        refused.failed(1, &["is no key", "openssl rand -hex 32"]);
        assert!(!refused.stderr.contains("hunter2") && !refused.stderr.contains("abab"), "{refused:?}");
    }
    listed(&"a".repeat(2_000)).failed(1, &["more than 1024 bytes"]);
    list(location, &path(root.path(), "missing")).failed(1, &["cannot read the key file", "missing"]);
    offline(&["backup", location, "--list", "--key-command", "exit 3"]).failed(1, &["key command", "3"]);
}
