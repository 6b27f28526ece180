//! A deletion of more keys than one input can remove is one revision to every read.

mod model;

use model::Run;
use statehouse_kv::messages::*;
use statehouse_kv::{Call, Input, query};

const KEYS: i64 = 25_000;

fn key(number: i64) -> Vec<u8> {
    format!("k{number:05}").into()
}

fn put(run: &mut Run, number: i64, lease: i64) -> Vec<Event> {
    let request = PutRequest { key: key(number), value: b"v".into(), lease, ..Default::default() };
    run.accepted(Input::Command(&request.to_envelope())).1
}

fn count(run: &Run, key: Vec<u8>, range_end: &[u8], revision: i64) -> i64 {
    let request =
        RangeRequest { key, range_end: range_end.into(), revision, count_only: true, ..Default::default() };
    RangeRequest::answer(&query(&run.host, run.view(), &request.to_envelope()).unwrap()).unwrap().count
}

fn delete_from(number: i64) -> Vec<u8> {
    DeleteManyRequest { key: key(number), range_end: b"l".into(), is_unlimited: true }.to_envelope()
}

/// Ends the machine's timer, if it has one.
fn step(run: &mut Run) -> Option<Vec<Event>> {
    let lease = *run.host.leases.keys().next_back()?;
    let keys = run.host.end_lease(lease);
    Some(run.accepted(Input::LeaseEnded { lease, keys: &keys }).1)
}

#[test]
fn all_keys_end_at_one_revision_while_keys_return_and_leases_end() {
    let mut run = Run::default();
    let lease = run.host.grant_to_client(1_000);
    for number in 0..KEYS {
        put(&mut run, number, if number % 1_000 == 999 { lease as i64 } else { 0 });
    }
    let mut events = run.accepted(Input::Command(&delete_from(1))).1;
    let deleted = run.revision as i64;
    assert_eq!(count(&run, key(0), b"l", 0), 1);

    events.extend(put(&mut run, 20_000, 0));
    events.extend(put(&mut run, 24_000, 0));
    let keys = run.host.end_lease(lease);
    events.extend(run.accepted(Input::LeaseEnded { lease, keys: &keys }).1);
    events.extend(run.accepted(Input::Command(&delete_from(10_000))).1);
    let again = run.revision as i64;
    events.extend(put(&mut run, 24_000, 0));
    loop {
        let counts =
            [(deleted - 1, KEYS), (deleted, 1), (deleted + 1, 2), (again - 1, 3), (again, 1), (0, 2)];
        for (revision, keys) in counts {
            assert_eq!(
                count(&run, key(0), b"l", revision),
                keys,
                "at {revision}, with {} events",
                events.len()
            );
            assert_eq!(count(&run, key(KEYS - 2), b"", revision), i64::from(keys == KEYS));
        }
        let Some(more) = step(&mut run) else { break };
        events.extend(more);
    }

    let mut watched = std::collections::BTreeSet::from_iter((0..KEYS).map(key));
    for event in events {
        let key = event.kv.clone().unwrap().key;
        let is_news =
            if event.r#type() == EventType::Put { watched.insert(key) } else { watched.remove(&key) };
        assert!(is_news, "{event:?}");
    }
    assert_eq!(Vec::from_iter(watched), [key(0), key(24_000)]);
    assert_eq!(run.host.rows.keys().filter(|row| row[0] == b'c').count(), 2);
}

#[test]
fn a_store_of_release_0_6_0_keeps_the_limit_of_its_component() {
    let mut run = Run::default();
    run.host.rows.insert(b"m".to_vec(), vec![1 << 3, 2]);
    (0..10_001).for_each(|number| drop(put(&mut run, number, 0)));
    assert!(run.input(Input::Command(&delete_from(0))).unwrap_err().message.contains("10000"));
}
