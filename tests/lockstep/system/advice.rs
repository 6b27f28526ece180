//! Reads the advice of `doctor` as an operator does who trusts it: the commands in backticks, the first of
//! several alternatives, and also those that destroy data.

use serde_json::Value;

/// The words that separate two problems of one check.
const ALSO: &str = ". Also, ";

/// The words that begin another alternative.
const ALTERNATIVES: [&str; 5] = [", or ", " or `", ". Or ", "Otherwise", "Only if"];

/// The subcommands of `machine` that need its name, and those that also need a node. Advice may omit both.
const OF_MACHINE: [&str; 5] = ["delete", "explain", "reseed", "show", "verify"];
const OF_NODE: [&str; 2] = ["explain", "reseed"];

/// The commands that a problem of `doctor --json` advises, for those of the `machines` that it names.
pub fn commands(problem: &Value, machines: &[&str]) -> Vec<String> {
    let [text, node] = ["problem", "node"].map(|key| problem[key].as_str().expect("a text"));
    in_text(text, machines, node)
}

/// The commands in the error of a command with `--json`, which is the last line of its standard error.
pub fn in_error(stderr: &str) -> Vec<String> {
    let error: Value = serde_json::from_str(stderr.lines().last().unwrap_or_default()).unwrap_or_default();
    in_text(error["error"]["message"].as_str().unwrap_or_default(), &[], "NODE")
}

fn in_text(text: &str, machines: &[&str], node: &str) -> Vec<String> {
    let mut commands = Vec::new();
    for part in text.split(ALSO) {
        let words = Vec::from_iter(part.split(|it: char| !it.is_alphanumeric()));
        let named = Vec::from_iter(machines.iter().copied().filter(|machine| words.contains(machine)));
        commands.extend(first_alternative(part).flat_map(|command| complete(command, &named, node)));
    }
    commands
}

/// The commands before the second alternative. An "or" in the description of the problem begins none.
fn first_alternative(text: &str) -> impl Iterator<Item = &str> {
    let first_command = text.find("`statehouse ").unwrap_or(text.len());
    let remedy = &text[text[..first_command].rfind(": ").unwrap_or(0)..];
    let end = ALTERNATIVES.iter().filter_map(|words| remedy.find(words)).min().unwrap_or(remedy.len());
    let quoted = remedy[..end].split('`').skip(1).step_by(2);
    // The operator consults `doctor` again in any case.
    quoted.filter_map(|it| it.strip_prefix("statehouse ")).filter(|command| *command != "doctor")
}

/// Fills in the machines and the node.
fn complete(command: &str, machines: &[&str], node: &str) -> Vec<String> {
    let command = match command.strip_prefix("machine ") {
        Some(verb) if OF_NODE.contains(&verb) => format!("{command} NAME --node {node}"),
        Some(verb) if OF_MACHINE.contains(&verb) => format!("{command} NAME"),
        _ => command.replace("NODE", node),
    };
    // The operator confirms each question.
    let asks = ["machine rewind", "machine delete"].iter().any(|it| command.starts_with(it))
        && !command.contains("--yes");
    let command = if asks { format!("{command} --yes") } else { command };
    match command.contains("NAME") {
        true => machines.iter().map(|machine| command.replace("NAME", machine)).collect(),
        false => vec![command],
    }
}

#[test]
fn the_first_alternative_is_completed_with_the_named_machines() {
    let advised = |text: &str| commands(&serde_json::json!({ "node": "n2", "problem": text }), &["x", "y"]);
    assert_eq!(
        advised("y has halted: see `statehouse machine explain`, then `statehouse machine reseed`"),
        ["machine explain y --node n2", "machine reseed y --node n2"]
    );
    assert_eq!(
        advised("x, y are cut, or lost: run `statehouse machine delete NAME`, or `statehouse recover`"),
        ["machine delete x --yes", "machine delete y --yes"]
    );
    assert!(advised("cannot reach n1: start it, or `statehouse member remove` it").is_empty());
}
