//! Plays the cases that all languages share in the test host.

use std::panic::{AssertUnwindSafe, catch_unwind};

use statehouse_guest::TestHost;

/// Takes one step, and returns its result in the words of cases.txt.
fn play(host: &mut TestHost, step: &str) -> String {
    let answer = catch_unwind(AssertUnwindSafe(|| match step.split_once(' ').unwrap_or((step, "")) {
        ("apply", command) => Some(host.apply(command.as_bytes())),
        ("query", query) => Some(host.query(query.as_bytes())),
        ("events", "") => Some(Ok(host.events().len().to_string().into_bytes())),
        _ => None,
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

#[test]
fn the_shared_cases_pass() {
    let cases: Vec<_> = include_str!("../cases.txt").split("\ncase ").skip(1).collect();
    assert!(!cases.is_empty());
    for case in cases.into_iter().filter(|case| !case.contains("\nexcept rust:")) {
        let mut host = super::behaviour::TestHost::new();
        for (step, expected) in case.lines().filter_map(|line| line.split_once(" => ")) {
            let result = play(&mut host, step);
            match (result.strip_prefix("crashed"), expected.strip_prefix("crashed")) {
                (Some(reason), _) if case.contains("\nkeeps globals") && reason.contains("global") => break,
                (Some(reason), Some(text)) => assert!(reason.contains(text.trim()), "{step}: {reason}"),
                _ => assert_eq!(result, expected, "{step}"),
            }
        }
    }
}
