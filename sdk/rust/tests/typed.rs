//! Tests the typed layer: tables, dispatch, hooks, events, leases and the description.

#![cfg(feature = "typed")]

use std::time::Duration;

use statehouse_guest::typed::{Context, EndedLease, Table, Type, View, machine};

const SCORES: Table<(String, i32, bool), u8> = Table::new("scores");
const NOTES: Table<u32, String> = Table::new("notes");
/// Its name begins with that of another table.
const NOTES_2: Table<u32, String> = Table::new("notes2");
const OWNER: Table<(), Option<String>> = Table::new("owner");

#[derive(Debug, PartialEq, Type)]
enum Failure {
    /// Has a record.
    Long { text: String },
}

#[derive(Debug, PartialEq, Type)]
enum Change {
    Rang(u64),
    TimedOut,
}

#[derive(Debug, PartialEq, Type)]
struct Note {
    r#type: u8,
}

#[derive(Debug, PartialEq, Type)]
struct Byte(u8);

#[machine]
mod first {
    use super::*;

    #[init]
    fn start(ctx: &Context, notes: u32, size: Option<u32>) -> Result<(), String> {
        OWNER.set(ctx, (), ctx.user());
        NOTES_2.set(ctx, 0, String::new());
        (0..notes).for_each(|key| NOTES.set(ctx, key, "x".repeat(size.unwrap_or(1) as usize)));
        if notes == 13 { Err("unlucky".into()) } else { Ok(()) }
    }

    #[command]
    fn score(ctx: &Context, player: &str, round: i32) {
        SCORES.set(ctx, (player, round, true), 1);
    }

    #[command]
    fn ring(ctx: &Context<Change>, key: &str, error: Option<String>) -> Result<u64, Failure> {
        NOTES.set(ctx, 7, key.to_owned());
        ctx.emit_keyed(key, Change::Rang(ctx.time_ms()));
        let lease = ctx.grant(Duration::from_secs(1)).unwrap();
        error.map_or(Ok(lease), |text| Err(Failure::Long { text }))
    }

    #[query]
    fn note(_: &View, from: &Note, bytes: &[Byte]) -> (u8, Vec<Byte>) {
        (from.r#type, bytes.iter().map(|byte| Byte(byte.0)).collect())
    }

    #[query]
    fn events(view: &View) -> Option<String> {
        view.user()
    }

    #[lease_ended]
    fn time_out(ctx: &Context<Change>, _: EndedLease) {
        ctx.emit(Change::TimedOut);
    }
}

#[machine]
mod second {
    use super::*;

