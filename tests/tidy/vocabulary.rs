//! Keeps one vocabulary in identifiers: refuses retired words, and variables that are named after the former
//! names of their types.
//!
//! `guests` and `sdk` are not checked, because any change of their source changes the committed components.

use super::rules::{Finding, words};
use super::source::Source;

/// Words that no identifier may contain, with their replacements.
const RETIRED: &[(&[&str], &str)] = &[
    (&["told", "untold"], "name the value: reply, response, error, message"),
    (&["tell", "tells", "telling"], "name the action: send, report, notify, print"),
    (&["who", "whom", "whoever", "what"], "use the noun"),
    (&["patience", "patient"], "use timeout"),
    (&["loyal", "loyalty"], "use vote promise"),
    (&["news"], "use commit broadcast, or name the change"),
    (&["wish", "wishes", "wished"], "use request or proposal"),
    (&["deed", "deeds"], "use action"),
    (&["errand", "errands"], "use task"),
    (&["foreman"], "use supervisor"),
    (&["keeper", "keepers"], "name the job: checkpointer, renewer"),
    (&["door"], "say which requests are accepted or refused"),
];

/// Public names of former releases with a retired word. They are allowed for types, modules, methods and
/// fields, but not for variables.
const RELEASED: &[&str] = &[
    "Deed",
    "WhoAmIRequest",
    "WhoAmIResponse",
    "bulk_patience_ms",
    "close_door",
    "deed",
    "news_delay_ms",
    "patience",
    "what",
    "who_am_i",
    "with_patience",
];

/// Names that are retired for one type and have other proper uses: the name, the type and the replacement.
const RETIRED_FOR_TYPE: &[(&str, &str, &str)] = &[
    ("behavior", "Executor", "executor"),
    ("frame", "CallState", "call_state"),
    ("head", "AppliedState", "applied_state"),
    ("lockstep", "EffectHistory", "effect_history"),
    ("orders", "RaftHandle", "raft_loop"),
    ("orders", "RaftRequest", "requests"),
    ("placed", "CommittedEntry", "committed"),
    ("shard", "MultiRaft", "multi_raft"),
    ("turn", "StepContext", "context"),
];

/// Released structs with a public field `head: AppliedState`.
const RELEASED_WITH_HEAD: &[&str] = &["Applied", "Done", "Header", "Saved", "Snapshot"];

/// Tokens that may stand between a name's colon and its type.
const TYPE_PREFIXES: &[&str] = &["&", "mut", "Option", "Vec", "<"];

fn findings(source: &Source) -> Vec<Finding> {
    let finding = |at: usize| {
        let message = retired_word(source, at).or_else(|| retired_for_type(source, at))?;
        Some(Finding { path: source.path.clone(), line: source.tokens[at].line, rule: "word", message })
    };
    (0..source.tokens.len()).filter_map(finding).collect()
}

/// The text of the token `offset` places from the one at `at`; empty beyond the ends of the file.
fn text(source: &Source, at: usize, offset: isize) -> &str {
    at.checked_add_signed(offset).and_then(|at| source.tokens.get(at)).map_or("", |token| &token.text)
}

fn retired_word(source: &Source, at: usize) -> Option<String> {
    let (before, name, after) = (text(source, at, -1), text(source, at, 0), text(source, at, 1));
    let is_member = matches!(before, "." | "::" | "fn" | "as")
        || (matches!(after, ":" | "=") && !matches!(before, "let" | "mut"));
    if RELEASED.contains(&name) && (is_member || name.starts_with(char::is_uppercase)) {
        return None;
    }
    // `words` would split a constant's name at every letter.
    let is_constant = !name.contains(char::is_lowercase);
    let spelling = if is_constant { name.to_lowercase() } else { name.to_owned() };
    words(&spelling).find_map(|word| {
        let (_, remedy) = RETIRED.iter().find(|(retired, _)| retired.contains(&word.as_str()))?;
        Some(format!("{word:?} in {name} is retired: {remedy}"))
    })
}

fn retired_for_type(source: &Source, at: usize) -> Option<String> {
    if text(source, at, 1) != ":" {
        return None;
    }
    let name = text(source, at, 0);
    let offset = (2..).find(|offset| !TYPE_PREFIXES.contains(&text(source, at, *offset)))?;
    let named_type = text(source, at, offset);
    let (.., replacement) = RETIRED_FOR_TYPE.iter().find(|row| (row.0, row.1) == (name, named_type))?;
    // As in `Header { head: AppliedState::default() }`, which declares nothing.
    let is_value = matches!(text(source, at, offset + 1), "::" | "{");
    let last_struct = (0..at).rfind(|at| text(source, *at, 0) == "struct").map(|at| text(source, at, 1));
    let is_released = (text(source, at, -1), name) == ("pub", "head")
        && last_struct.is_some_and(|name| RELEASED_WITH_HEAD.contains(&name));
    (!is_value && !is_released).then(|| format!("{name} is retired for {named_type}: use {replacement}"))
}

#[test]
fn identifiers_have_no_retired_words() {
    let sources = super::project_sources();
    let checked = sources
        .iter()
        .filter(|source| !["guests/", "sdk/"].iter().any(|folder| source.path.starts_with(folder)));
    let found: Vec<String> = checked.flat_map(findings).map(|finding| finding.to_string()).collect();
    assert!(found.is_empty(), "{} findings:\n{}\n", found.len(), found.join("\n"));
}

#[test]
fn retired_words_are_caught_except_in_prose_and_released_names() {
    let count = |code: &str| findings(&Source::read("src/a.rs", code)).len();
    for refused in [
        "const JOIN_PATIENCE: u64 = 1;",
        "struct Told;",
        "fn a_client_is_told() {}",
        "let patience = 1;",
        "sleep(patience);",
        "fn step(turn: &mut StepContext) {}",
        "struct Call { frame: Option<CallState> }",
        "pub struct Fresh { pub head: AppliedState }",
    ] {
        assert_eq!(count(refused), 1, "{refused}");
    }
    for allowed in [
        "// The client is told.\nlet text = \"told\";",
        "let whole = somewhat;",
        "options.with_patience(options.patience);",
        "Options { patience: timeout }",
        "fn send(frame: &Frame) {}",
        "pub struct Applied { pub head: AppliedState }",
        "Header { head: AppliedState::default() }",
    ] {
        assert_eq!(count(allowed), 0, "{allowed}");
    }
}
