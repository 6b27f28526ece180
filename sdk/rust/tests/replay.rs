//! Tests the player of replay files.

#![cfg(feature = "typed")]

use std::path::PathBuf;

use statehouse_guest::typed::{Context, EndedLease, Table, machine};
use statehouse_guest::{Replay, TestHost};

const FILE: &str = include_str!("replay.jsonl");
const ACCOUNTS: Table<String, i32> = Table::new("accounts");

#[machine]
mod bank {
    use super::*;

    #[command]
    fn add(ctx: &Context, account: &str, amount: i32) -> Result<i32, i32> {
        assert!(amount != 666, "a rare amount");
        let balance = ACCOUNTS.get(ctx, account).unwrap_or(0);
        ACCOUNTS.set(ctx, account, balance + amount);
        if balance + amount < 0 { Err(balance) } else { Ok(balance + amount) }
    }

    #[task]
    fn context(ctx: &Context) -> String {
        let (user, timer, left) = (ctx.user().unwrap(), ctx.timer().unwrap(), ctx.remaining(3).unwrap());
        let user = format!("{user}/{}/{}", ctx.roles()[0], ctx.claim::<u8>("age").unwrap());
        format!("{} {} {user} {timer} {}", ctx.index(), ctx.time_ms(), left.as_millis())
    }

    #[lease_ended]
    fn close(ctx: &Context, lease: EndedLease) {
        lease.keys.iter().for_each(|key| ACCOUNTS.delete(ctx, key));
    }
}

fn saved(name: &str, contents: impl AsRef<[u8]>) -> PathBuf {
    let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("replay {name}.jsonl"));
    std::fs::write(&path, contents).unwrap();
    path
}

#[test]
fn a_test_goes_on_with_the_state_after_the_inputs() {
    let mut bank = bank::TestHost::from_replay("tests/replay.jsonl");
    assert_eq!((bank.time_ms(), bank.leases(), bank.grant(1)), (5_000, vec![], 4));
    assert_eq!((bank.add("ann", 1), bank.add("bob", 1), bank.add("yan", 1)), (Ok(106), Ok(14), Ok(1)));
    let rest: Vec<_> = bank.view(|view| ACCOUNTS.iter(view).start("x").collect());
    assert_eq!(rest, [("yan".to_owned(), 1)]);
}

#[test]
fn files_may_have_a_bom_crlf_blank_lines_and_unknown_parts() {
    let file =
        FILE.replace("{\"end\"", "{\"later\":1}\n{\"end\"").replace("\"offset\"", "\"new\": [], \"offset\"");
    let file = format!("\u{feff}{}", file.trim_end().replace('\n', "\r\n \r\n"));
    assert_eq!(bank::TestHost::from_replay(saved("windows", file)).add("ann", 0), Ok(105));
}

#[test]
fn failures_name_the_line_and_the_cause() {
    let utf16: Vec<u8> = format!("\u{feff}{FILE}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let edited = |old, new| FILE.replace(old, new).into_bytes();
    for (file, expected) in [
        (
            edited(":13}", ":666}"),
            r#"line 12: the command {"add":{"account":"bob","amount":666}} at index 43"#,
        ),
        (edited(":13}", ":666}"), "crashed: a rare amount"),
        (edited("105.0", "104"), "was answered with 105, but in production it was answered with 104"),
        (
            edited("\"code\":1", "\"code\":2"),
            "was refused with 1: 0, but in production it was refused with 2",
        ),
        (edited("\"ok\":\"null\"", "\"ok\":\"1\""), "The input at index 43 crashed in production"),
        (
            edited("state-full", "exhausted"),
            r#"the key "accounts\x00eve\x00\x01", which the replay file lacks"#,
        ),
        (edited("{\"end\":{\"inputs\":6}}", ""), "the file is cut off"),
        (FILE.as_bytes()[..FILE.len() - 30].to_vec(), "line 13 is not JSON"),
        (edited("\"inputs\":6", "\"inputs\":7"), "has 6 inputs, but its line `end` says 7"),
        (edited("\"format\":1", "\"format\":2"), "has format 2"),
        (edited("stored", "resident"), "`statehouse module run`"),
        (edited("AAE=", "AA!="), "line 3: the field `key` has an invalid value"),
        (Vec::new(), "not a file of `statehouse machine replay`"),
        (utf16, "save it as UTF-8"),
    ] {
        let error = TestHost::replay::<bank::Machine>(saved("bad", file)).err().expect(expected);
        assert!(error.contains("replay bad.jsonl: ") && error.contains(expected), "{error}");
    }
}

#[test]
fn outcomes_can_be_ignored_but_crashes_cannot() {
    let play = |file| TestHost::replay::<bank::Machine>(Replay::new(saved("other", file)).ignore_outcomes());
    assert!(play(FILE.replace("105.0", "104")).is_ok());
    assert!(play(FILE.replace(":13}", ":666}")).is_err());
}

#[test]
#[should_panic(expected = "write the file with `statehouse machine replay --all-rows`")]
fn a_scan_beyond_the_files_spans_is_an_error() {
    bank::TestHost::from_replay("tests/replay.jsonl").view(|view| ACCOUNTS.iter(view).rev().count());
}
