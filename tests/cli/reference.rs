//! Generates the lists of `docs/reference.md` from the program, and checks that the page has them.
//!
//! `UPDATE=1 cargo test --test cli reference::` rewrites them.

use std::fs;

use statehouse::machine::settings::Setting;

use crate::harness::process::{Node, directory, offline, program, run_with};
use crate::harness::wait::SOON;
use crate::operations::start;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference.md");

/// The short help of a command, without wrapped lines.
fn help(command: &[&str]) -> String {
    let mut program = program();
    program.args(command).arg("-h").env("COLUMNS", "10000").env_remove("STATEHOUSE_USER");
    run_with(&mut program, b"").ok().to_owned()
}

/// The names and descriptions in those sections of a help text whose heading is wanted.
fn entries(help: &str, is_wanted: fn(&str) -> bool) -> Vec<(&str, &str)> {
    help.split("\n\n")
        .filter(|section| section.lines().next().is_some_and(is_wanted))
        .flat_map(|section| section.lines().skip(1))
        .map(|line| line.trim().split_once("  ").unwrap_or_else(|| panic!("{line:?} has no description")))
        .map(|(name, description)| (name, description.trim()))
        .filter(|(name, _)| !matches!(*name, "help" | "-h, --help"))
        .collect()
}

fn row(cells: &[&str]) -> String {
    let cells: Vec<String> = cells.iter().map(|cell| cell.replace('|', "\\|")).collect();
    format!("| {} |\n", cells.join(" | "))
}

fn table(header: &[&str], rows: impl IntoIterator<Item = String>) -> String {
    [row(header), row(&vec!["---"; header.len()])].into_iter().chain(rows).collect()
}

/// The row of a command, or those of its subcommands.
fn command_rows(command: &[&str]) -> Vec<String> {
    let help = help(command);
    let subcommands = entries(&help, |heading| heading == "Commands:");
    if !subcommands.is_empty() {
        return subcommands
            .iter()
            .flat_map(|(name, _)| command_rows(&[command, &[*name][..]].concat()))
            .collect();
    }
    let usage = help.lines().find_map(|line| line.strip_prefix("Usage: statehouse ")).expect("a usage");
    let is_own = |heading: &str| heading.to_lowercase().ends_with("options:") && heading != "Global options:";
    let options: Vec<String> = entries(&help, is_own)
        .into_iter()
        .filter_map(|(option, _)| option.split(' ').find(|word| word.starts_with("--")))
        .filter(|option| !usage.split([' ', '<', '>', '|']).any(|word| word == *option))
        .map(|option| format!("`{option}`"))
        .collect();
    let usage = format!("`{}`", usage.replace(" [OPTIONS]", ""));
    vec![row(&[&usage, help.lines().next().expect("a summary"), &options.join(" ")])]
}

fn global_options() -> String {
    let help = help(&[]);
    let rows = entries(&help, |heading| heading == "Global options:")
        .into_iter()
        .map(|(option, description)| row(&[&format!("`{option}`"), &description.replace("=]", "]")]));
    table(&["option", "meaning"], rows)
}

fn machine_settings(node: &Node) -> String {
    let (help, shown) = (help(&["machine", "set"]), node.run(["machine", "show", "kv"]));
    let rows = Setting::all().map(|setting| {
        let name = setting.name;
        let (_, meaning) = help
            .lines()
            .filter_map(|line| line.split_once(": "))
            .find(|(names, _)| names.split(", ").any(|listed| listed == name))
            .unwrap_or_else(|| panic!("the help of `machine set` lacks {name}"));
        let default = shown.ok().lines().find_map(|line| line.strip_prefix(name)?.strip_suffix("(default)"));
        let refusal = node.run(["machine", "set", "kv", &format!("{name}=?")]).stderr;
        let range = between(&refusal, "it may be ", ", or `default`");
        row(&[&format!("`{name}`"), meaning, default.expect("a default").trim(), range])
    });
    table(&["setting", "meaning", "default", "range"], rows)
}

/// A metric with labels appears only with its first value. So this causes a client's error and uses an
/// outbox, and `node` must have a peer.
fn metrics(node: &Node) -> String {
    node.run(["machine", "show", "missing"]).failed(1, &["missing"]);
    node.run(["outbox", "pause", "kv"]).ok();
    let page = SOON.every_ms(200).until_some("all metrics have values", || {
        let page = node.page("/metrics").1;
        let late = ["client_errors", "machine_outbox_paused", "peer_connected", "peer_entries_behind"];
        late.iter().all(|name| page.contains(name)).then_some(page)
    });
    let mut rows: Vec<String> = page.split("# HELP statehouse_").skip(1).map(metric_row).collect();
    rows.sort();
    table(&["metric", "type", "meaning"], rows)
}

/// Describes a metric, given its lines from its name on.
fn metric_row(text: &str) -> String {
    let (name, _) = text.split_once(' ').expect("a name");
    let kind = between(text, &format!("# TYPE statehouse_{name} "), "\n");
    let suffix = if kind == "counter" { "_total" } else { "" };
    let has_label = kind != "histogram" && text.contains('{');
    let label = if has_label { format!("{{{}}}", between(text, "{", "=")) } else { String::new() };
    row(&[&format!("`{name}{suffix}{label}`"), kind, between(text, " ", ".\n")])
}

fn between<'a>(text: &'a str, before: &str, after: &str) -> &'a str {
    let found = text.split_once(before).and_then(|(_, rest)| rest.split_once(after));
    found.unwrap_or_else(|| panic!("there is no {before:?} with {after:?} behind it in {text}")).0
}

#[test]
fn the_reference_lists_the_commands_settings_and_metrics_of_the_program() {
    let root = directory();
    let node = start(root.path(), "a", &["--bootstrap"]);
    let _peer = start(root.path(), "b", &["--join", &node.client]);
    let lists = [
        ("metrics", metrics(&node)),
        ("machine settings", machine_settings(&node)),
        ("node settings", format!("```toml\n{}\n```\n", offline(&["serve", "--print-config"]).ok().trim())),
        ("global options", global_options()),
        ("commands", table(&["command", "purpose", "options"], command_rows(&[]))),
    ];
    for (name, list) in lists {
        let page = fs::read_to_string(PAGE).expect("the page is readable");
        let marker = format!("<!-- generated: {name} -->\n");
        let written = between(&page, &marker, "<!-- end -->");
        if std::env::var_os("UPDATE").is_some() {
            let page = page.replace(&format!("{marker}{written}"), &format!("{marker}{list}"));
            fs::write(PAGE, page).expect("the page is writable");
        } else {
            let difference = written.lines().zip(list.lines()).find(|(old, new)| old != new);
            assert!(written == list, "{PAGE} has outdated {name}: repeat with UPDATE=1.\n{difference:#?}");
        }
    }
}
