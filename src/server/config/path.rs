//! Refuses paths that would name another place than the one that was meant.
//!
//! Only a shell expands `~` and variables, and not in `--flag=~/x`, a configuration file or a service's unit.
//! Taken literally, such a path creates a folder called `~` in the working directory.

use std::path::Path;

use crate::tls::{KEY_AS_PATH, is_key_text};

/// Checks a path from an option, a variable or the configuration file. A leading `./` makes it literal, and a
/// file that exists under the name is the one that was meant.
///
/// # Errors
/// A message with the path and the remedy.
pub fn check(path: &Path) -> Result<(), String> {
    let text = path.to_string_lossy();
    if is_key_text(&text) {
        return Err(KEY_AS_PATH.into());
    }
    if text.starts_with("./") || path.is_file() {
        return Ok(());
    }
    let first = text.split('/').next().unwrap_or_default();
    let why = if first.starts_with('~') {
        "begins with `~`, which only a shell expands: write the full path"
    } else if first.starts_with('$') || (text.contains("${") && !path.exists()) {
        "has a variable, which only a shell expands: write its value"
    } else if first.ends_with(':') || first.split_once(':').is_some_and(|(host, _)| host.contains('@')) {
        "is a URL or names another computer: give a path on this one"
    } else if text.trim() != text && !path.exists() {
        "begins or ends with a space or a line end: remove that"
    } else {
        return Ok(());
    };
    let literal = match path.is_relative() && path.exists() {
        true => format!(", or {:?} for the folder of that name that exists", Path::new(".").join(path)),
        false => String::new(),
    };
    Err(format!("the path {text:?} {why}{literal}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_that_need_a_shell_or_a_network_are_refused_with_the_remedy() {
        for (text, words) in [
            ("~", "write the full path"),
            ("~/data", "write the full path"),
            ("~ann/data", "write the full path"),
            ("$HOME/data", "write its value"),
            ("/srv/${NAME}/data", "write its value"),
            ("s3://bucket/data", "a path on this one"),
            ("file:/srv/data", "a path on this one"),
            ("ann@nas:data", "a path on this one"),
            ("/srv/data\r", "a line end"),
            (" /srv/data", "a space"),
        ] {
            let why = check(Path::new(text)).expect_err(text);
            assert!(why.contains(&format!("{text:?}")) && why.contains(words), "{why}");
        }
    }

    #[test]
    fn other_paths_may_have_the_same_characters() {
        for text in
            ["data", "-", "./~/data", "/srv/~data", "data~", "a b/c", "/srv/a@b:c", "12:30", "/srv/$x"]
        {
            assert_eq!(check(Path::new(text)), Ok(()), "{text}");
        }
    }
}
