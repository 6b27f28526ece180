//! Backups in buckets with another region, Object Lock or a lifecycle rule, and the loss of single objects.

use std::fs;
use std::time::SystemTime;

use super::encryption::key_file;
use super::mock_bucket::{Checksums, MockBucket};
use super::*;
use crate::harness::process::{Done, write_file};

const LOCATION: &str = "s3://bucket/cluster";

/// A node with the counter `sum`, a bucket, and a key.
struct Site {
    node: Node,
    bucket: MockBucket,
    key: String,
    root: tempfile::TempDir,
}

impl Site {
    fn start() -> Site {
        let root = directory();
        let node = with_counter(root.path(), "a", &[]);
        node.run(["apply", "sum", "4"]).ok();
        Site { node, bucket: MockBucket::start(), key: key_file(root.path(), "key"), root }
    }

    /// Restarts the node with a schedule.
    fn scheduled(self, options: &[&str]) -> Site {
        self.node.stop();
        let mut command = serve(self.root.path(), "a", &[&["--backup", LOCATION], options].concat());
        Site { node: Node::start(self.bucket.configure(&mut command)), ..self }
    }

    fn run(&self, arguments: &[&str]) -> Done {
        run_with(self.bucket.configure(&mut self.node.command(arguments)), b"")
    }

    fn back_up(&self, options: &[&str]) -> Done {
        self.run(&[&["backup", LOCATION, "--key-file", &self.key], options].concat())
    }

    #[track_caller]
    fn assert_restores_with(&self, key: &str) {
        self.run(&["restore", LOCATION, "--key-file", key, "--machine", "sum", "--as", "copy"]).ok();
        assert_eq!(self.node.run(["apply", "copy", "0"]).ok(), "4");
        self.node.run(["machine", "delete", "copy", "--yes"]).ok();
    }

    fn wait_for_backup(&self) {
        WAIT.until("there is a backup", || metric(&self.node, "backup_last_success_timestamp_seconds") > 0);
    }

    /// Waits until `doctor` fails, and returns its report.
    fn wait_for_doctor_to_fail(&self) -> Done {
        WAIT.until_some("doctor fails", || Some(self.node.run(["doctor"])).filter(|done| done.code == 1))
    }
}

#[test]
fn a_bucket_may_be_in_another_region_and_require_or_refuse_checksums() {
    let site = Site::start();
    for (region, checksums, refusals) in [
        (None, Checksums::Refused, 0),
        (None, Checksums::Required, 1),
        (Some("us-west-2"), Checksums::Optional, 1),
        (Some("us-west-2"), Checksums::Required, 2),
    ] {
        let mut contents = site.bucket.contents();
        (contents.region, contents.checksums, contents.refusals) = (region, checksums, 0);
        drop(contents);

        site.back_up(&["--keep", "1"]).ok();
        assert_eq!(site.bucket.contents().refusals, refusals, "a program learns each habit once");
        assert_eq!(site.bucket.names_with(".manifest").len(), 1);
        assert_eq!(site.bucket.names_with("locks/"), [""; 0]);
    }
    site.assert_restores_with(&site.key);
}

#[test]
fn a_lifecycle_rule_takes_nothing_from_the_backups_that_it_keeps() {
    let site = Site::start();
    let spare = key_file(site.root.path(), "spare");
    site.back_up(&[]).ok();
    site.back_up(&["--add-key", &spare]).ok();

    // The machine and its module never change, so all backups share the chunks of the first.
    site.bucket.pass_days(2, 3);
    assert_eq!(site.back_up(&["--json"]).json()["added_bytes"], 0);
    site.bucket.pass_days(2, 3);

    assert_eq!(site.bucket.names_with(".manifest").len(), 1);
    site.back_up(&["--verify"]).ok();
    site.assert_restores_with(&spare);
}

#[test]
fn a_schedule_renews_the_old_files_of_a_directory_and_leaves_young_ones_alone() {
    let root = directory();
    let location = path(root.path(), "backups");
    let _node = with_counter(root.path(), "a", &["--backup", &location, "--backup-every=1s"]);
    WAIT.until("the state and the module are saved", || files(&format!("{location}/chunks")).len() > 1);
    let written = |file: &str| fs::metadata(file).unwrap().modified().unwrap();
    let make_older = |file: &str, hours: u64| {
        let time = SystemTime::now() - Duration::from_secs(hours * 3_600);
        fs::File::open(file).unwrap().set_modified(time).unwrap();
        written(file)
    };

    let chunks = files(&format!("{location}/chunks"));
    let young = make_older(&chunks[0], 23);
    let module = chunks.last().unwrap();
    make_older(module, 25);
    WAIT.until("the old chunk is renewed", || written(module) > young);
    assert_eq!(written(&chunks[0]), young);
}

