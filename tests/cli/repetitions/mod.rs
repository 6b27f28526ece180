//! Runs each command that changes something twice, and again after it was killed. `commands.txt` lists them.

pub mod proxy;

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use crate::harness::process::{Done, Node, component, offline, run_with, write_file};
use crate::harness::wait::Wait;
use crate::upgrades::push_copy;
use crate::users::join;

const WAIT: Wait = Wait::up_to(Duration::from_secs(120)).every_ms(50);
const PASSWORD: &str = "correct horse battery";

/// The rows of the table, each with its columns.
fn rows() -> Vec<Vec<String>> {
    let table = fs::read_to_string(repository().join("tests/cli/repetitions/commands.txt")).unwrap();
    let lines = table.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split('|').map(|column| column.trim().to_owned()).collect()).collect()
}

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The commands without subcommands that the help lists below these words.
fn commands_below(words: &[&str]) -> Vec<String> {
    let help = offline(&[words, &["-h"]].concat());
    let section = help.ok().lines().skip_while(|line| *line != "Commands:").skip(1);
    let names = section.map_while(|line| line.strip_prefix("  ")?.split(' ').next());
    let names = names.filter(|name| !["", "help"].contains(name));
    let below = Vec::from_iter(names.flat_map(|name| commands_below(&[words, &[name]].concat())));
    if below.is_empty() { vec![words.join(" ")] } else { below }
}

#[test]
fn the_table_has_every_command() {
    let (mut missing, rows) = (commands_below(&[]), rows());
    assert!(missing.contains(&"machine upgrade".to_owned()), "{missing:?}");
    for row in rows.iter().filter(|row| !["once", "until"].contains(&row[0].as_str())) {
        for line in row[1].split(", ") {
            missing.retain(|command| !format!("{line} ").starts_with(&format!("{command} ")));
        }
        if row[0] == "elsewhere" {
            let source = fs::read_to_string(repository().join(&row[2])).unwrap();
            assert!(source.contains(&format!("fn {}(", row[3])), "no such test: {row:?}");
        }
    }
    assert!(missing.is_empty(), "add these to tests/cli/repetitions/commands.txt: {missing:?}");
}

#[test]
fn a_repeated_command_does_no_harm() {
    Player::start().play(false);
}

#[test]
fn a_command_that_was_killed_after_any_of_its_requests_can_be_repeated() {
    Player::start().play(true);
}

/// Runs the rows of the table on a cluster, in the directory of its first node.
struct Player {
    node: Node,
}

impl Player {
    fn start() -> Player {
        let node = Node::temporary(&["--name", "a"]).with_kv();
        let directory = node.directory();
        for guest in ["courier", "tariff", "notes", "lots"] {
            fs::copy(component(guest), directory.join(format!("{guest}.wasm"))).unwrap();
        }
        push_copy(&node, directory, "courier");
        write_file(directory, "password", PASSWORD);
        write_file(directory, "url", format!("http://{}/unused", node.http));
        Player { node }
    }

    fn command(&self, line: &str) -> Command {
        let word = |word: &str| match word.strip_prefix('$') {
            Some(file) => fs::read_to_string(self.node.directory().join(file)).unwrap().trim().to_owned(),
            None => word.replace('~', " "),
        };
        let mut command = self.node.command(line.split(' ').map(word));
        command.current_dir(self.node.directory()).env("STATEHOUSE_PASSWORD", PASSWORD);
        command
    }

    fn run(&self, line: &str) -> Done {
        run_with(&mut self.command(line), PASSWORD.as_bytes())
    }

    /// Starts the node `b`, and writes its peer address to the file `peer`.
    fn join(&self) -> Node {
        let node = Node::start(&mut join(&self.node, &self.node.directory().join("b")));
        let list = self.run("member list --json").json();
        let member = list["members"].as_array().unwrap().iter().find(|member| member["name"] == "b");
        write_file(self.node.directory(), "peer", member.unwrap()["peer_address"].as_str().unwrap());
        node
    }

    fn play(&self, interrupts: bool) {
        let mut others = Vec::new();
        for row in rows() {
            match Vec::from_iter(row.iter().map(String::as_str))[..] {
                ["reads" | "elsewhere", ..] => {}
                ["join", _] => others.push(self.join()),
                ["once", line] => self.wait_for(line, ""),
                ["once", line, file] => drop(write_file(self.node.directory(), file, self.run(line).ok())),
                ["until", check, expected] => self.wait_for(check, expected),
                ["twice", line, refusal, check, expected] => {
                    self.run_first(line, interrupts);
                    let again = self.run(line);
                    let fits = match again.code {
                        0 => refusal.is_empty() || refusal.ends_with('?'),
                        1 => !refusal.is_empty() && again.stderr.contains(refusal.trim_end_matches('?')),
                        _ => false,
                    };
                    assert!(fits, "{line}: {again:?}");
                    self.wait_for(check, expected);
                }
                _ => panic!("a malformed row: {row:?}"),
            }
        }
    }

    /// Runs a command, or kills it at its first response, then at its second, and so on until it ends.
    fn run_first(&self, line: &str, interrupts: bool) {
        if !interrupts {
            let first = self.run(line);
            return assert_eq!(first.code, 0, "{line}: {first:?}");
        }
        let ends = |response: i64| {
            self.age_locks();
            let password = File::open(self.node.directory().join("password")).unwrap();
            !proxy::interrupt(self.command(line).stdin(password), &self.node.client, response)
        };
        assert!((1..200).any(ends), "{line} does not end");
    }

    /// Skips the minute for which the lock of a killed backup holds up the next one.
    fn age_locks(&self) {
        let Ok(locks) = fs::read_dir(self.node.directory().join("backups/locks/write")) else { return };
        for lock in locks {
            let earlier = SystemTime::now() - Duration::from_secs(120);
            File::open(lock.unwrap().path()).unwrap().set_modified(earlier).unwrap();
        }
    }

    /// Waits until a command succeeds with the expected output.
    fn wait_for(&self, line: &str, expected: &str) {
        WAIT.until_ok(&format!("`{line}` prints {expected:?}"), || {
            let done = self.run(line);
            let fits = match expected.split_at_checked(1) {
                Some(("=", whole)) => done.text().trim() == whole,
                Some(("!", part)) => !done.text().contains(part),
                _ => done.text().contains(expected),
            };
            if done.code == 0 && fits { Ok(()) } else { Err(format!("{}{}", done.text(), done.stderr)) }
        });
    }
}
