//! Plays the cases that all languages share in the test host.

use std::panic::{AssertUnwindSafe, catch_unwind};

use statehouse_guest::TestHost;

/// Takes a step that calls no function.
fn act(host: &mut TestHost, verb: &str, number: u64) -> Option<String> {
    let known = |exists| if exists { "ok" } else { "unknown" }.to_owned();
    Some(match verb {
        "events" => host.events().len().to_string(),
        "advance" => {
            host.advance(number);
            "ok".into()
        }
        "grant" => host.grant(number).to_string(),
        "renew" => known(host.renew(number)),
        "revoke" => known(host.revoke(number).is_some()),
        "outbox" => {
            let entries = host.outbox().into_iter().map(|entry| match entry.is_failed {
                true => format!("{}:failed", entry.id),
                false => format!("{}:{}", entry.id, entry.attempts),
            });
            format!("[{}]", entries.collect::<Vec<_>>().join(" "))
        }
        _ => return None,
    })
}

/// Takes one step, and returns its result in the words of cases.txt.
fn play(host: &mut TestHost, step: &str) -> String {
    let answer = catch_unwind(AssertUnwindSafe(|| match step.split_once(' ').unwrap_or((step, "")) {
        ("apply", command) => Some(host.apply(command.as_bytes())),
        ("query", query) => Some(host.query(query.as_bytes())),
        ("user" | "settle", _) => {
            host.play(step);
            Some(Ok("ok".into()))
        }
        (verb, number) => Some(Ok(act(host, verb, number.parse().unwrap_or(0))?.into_bytes())),
    }));
    match answer.map(|answer| answer.expect("the step is unknown")) {
        Ok(Ok(json)) => String::from_utf8(json).unwrap(),
        Ok(Err(refusal)) => format!("refused {} {}", refusal.code, refusal.message),
        Err(panic) => {
            let reason = panic.downcast_ref::<String>().map(String::as_str);
            format!("crashed {}", reason.or(panic.downcast_ref().copied()).unwrap())
        }
    }
}

fn next_cursor(answer: &str) -> Option<String> {
    answer.split_once(r#""next":""#)?.1.split(['~', '"']).next().map(String::from)
}

fn with_cursors(text: &str, cursors: &[(String, String)]) -> String {
    cursors.iter().fold(text.into(), |text, (name, cursor)| text.replace(name, cursor))
}

#[test]
fn the_shared_cases_pass() {
    let files = [include_str!("../cases.txt"), include_str!("../host.txt")];
    let cases: Vec<_> = files.iter().flat_map(|file| file.split("\ncase ").skip(1)).collect();
    assert!(!cases.is_empty());
    for case in cases.into_iter().filter(|case| !case.contains("\nexcept rust:")) {
        let mut host = super::behaviour::TestHost::new();
        let mut cursors = Vec::new();
        for (step, expected) in case.lines().filter_map(|line| line.split_once(" => ")) {
            let result = play(&mut host, &with_cursors(step, &cursors));
            cursors.extend(next_cursor(expected).zip(next_cursor(&result)));
            let expected = with_cursors(expected, &cursors);
            match (result.strip_prefix("crashed"), expected.strip_prefix("crashed")) {
                (Some(reason), _) if case.contains("\nkeeps globals") && reason.contains("global") => break,
                (Some(reason), Some(text)) => assert!(reason.contains(text.trim()), "{step}: {reason}"),
                _ => assert_eq!(result, expected, "{step}"),
            }
        }
    }
}
