//! Compares the command line, the settings and the metrics with the last release.

#[path = "../released/compare.rs"]
mod compare;

use compare::compare;

use crate::harness::process::{Node, directory, offline, program, run_with};
use crate::harness::wait::SOON;

#[test]
fn the_command_line_has_everything_of_former_releases() {
    let mut present = Vec::new();
    list_command("statehouse", &mut present);
    compare("commands.txt", &present);
}

/// Lists a command as its help shows it, and its subcommands. The names of values may change: they all become
/// `VALUE`.
fn list_command(command: &str, found: &mut Vec<String>) {
    let mut help = program();
    // At this width, each argument is on one line.
    help.env("COLUMNS", "10000").args(command.split(' ').skip(1)).arg("-h");
    let help = run_with(&mut help, b"");
    let (mut section, mut arguments) = ("", 0);
    for line in help.ok().lines() {
        if let Some(usage) = line.strip_prefix("Usage: ") {
            let required: Vec<&str> = usage.split(' ').filter(|word| !word.starts_with('[')).collect();
            let shortest = format!("usage: {}", without_names(&required.join(" ")));
            // An argument that a release requires may become optional.
            if usage.ends_with(']') && !usage.ends_with("[OPTIONS]") {
                found.push(format!("{shortest} VALUE"));
            }
            found.push(shortest);
        }
        if !line.starts_with(' ') {
            section = line;
            continue;
        }
        let (names, about) = line.trim().split_once("  ").unwrap_or((line.trim(), ""));
        // Listed once, for the program.
        let of_every_command = section == "Global options:" || about.starts_with("Print help");
        match section {
            "Commands:" if names != "help" => list_command(&format!("{command} {names}"), found),
            "Arguments:" => {
                arguments += 1;
                list_argument(&format!("{command} argument {arguments}:"), "VALUE", about, found);
            }
            "Options:" | "Global options:" if command == "statehouse" || !of_every_command => {
                for name in names.split(", ") {
                    list_argument(command, &without_names(name), about, found);
                }
            }
            _ => {}
        }
    }
}

/// Lists an argument or option with its aliases, accepted values, default and environment variable, which its
/// help has in brackets.
fn list_argument(command: &str, name: &str, about: &str, found: &mut Vec<String>) {
    found.push(format!("{command} {name}"));
    for note in about.split(" [").skip(1) {
        let (kind, values) = note.trim_end_matches(']').split_once(": ").unwrap_or_default();
        let replaced = match kind {
            "possible values" => "VALUE",
            "alias" | "aliases" => name.split(' ').next().unwrap_or_default(),
            "default" | "env" => {
                found.push(format!("{command} {name} [{note}"));
                continue;
            }
            _ => continue,
        };
        found.extend(values.split(", ").map(|value| format!("{command} {}", name.replace(replaced, value))));
    }
}

/// Replaces each `<NAME>` by `VALUE`.
fn without_names(usage: &str) -> String {
    let mut parts = usage.split('<');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| text + "VALUE" + part.split_once('>').map_or("", |(_, rest)| rest))
}

#[test]
fn nodes_and_machines_have_all_settings_of_former_releases() {
    let printed = offline(&["serve", "--print-config"]);
    let mut present = settings(printed.ok());
    // The error for an unknown setting of a machine lists the valid ones.
    let refused = offline(&["machine", "set", "kv", "unknown=1"]).stderr;
    let names = refused.lines().find_map(|line| line.split_once("valid names: ")).expect("a list").1;
    present.extend(names.split(", ").map(|name| format!("machine set {name}")));
    compare("settings.txt", &present);
}

/// Lists the keys of a printed configuration file with their types. Numbers and booleans also have their
/// defaults. Texts may be examples; `commands.txt` has the defaults of their flags.
fn settings(config: &str) -> Vec<String> {
    let (mut table, mut range, mut found) = (String::new(), "", Vec::new());
    for line in config.lines() {
        if let Some(name) = line.strip_prefix('[') {
            table = name.replace(']', ".");
        } else if let Some(text) = line.strip_prefix("# From ") {
            range = text.trim_end_matches('.');
        }
        let Some((key, value)) = line.trim_start_matches('#').split_once(" = ") else { continue };
        if key.contains(' ') {
            // A sentence.
            continue;
        }
        let (kind, has_default) = match value.chars().next() {
            Some('"') => ("text", false),
            Some('[') => ("array", false),
            Some('t' | 'f') => ("boolean", true),
            _ => (range, true),
        };
        found.push(format!("{table}{key}: {kind}"));
        if has_default {
            found.push(format!("{table}{key} = {value}"));
        }
    }
    found
}

#[test]
fn a_node_has_all_metrics_of_former_releases() {
    let directory = directory();
    let mut dev = program();
    // The metrics of connections need a second node.
    dev.args(["dev", "--json", "--nodes", "2", "--client", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
    let node = Node::start(dev.arg("--data-dir").arg(directory.path()));
    // Errors have a sample only after the first one.
    node.run(["query", "absent", "x"]).failed(1, &["absent"]);
    let mut page = String::new();
    SOON.until("the other node is connected and has a replica", || {
        page = node.page("/metrics").1;
        page.contains("statehouse_peer_connected{") && page.contains("statehouse_peer_entries_behind{")
    });
    compare("metrics.txt", &metrics(&page));
}

/// Lists the names of a page's samples with their labels, but not the values of labels.
fn metrics(page: &str) -> Vec<String> {
    let samples = page.lines().filter(|line| !line.starts_with('#'));
    let names = samples.filter_map(|sample| Some(sample.rsplit_once(' ')?.0));
    let mut found: Vec<String> = names.map(|name| name.split('"').step_by(2).collect()).collect();
    found.dedup();
    found
}
