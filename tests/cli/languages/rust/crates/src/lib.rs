//! A machine that uses popular crates. A command is a word and its argument.

use std::collections::BTreeSet;

use statehouse_guest::{Answer, Change, Store, Stored, View};

#[cfg(not(users_flag))]
compile_error!("the user's flags did not reach the compiler");

struct Crates;

impl Stored for Crates {
    fn command(_: &Change, _: &mut Store, command: &[u8]) -> Answer {
        let (word, argument) = std::str::from_utf8(command).unwrap().split_once(' ').unwrap();
        Ok(run(word, argument).into_bytes())
    }

    fn query(_: &View, _: &Store, _: &[u8]) -> Answer {
        Ok(Vec::new())
    }
}

statehouse_guest::stored!(Crates);

fn run(word: &str, argument: &str) -> String {
    match word {
        "json" => serde_json::from_str::<serde_json::Value>(argument).unwrap().to_string(),
        "regex" => regex::Regex::new("([a-z]+)@([a-z]+)").unwrap().replace(argument, "$2 of $1").into(),
        "berlin" => {
            let time = chrono::DateTime::parse_from_rfc3339(argument).unwrap();
            time.with_timezone(&chrono_tz::Europe::Berlin).format("%H:%M %Z").to_string()
        }
        "decimal" => {
            (argument.parse::<rust_decimal::Decimal>().unwrap() * rust_decimal::Decimal::TEN).to_string()
        }
        "distinct" => {
            let numbers = (0..argument.parse().unwrap()).flat_map(|_: u8| draw());
            numbers.collect::<BTreeSet<u64>>().len().to_string()
        }
        _ => panic!("unknown command {word}"),
    }
}

/// Draws a number through each version of `getrandom`, and one through `uuid`.
fn draw() -> [u64; 4] {
    [
        rand08::RngCore::next_u64(&mut rand08::rngs::OsRng),
        rand09::TryRngCore::try_next_u64(&mut rand09::rngs::OsRng).unwrap(),
        rand::TryRng::try_next_u64(&mut rand::rngs::SysRng).unwrap(),
        uuid::Uuid::new_v4().as_u64_pair().0,
    ]
}