    #[upgrade]
    fn keep(ctx: &Context, below: u32) -> Result<(), ()> {
        NOTES.iter(ctx).start(below).for_each(|(key, _)| NOTES.delete(ctx, key));
        if below == 0 { Err(()) } else { Ok(()) }
    }
}

fn keys(rows: impl IntoIterator<Item = (u32, String)>) -> Vec<u32> {
    rows.into_iter().map(|(key, _)| key).collect()
}

#[test]
fn iterators_page_through_a_table_from_both_ends() {
    // In the second case, a scan ends early because of its size in bytes.
    for (count, size) in [(3_000, 1), (30, 300_000)] {
        first::TestHost::new(count, Some(size)).view(|view| {
            assert_eq!(keys(NOTES.iter(view)), Vec::from_iter(0..count));
            assert_eq!(keys(NOTES.iter(view).rev()), Vec::from_iter((0..count).rev()));
            assert_eq!(keys(NOTES.page(view, Some(4), 20)), Vec::from_iter(5..25));
            let (mut rows, mut expected) = (NOTES.iter(view).map(|row| row.0), 0..count);
            for _ in 0..count {
                assert_eq!((rows.next(), rows.next_back()), (expected.next(), expected.next_back()));
            }
        });
    }
}

#[test]
fn bounds_narrow_an_iterator() {
    first::TestHost::new(10, None).view(|view| {
        assert_eq!(keys(NOTES.iter(view).start(2).end(5).rev()), [4, 3, 2]);
        assert_eq!(keys(NOTES.iter(view).after(7).start(2)), [8, 9]);
        assert_eq!(keys(NOTES.iter(view).start(5).end(2)), [0_u32; 0]);
        assert_eq!(keys(NOTES.page(view, None, 0)), [0_u32; 0]);
        let mut begun = NOTES.iter(view);
        begun.next();
        assert_eq!(keys(begun.end(3)), [1, 2]);
        assert!(NOTES.contains(view, 9) && !NOTES.contains(view, 10));
    });
}

#[test]
fn tuple_keys_sort_by_element_and_select_by_prefix() {
    let mut host = first::TestHost::new(0, None);
    for (player, round) in [("a", 1), ("a\0", 0), ("ab", 0), ("a", -1), ("a", 255), ("", 0)] {
        host.score(player, round);
    }
    host.view(|view| {
        assert_eq!(Vec::from_iter(SCORES.iter(view).prefix("a").map(|(key, _)| key.1)), [-1, 1, 255]);
        assert_eq!(SCORES.iter(view).prefix(("a", 255)).count(), 1);
        assert_eq!(SCORES.iter(view).last(), Some((("ab".into(), 0, true), 1)));
    });
}

#[test]
fn rows_have_the_bytes_that_all_languages_share() {
    let pairs = first::TestHost::new(2, None).pairs();
    assert_eq!(pairs[1], (b"notes\0\0\0\0\0\0\0\0\x01".to_vec(), br#""x""#.to_vec()));
}

#[test]
#[should_panic(expected = r#"cannot read a value of the table "notes": expected u8, found "x""#)]
fn a_row_of_another_type_panics_with_the_name_of_its_table() {
    first::TestHost::new(1, None).view(|view| Table::<u32, u8>::new("notes").get(view, 0));
}

#[test]
fn an_error_undoes_writes_events_and_leases() {
    let mut host = first::TestHost::new(0, None);
    assert_eq!(host.ring("a", Some("no".into())), Err(Failure::Long { text: "no".into() }));
    assert_eq!((host.view(|view| NOTES.get(view, 7)), host.events(), host.leases()), (None, vec![], vec![]));
}

#[test]
#[should_panic(expected = "the limit is 4096")]
fn an_error_over_the_limit_panics() {
    let _ = first::TestHost::new(0, None).ring("a", Some("x".repeat(4_096)));
}

#[test]
fn events_have_keys_and_leases_end_by_the_clock() {
    let mut host = first::TestHost::new(0, None);
    let (now, lease) = (host.time_ms(), host.ring("", None).unwrap());
    host.advance(999);
    assert_eq!(host.view(|view| view.remaining(lease)), Some(Duration::from_millis(1)));
    host.advance(1);
    let expected = [("rang".into(), Change::Rang(now)), ("timed-out".into(), Change::TimedOut)];
    assert_eq!(host.keyed_events(), expected);
}

#[test]
fn hooks_get_arguments_and_the_user_and_may_fail() {
    assert_eq!(first::TestHost::create(None, 13, None).err(), Some("unlucky".into()));
    let mut host = first::TestHost::create(Some("ann"), 100, None).unwrap();
    host.set_user(Some("bob"));
    assert_eq!(host.view(|view| OWNER.get(view, ())), Some(Some("ann".into())));
    assert_eq!(host.events_(), Some("bob".into()));
    assert!(second::TestHost::upgrade_from(&host, 0).is_err());
    let upgraded = second::TestHost::upgrade_from(&host, 2).unwrap();
    assert_eq!(upgraded.view(|view| keys(NOTES.iter(view))), [0, 1]);
}

#[test]
fn a_missing_hook_accepts_only_empty_arguments() {
    let create = |json: &str| statehouse_guest::TestHost::stored::<second::Machine>(json.as_bytes()).err();
    assert_eq!((create(""), create("{}")), (None, None));
    for json in ["5", r#"{"a":1}"#, "{}{}"] {
        assert_eq!(create(json).map(|refusal| refusal.code), Some(2), "{json}");
    }
}

#[test]
fn bad_calls_name_their_first_mistake() {
    let mut host = first::TestHost::new(0, None);
    let long = format!(r#"{{"{}":{{}}}}"#, "é".repeat(5_000));
    let cases: [(&[u8], &str); 9] = [
        (b"", "found the end of the JSON"),
        (b"\xef\xbb\xbf{}", "found \\ufeff"),
        (b"\xff\xfe{\0", "must be UTF-8"),
        (long.as_bytes(), "(commands: score, ring; queries: note, events)"),
        (br#"{"note":{}}"#, r#"unknown command "note""#),
        (br#"{"score":{"round":1}}"#, "score: player: missing field: expected string"),
        (br#"{"score":{"player":"a","round":1,"round":1}}"#, "round: duplicate field"),
        (
            br#"{"score":{"player":"a","round":1,"x":1}}"#,
            r#"unknown field "x": expected one of player, round"#,
        ),
        (br#"{"score":{"player":"a","round":1},"score":{}}"#, "expected `}` after the arguments"),
    ];
    for (command, expected) in cases {
        let refusal = host.apply(command).unwrap_err();
        assert!(refusal.code == 2 && refusal.message.contains(expected), "{refusal}");
    }
    assert_eq!(host.view(|view| SCORES.iter(view).count()), 0);
}

#[test]
fn a_newtype_is_encoded_as_its_field() {
    let host = first::TestHost::new(0, None);
    assert_eq!(host.query(br#"{"note":{"from":{"type":1},"bytes":"AP8="}}"#).unwrap(), br#"[1,"AP8="]"#);
    assert_eq!(host.note(&Note { r#type: 2 }, &[Byte(3)]), (2, vec![Byte(3)]));
}

#[test]
fn the_machine_describes_itself() {
    let wit =
        String::from_utf8(first::TestHost::new(0, None).query(br#"{"$describe":{}}"#).unwrap()).unwrap();
    for part in [
        "  /// Has a record.\n  record failure-long {\n    text: string,\n  }",
        "variant event {\n    rang(u64),\n    timed-out,\n  }",
        "use types.{note as note-type};\n  note: func(%from: note-type, bytes: list<u8>)",
        "init: func(notes: u32, size: option<u32>) -> result<_, string>;",
    ] {
        assert!(wit.contains(part), "{part} is not in:\n{wit}");
    }
}

#[test]
#[should_panic(expected = "two types are called `note`")]
fn two_types_with_one_name_are_refused() {
    #[machine]
    mod clash {
        #[derive(super::Type)]
        pub struct Note {}

        #[query]
        fn both(_: &super::View, _mine: Note, _other: &crate::Note) {}
    }
    clash::TestHost::new();
}
