//! The locations of backups and the settings of S3, as people write them.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::chown;

use super::*;

#[test]
fn mistyped_locations_are_refused_and_others_are_printed_as_absolute_paths() {
    let (root, here) = (directory(), directory());
    let node = start(root.path(), "a", &["--bootstrap", "--no-machine"]);
    let back_up = |location| run_with(node.command(["backup", location]).current_dir(&here), b"");
    for (location, remedy) in [
        ("s3:/bucket/x", "s3://BUCKET/PREFIX"),
        ("s3//bucket/x", "s3://BUCKET/PREFIX"),
        ("user@nas:/backups", "mount"),
        ("nas:backups", "mount"),
        ("sftp://user:hunter2@nas/backups", "mount"),
        ("\\\\nas\\backups", "mount"),
        ("~/backups", "absolute path"),
        ("$HOME/backups", "absolute path"),
        ("\"backups\"", "quotes"),
        ("backups\n", "white space"),
    ] {
        let refused = back_up(location);
        refused.failed(1, &[remedy]);
        assert!(!refused.stderr.contains("hunter2"), "{refused:?}");
    }
    let mut scheduled = serve(root.path(), "b", &["--bootstrap", "--backup", "~/backups"]);
    run_with(scheduled.current_dir(&here), b"").failed(1, &["absolute path"]);
    assert_eq!(fs::read_dir(&here).unwrap().count(), 0);
    let absolute = path(&here.path().canonicalize().unwrap(), "at:noon");
    assert!(back_up("./at:noon/").ok().ends_with(&format!("written to {absolute}")));
}

#[test]
#[ignore = "needs root: make test-disks"]
fn root_does_not_write_into_the_location_of_another_user() {
    let root = directory();
    let (location, node) = (path(root.path(), "backups"), with_counter(root.path(), "a", &[]));
    fs::create_dir(&location).unwrap();
    chown(&location, Some(65_534), None).unwrap();
    node.run(["backup", &location]).failed(1, &["sudo -u '#65534'"]);
    assert_eq!(fs::read_dir(&location).unwrap().count(), 0);

    chown(&location, Some(0), None).unwrap();
    let id = node.run(["backup", &location, "--json"]).json()["id"].as_str().unwrap().to_owned();
    run_with(Command::new("chown").args(["-R", "65534", &location]), b"").ok();
    node.run(["backup", &location]).failed(1, &["sudo -u '#65534'"]);
    offline(&["backup", &location, "--delete", &id, "--yes"]).failed(1, &["sudo -u '#65534'"]);
    offline(&["backup", &location, "--verify"]).ok();
    assert_eq!(restored_sum(&node, &location, &[]), "0");
    assert_eq!(run_with(Command::new("find").args([&location, "-user", "0"]), b"").ok(), "");
}

/// Serves an empty bucket on loopback. Returns its URL, and the header lines of the requests.
fn empty_bucket() -> (String, std::sync::mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (url, (headers, received)) =
        (format!("http://{}", listener.local_addr().unwrap()), std::sync::mpsc::channel());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            lines.take_while(|line| !line.is_empty()).for_each(|line| headers.send(line).unwrap());
            let body = "<ListBucketResult></ListBucketResult>";
            let length = body.len();
            write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}")
                .unwrap();
        }
    });
    (url, received)
}

#[test]
fn settings_of_s3_may_end_with_a_line_end_and_broken_ones_are_named_but_not_shown() {
    let (url, headers) = empty_bucket();
    let list = |name: &str, value: &str| {
        let mut command = program();
        command.env_clear().envs([
            ("AWS_ACCESS_KEY_ID", "tester\n"),
            ("AWS_SECRET_ACCESS_KEY", "secret\r\n"),
            ("AWS_SESSION_TOKEN", " token\n"),
            ("AWS_ENDPOINT_URL", &format!("{url}\n")),
        ]);
        run_with(command.env(name, value).args(["backup", "s3://bucket/x", "--list"]), b"")
    };
    list("AWS_REGION", "eu-west-1\n").ok();
    let headers: String = headers.try_iter().collect();
    assert!(headers.contains("Credential=tester/") && headers.contains("/eu-west-1/s3/"), "{headers}");
    for (name, value) in [
        ("AWS_ACCESS_KEY_ID", "hunter2\nx"),
        ("AWS_SECRET_ACCESS_KEY", "hunter2\nx"),
        ("AWS_SESSION_TOKEN", "hunter2\nx"),
        ("AWS_REGION", "eu west"),
        ("AWS_ENDPOINT_URL", &format!("{url} # hunter2")),
        ("AWS_ENDPOINT_URL", &format!("{url}999999")),
        ("AWS_ENDPOINT_URL", &url.replace("://", "://tester:hunter2@")),
        ("AWS_ENDPOINT_URL", &url.replace("http://", "")),
    ] {
        let refused = list(name, value);
        refused.failed(1, &[name]);
        assert!(!refused.stderr.contains("hunter2") && !refused.stderr.contains("panicked"), "{refused:?}");
    }
}
