//! Plays the lines of `tests/typed/market_cases.py` in the test host. The program's name selects the machine.

#[path = "market-before/src/lib.rs"]
mod before;
#[path = "market/src/lib.rs"]
mod present;

use std::fmt::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};

use statehouse_guest::{Answer, Change, Store, Stored, TestHost, View};

/// Stores the rows of a line `load`.
struct Loader;

impl Stored for Loader {
    fn command(_: &Change, store: &mut Store, row: &[u8]) -> Answer {
        let byte = |digits| u8::from_str_radix(str::from_utf8(digits).unwrap(), 16).unwrap();
        let parts: Vec<Vec<u8>> =
            row.split(|each| *each == b':').map(|hex| hex.chunks(2).map(byte).collect()).collect();
        store.set(&parts[0], &parts[1]);
        Ok(Vec::new())
    }

    fn query(_: &View, _: &Store, _: &[u8]) -> Answer {
        unreachable!()
    }
}

fn hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    bytes.iter().for_each(|byte| write!(text, "{byte:02x}").unwrap());
    text
}

fn play<M: Stored + 'static>(host: &mut TestHost, line: &str) -> Answer {
    host.set_user(line.starts_with("operator ").then_some("\u{1}tables"));
    let line = line.trim_start_matches("operator ");
    match line.split_once(' ').unwrap_or((line, "")) {
        ("create", _) => *host = TestHost::stored::<M>(b"")?,
        ("load", rows) => {
            let mut loader = TestHost::stored::<Loader>(b"")?;
            loader.set_checks_globals(false);
            rows.split_whitespace().try_for_each(|row| loader.apply(row.as_bytes()).map(drop))?;
            host.restore(&loader.snapshot());
        }
        ("upgrade", _) => drop(host.upgrade_stored::<M>(b"")?),
        ("apply", command) => return host.apply(command.as_bytes()),
        ("query", query) => return host.query(query.as_bytes()),
        ("step", _) => {
            let Some(id) = host.outbox().first().map(|timer| timer.id) else { return Ok("idle".into()) };
            host.fire_timer(id);
            assert_eq!(host.outbox().iter().find(|timer| timer.id == id), None);
        }
        ("rows", _) => {
            let rows: Vec<_> = host.pairs().iter().map(|(key, value)| hex(key) + ":" + &hex(value)).collect();
            return Ok(rows.join(" ").into());
        }
        (verb, _) => panic!("{verb} is unknown"),
    }
    Ok("ok".into())
}

fn serve<M: Stored + 'static>() {
    let mut host = TestHost::stored::<M>(b"").unwrap();
    std::panic::set_hook(Box::new(|panic| println!("= crashed {}", panic.to_string().replace('\n', " "))));
    for line in std::io::stdin().lines().map(Result::unwrap) {
        match catch_unwind(AssertUnwindSafe(|| play::<M>(&mut host, &line))) {
            Ok(Ok(answer)) => println!("= {}", String::from_utf8_lossy(&answer)),
            Ok(Err(refusal)) => println!("= refused {} {}", refusal.code, refusal.message),
            Err(_) => {}
        }
    }
}

fn main() {
    if std::env::args().next().is_some_and(|name| name.ends_with("before")) {
        serve::<before::market::Machine>();
    } else {
        serve::<present::market::Machine>();
    }
}
