//! Parses `--log`: which events the log shows.
//!
//! The library reads any unknown word as the name of a module, and turns off all modules that a filter does
//! not name. So a misspelled level would silence the log, errors included.
//!
//! The target of an event begins with the name of its crate. Filters name modules as `statehouse::MODULE`,
//! whichever crate has them.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use super::Usage;

/// The crates `statehouse-internal-*`.
const CRATES: [&str; 7] = ["client", "consensus", "core", "disk", "runtime", "server", "toolchain"];

/// The module that `raft` also selects. Raft itself is pure, so the loop that drives it logs its events.
const RAFT_LOOP: &str = "node::replica::raft_loop";

/// Parses a filter. Modules that it says nothing about have the level `default`.
pub fn parse(text: &str, default: &str) -> Result<EnvFilter, Usage> {
    let refused = |why: String| {
        Usage(format!(
            "--log (STATEHOUSE_LOG) {text:?} is not a valid filter ({why}): give one of off, error, warn, \
             info, debug and trace, or a module with its level, such as `statehouse::raft=debug`"
        ))
    };
    let directives = directives(text, default).map_err(refused)?;
    let expanded: Vec<String> = directives.split(',').flat_map(for_all_crates).collect();
    EnvFilter::try_new(expanded.join(",")).map_err(|why| refused(why.to_string()))
}

/// Repeats a directive that names one of our modules for each target that the module may have.
fn for_all_crates(directive: &str) -> Vec<String> {
    let mut directives = vec![directive.to_owned()];
    let Some(path) = directive.strip_prefix("statehouse::") else { return directives };
    let alias = path.strip_prefix("raft").map(|rest| format!("{RAFT_LOOP}{rest}"));
    for path in alias.as_deref().into_iter().chain([path]) {
        directives.extend(CRATES.map(|name| format!("statehouse_internal_{name}::{path}")));
    }
    directives
}

fn directives(text: &str, default: &str) -> Result<String, String> {
    let (mut general, mut modules) = (default.to_owned(), Vec::new());
    for directive in text.split(',').map(str::trim).filter(|directive| !directive.is_empty()) {
        let with_level = directive.rsplit_once('=').and_then(|(module, word)| Some((module, level(word)?)));
        if let Some(level) = level(directive) {
            general = level.to_string();
        } else if let Some((module, level)) = with_level {
            modules.push(format!("{}={level}", module.trim()));
        } else if directive == "statehouse" || directive.contains("::") || directive.contains(['[', '=']) {
            modules.push(directive.to_owned());
        } else {
            return Err(format!("{directive:?} is not a level"));
        }
    }
    modules.insert(0, general);
    Ok(modules.join(","))
}

/// Parses a level, also by the names that syslog and etcd have for it.
fn level(word: &str) -> Option<LevelFilter> {
    match word.trim().to_ascii_lowercase().as_str() {
        "" => None,
        "warning" => Some(LevelFilter::WARN),
        "err" | "crit" | "critical" | "fatal" | "panic" => Some(LevelFilter::ERROR),
        "notice" => Some(LevelFilter::INFO),
        word => word.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_off_hides_errors() {
        for (text, parsed) in [
            ("", "info"),
            (" WARNING\r", "warn"),
            ("fatal", "error"),
            ("off", "off"),
            ("statehouse::raft=debug", "info,statehouse::raft=debug"),
            ("h2=warning, error", "error,h2=warn"),
            ("statehouse::net", "info,statehouse::net"),
        ] {
            assert_eq!(directives(text, "info").as_deref(), Ok(parsed), "{text:?}");
        }
        for text in ["verbose", "info,debgu", "\"info\"", "statehouse=loud"] {
            let why = parse(text, "info").expect_err(text).to_string();
            assert!(why.contains(&format!("{text:?}")) && why.contains("error, warn, info"), "{why}");
        }
    }
}
