//! Compares the output of a script's commands with the expected lines. The parser is that of the Rust SDK.

#[path = "../embedded/syntax.rs"]
mod syntax;

pub use self::syntax::{Ending, Line};
pub use self::syntax::{printable, split_user};

/// A command's output, and how many of its lines were compared so far.
#[derive(Clone, Debug, Default)]
pub struct Said {
    lines: Vec<String>,
    expected: usize,
}

impl Said {
    /// Adds a line of output. Tabs become spaces, and trailing spaces are removed.
    pub fn say(&mut self, line: &str) {
        self.lines.push(line.replace('\t', " ").trim_end().to_owned());
    }

    /// Compares the next line of output with `text`.
    ///
    /// # Errors
    /// A message with the expected and the actual line.
    pub fn expect(&mut self, text: &str) -> Result<(), String> {
        let at = self.expected;
        self.expected += 1;
        match self.lines.get(at) {
            Some(line) if line == text => Ok(()),
            Some(line) => Err(format!("{text:?} is expected, but the command printed {line:?}")),
            None => Err(format!("{text:?} is expected, but the command printed nothing more")),
        }
    }

    /// Ends the comparison and clears the output, before the next command and at the end of a script.
    ///
    /// # Errors
    /// If some lines of the output were compared, but not all.
    pub fn end(&mut self) -> Result<(), String> {
        let Said { lines, expected } = std::mem::take(self);
        match lines.get(expected) {
            Some(line) if expected > 0 => Err(format!("the command before it said more: {line:?}")),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command<'a>(ending: Ending, word: &'a str, rest: &'a str) -> Line<'a> {
        Line::Command { ending, word, rest }
    }

    #[test]
    fn lines_are_commands_expectations_or_nothing() {
        for (line, expected) in [
            ("  ", Line::Nothing),
            ("# apply 5", Line::Nothing),
            (" apply  a = 1 ", command(Ending::Done, "apply", "a = 1")),
            ("leases", command(Ending::Done, "leases", "")),
            ("!apply 3 4", command(Ending::Fails, "apply", "3 4")),
            ("! apply", command(Ending::Fails, "apply", "")),
            ("!3 apply x", command(Ending::Refused(3), "apply", "x")),
            ("! 12  query", command(Ending::Refused(12), "query", "")),
            ("= a = 1", Line::Says("a = 1")),
            ("=  a", Line::Says(" a")),
            ("=", Line::Says("")),
        ] {
            assert_eq!(Line::read(line), expected, "{line:?}");
        }
    }

    #[test]
    fn output_is_compared_line_by_line() {
        let mut said = Said::default();
        said.say("2\tput\ta");
        said.say("");
        said.expect("2 put a").unwrap();
        said.expect("").unwrap();
        assert!(said.expect("more").unwrap_err().contains("nothing more"));
        said.end().unwrap();
        said.say("a");
        said.end().expect("nobody asked");
        said.say("a");
        said.say("b");
        let why = said.expect("b").unwrap_err();
        assert!(why.contains("\"b\"") && why.contains("\"a\""), "{why}");
        assert!(said.end().unwrap_err().contains("\"b\""));
        assert!(said.expect("a").is_err(), "it is forgotten");
    }
}
