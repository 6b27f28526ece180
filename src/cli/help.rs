//! Groups the commands in `statehouse --help`, which clap would show as one long list.
//!
//! `-h` keeps that plain list, which programs read.

use std::ffi::OsString;

use clap::Command;

/// The headings, each with the names of its commands.
const GROUPS: [(&str, &str); 5] = [
    ("Develop", "dev module simulate deploy application client"),
    ("Call", "call apply query watch table session"),
    ("Keys and leases", "kv lease import-etcd"),
    ("Access", "auth login user role issuer token destination"),
    (
        "Operate",
        "init serve status doctor machine member cluster balance outbox backup restore recover \
         completions man",
    ),
];

/// Lets `program` group its commands, if the command line asks for nothing but its help.
pub fn grouped(program: Command, arguments: &[OsString]) -> Command {
    let asks_for_help = match arguments {
        [_] => true,
        [_, only] => only == "--help" || only == "help",
        _ => false,
    };
    if !asks_for_help {
        return program;
    }
    let style = *program.get_styles().get_header();
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    for (heading, names) in GROUPS {
        let commands = names.split(' ').filter_map(|name| program.find_subcommand(name).cloned());
        let mut group = Command::new("group")
            .subcommands(commands.enumerate().map(|(position, command)| command.display_order(position)))
            .disable_help_subcommand(true)
            .help_template("{subcommands}");
        template += &format!("{style}{heading}:{style:#}\n{}\n", group.render_help());
    }
    template += &format!("{style}Options:{style:#}\n");
    program.help_template(template + "{options}{after-help}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::definition;

    #[test]
    fn the_help_lists_every_command_once() {
        let arguments = ["statehouse", "--help"].map(OsString::from);
        let help = grouped(definition(), &arguments).render_help().to_string();
        let program = definition();
        for command in program.get_subcommands().filter(|command| !command.is_hide_set()) {
            let start = format!("  {}  ", command.get_name());
            let count = help.lines().filter(|line| line.starts_with(&start)).count();
            assert_eq!(count, 1, "put {} into one of the groups:\n{help}", command.get_name());
        }
    }
}