#[test]
fn either_object_of_a_key_opens_the_location_and_a_removed_key_has_none() {
    let site = Site::start();
    site.back_up(&[]).ok();
    let objects = site.bucket.names_with(".key");
    assert_eq!(objects.len(), 2);

    for name in &objects {
        site.bucket.contents().objects.remove(name);
        site.back_up(&["--verify"]).ok();
        site.back_up(&[]).ok();
        site.bucket.contents().objects.get_mut(name).unwrap().0.truncate(50);
        site.back_up(&["--verify"]).ok();
        site.back_up(&[]).ok();
        assert_eq!(site.bucket.contents().objects[name].0.len(), 97);
    }

    let next = key_file(site.root.path(), "next");
    let id = site.back_up(&["--list", "--json"]).json()["given_key"].as_str().unwrap().to_owned();
    site.back_up(&["--add-key", &next]).ok();
    site.run(&["backup", LOCATION, "--key-file", &next, "--remove-key", &id]).ok();
    site.run(&["backup", LOCATION, "--key-file", &next]).ok();
    assert_eq!(site.bucket.names_with(&id), [""; 0]);
    site.back_up(&["--list"]).failed(1, &["does not open"]);
}

#[test]
fn a_node_puts_a_lost_data_key_back_and_doctor_fails_once_nobody_has_it() {
    let site = Site::start();
    let key = site.key.clone();
    let options = ["--backup-key-file", &key, "--backup-every=1s"];
    let site = site.scheduled(&options);
    site.wait_for_backup();
    let first = site.bucket.names_with(".manifest").remove(0);

    site.bucket.lose(".key");
    WAIT.until("the key is back", || site.bucket.names_with(".key").len() == 2);
    assert_eq!(site.bucket.names_with(".manifest")[0], first);
    site.back_up(&["--verify"]).ok();

    // A bucket that cannot be read proves no loss.
    site.bucket.contents().is_down = true;
    WAIT.until("backups fail again and again", || metric(&site.node, "backup_failures_total") > 2);
    assert!(site.node.run(["doctor"]).ok().contains("AccessDenied"));

    site.bucket.lose(".key");
    site.bucket.lose("locks/");
    let site = site.scheduled(&options);
    site.bucket.contents().is_down = false;
    let report = site.wait_for_doctor_to_fail();
    assert!(
        report.text().contains("no backup can be restored") && report.text().contains("ID.key"),
        "{report:?}"
    );
    site.run(&["backup", LOCATION]).failed(1, &["needs a key"]);
}

#[test]
fn doctor_fails_while_all_backups_lack_a_chunk() {
    let site = Site::start();
    let key = site.key.clone();
    site.back_up(&[]).ok();
    site.bucket.lose(&site.bucket.names_with("chunks/")[0]);

    let site = site.scheduled(&["--backup-key-file", &key]);
    let report = site.wait_for_doctor_to_fail();
    assert!(report.text().contains(&format!("statehouse backup {LOCATION}")), "{report:?}");
}

#[test]
fn a_new_location_needs_a_key_or_a_choice_against_one() {
    let site = Site::start();
    site.run(&["backup", LOCATION]).failed(1, &["needs a key", "--key-file", "--unencrypted"]);
    site.back_up(&["--unencrypted"]).failed(2, &["--unencrypted"]);
    let site = site.scheduled(&["--backup-every=1s"]);
    WAIT.until("doctor names the remedy", || {
        site.wait_for_doctor_to_fail().text().contains("--backup-unencrypted")
    });
    assert_eq!(site.bucket.names_with("backups/"), [""; 0]);
    assert_eq!(site.bucket.names_with("chunks/"), [""; 0]);

    // From its first backup on, the location needs no option.
    site.run(&["backup", LOCATION, "--unencrypted"]).ok();
    site.run(&["backup", LOCATION]).ok();
    site.wait_for_backup();
    WAIT.until("doctor is content", || site.node.run(["doctor"]).code == 0);

    site.bucket.contents().is_down = true;
    let settings =
        write_file(site.root.path(), "node.toml", "[backup]\nunencrypted = true\nevery_ms = 1000\n");
    let site = site.scheduled(&["--config", &settings]);
    site.bucket.lose("");
    site.bucket.contents().is_down = false;
    site.wait_for_backup();
}
