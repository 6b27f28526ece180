//! Tests of the repository without a cluster. `tests/cli/operations` has whole backups and restores.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::lock::locked;
use super::repository::{SegmentName, manifest_object};
use super::*;
use crate::id::Index;
use crate::machine::batch::AppliedState;
use crate::messages::backup::{ArchivedEntry, LogSegment, SavedMachine};

fn repository() -> (tempfile::TempDir, Repository) {
    let directory = tempfile::tempdir().unwrap();
    let repository = Repository::open(directory.path().to_str().unwrap()).unwrap();
    (directory, repository)
}

/// A backup at `time_ms` whose only machine has that number as its index.
fn backup(cluster: u64, time_ms: u64) -> Manifest {
    let head_row = AppliedState { index: Index(time_ms), ..AppliedState::default() }.encode().into();
    let machine = SavedMachine { name: "kv".into(), group: 1, head: head_row, ..SavedMachine::default() };
    Manifest { cluster, time_ms, machines: vec![machine], ..Manifest::default() }
}

async fn prune(repository: &Repository, newest: &Manifest, keep: usize) {
    let pruned = locked(&repository.objects, ("write", 0), Box::pin(repository.prune(newest, keep))).await;
    assert_eq!(pruned.unwrap(), None);
}

/// Stores backups, and segments of the machine of cluster 1 with their first and last indexes.
async fn fill(repository: &Repository, backups: &[Manifest], segments: &[(u64, u64)]) {
    for backup in backups {
        repository.objects.put(&manifest_object(&backup.id()), backup.encode_to_vec().into()).await.unwrap();
    }
    for &(first, last) in segments {
        let entries =
            (first..=last).map(|index| ArchivedEntry { index, ..ArchivedEntry::default() }).collect();
        let name = SegmentName { cluster: 1, group: 1, first, last, is_tail: false }.object();
        repository.objects.put(&name, LogSegment { entries }.encode_to_vec().into()).await.unwrap();
    }
}

#[tokio::test]
async fn a_backup_of_one_machine_keeps_the_log_only_if_it_has_an_archive() {
    for (archives_log, kept) in [(false, 1), (true, 2)] {
        let (_directory, repository) = repository();
        let single = Manifest { only: "kv".into(), wall_ms: 5, archives_log, ..backup(1, 5) };
        fill(&repository, &[single, backup(1, 20)], &[(6, 20), (21, 25)]).await;
        prune(&repository, &backup(1, 20), 1).await;
        assert_eq!(repository.segments().await.unwrap().len(), kept);
        assert_eq!(repository.backups().await.unwrap().len(), 2);
    }
}

#[tokio::test]
async fn without_coverage_a_hole_in_the_log_is_damage_unless_a_backup_ends_it() {
    let (_directory, repository) = repository();
    fill(&repository, &[backup(1, 10), backup(1, 20)], &[(11, 12), (21, 22)]).await;
    assert!(repository.verify(&|_, _| ()).await.unwrap().is_empty());
    fill(&repository, &[], &[(25, 26)]).await;
    let errors = repository.verify(&|_, _| ()).await.unwrap();
    assert!(errors.len() == 1 && errors[0].to_string().contains("after index 22"), "{errors:?}");

    let (_directory, repository) = self::repository();
    let later_release = Manifest { wall_ms: 10, archives_log: true, ..backup(1, 10) };
    fill(&repository, &[later_release], &[(11, 12), (15, 16)]).await;
    assert_eq!(repository.verify(&|_, _| ()).await.unwrap().len(), 1);
}

#[tokio::test]
async fn pruning_keeps_other_clusters_and_the_log_after_the_oldest_backup() {
    let (_directory, repository) = repository();
    let interim = |time_ms| Manifest { interim: true, ..backup(1, time_ms) };
    let backups = [backup(2, 5), backup(1, 10), interim(15), backup(1, 20), interim(25), backup(1, 30)];
    fill(&repository, &backups, &[]).await;
    let segments = [(1, 11, 20), (1, 19, 21), (2, 6, 7)].map(|(cluster, first, last)| SegmentName {
        cluster,
        group: 1,
        first,
        last,
        is_tail: false,
    });
    for name in segments {
        repository.objects.put(&name.object(), Bytes::new()).await.unwrap();
    }
    prune(&repository, &backup(1, 30), 2).await;
    let kept: Vec<u64> = repository.backups().await.unwrap().iter().map(|backup| backup.time_ms).collect();
    assert_eq!(kept, [5, 20, 25, 30]);
    assert_eq!(repository.segments().await.unwrap(), segments[1..]);
}

#[test]
fn a_restore_starts_from_the_newest_backup_that_fits() {
    let (_directory, repository) = repository();
    let backups = [backup(1, 10), backup(1, 20), Manifest { only: "kv".into(), ..backup(1, 30) }];
    let chosen = |point, machine: Option<&str>| {
        let options = RestoreOptions {
            point,
            machine: machine.map(|name| (name.into(), "new".into())),
            ..RestoreOptions::default()
        };
        options.choose(&repository, &backups).ok().map(|backup| backup.time_ms)
    };
    assert_eq!(chosen(RestorePoint::Latest, None), Some(20));
    assert_eq!(chosen(RestorePoint::Latest, Some("kv")), Some(30));
    assert_eq!(chosen(RestorePoint::Latest, Some("other")), None);
    assert_eq!(chosen(RestorePoint::Time(19), None), Some(10));
    assert_eq!(chosen(RestorePoint::Index(20), Some("kv")), Some(20));
    assert_eq!(chosen(RestorePoint::Backup("19700101T000000.010Z".into()), None), Some(10));
    let newer = [Manifest { cluster_version: u64::MAX, ..backup(1, 10) }];
    assert!(matches!(
        RestoreOptions::default().choose(&repository, &newer),
        Err(Error::FailedPrecondition(_))
    ));
}

#[tokio::test]
async fn one_writer_works_at_a_time_and_a_stale_lock_is_ignored() {
    let (directory, repository) = repository();
    repository.objects.put("locks/write/00000000000000ff", Bytes::new()).await.unwrap();
    let killed = std::fs::File::open(directory.path().join("locks/write/00000000000000ff")).unwrap();
    killed.set_modified(std::time::SystemTime::now() - Duration::from_secs(70)).unwrap();
    let working = AtomicU32::new(0);
    let work = || async {
        assert_eq!(working.fetch_add(1, Ordering::SeqCst), 0);
        tokio::time::sleep(Duration::from_millis(100)).await;
        Ok(working.fetch_sub(1, Ordering::SeqCst))
    };
    let writers = (0..4).map(|holder| locked(&repository.objects, ("write", holder), Box::pin(work())));
    futures_util::future::try_join_all(writers).await.unwrap();
    assert_eq!(repository.objects.list("locks").await.unwrap(), []);
}
