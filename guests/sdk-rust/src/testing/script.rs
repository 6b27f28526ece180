//! Plays scripts of commands with expected answers. `statehouse module run` reads the same format, so one
//! file can test a machine natively, as a component and on a cluster.

use super::syntax::{Ending, Line, printable};
use super::{EventKind, TestHost};
use crate::Answer;

impl TestHost {
    /// Plays a script: `apply TEXT`, `query TEXT` (either with `--hex`), `user [NAME]`, `advance TIME`,
    /// `grant TIME`, `revoke ID`, `events [REVISION]`. `!` before a line expects a refusal, and `!3` one
    /// with code 3. Lines of the form `= TEXT` give the expected output of the line before them.
    ///
    /// # Panics
    /// At the first line with another result. The message has its number.
    pub fn play(&mut self, script: &str) {
        let mut said: Option<Vec<String>> = None;
        for (number, line) in script.lines().map(str::trim).enumerate() {
            let place = format!("line {}, {line:?}", number + 1);
            match Line::read(line) {
                Line::Nothing => {}
                Line::Command { ending, word, rest } => {
                    let output = self.command(ending, word, rest);
                    said = Some(output.unwrap_or_else(|why| panic!("{place}: {why}")));
                }
                Line::Says(text) => {
                    let lines = said.as_mut().unwrap_or_else(|| panic!("{place}: no line comes before it"));
                    let is = if lines.is_empty() { "nothing more".to_owned() } else { lines.remove(0) };
                    assert!(is == text.trim_start(), "{place}: it said {is:?}");
                }
            }
        }
    }

    /// Runs a command, and returns its output.
    fn command(&mut self, ending: Ending, word: &str, rest: &str) -> Result<Vec<String>, String> {
        let (bytes, hex) = bytes(rest)?;
        let answer = match word {
            "apply" => self.apply(&bytes),
            "query" => self.query(&bytes),
            _ => return self.deed(word, rest),
        };
        expected(answer, ending).map(|answer| match answer {
            Ok(answer) if hex => vec![answer.iter().map(|byte| format!("{byte:02x}")).collect()],
            Ok(answer) => vec![printable(&answer)],
            Err(told) => vec![told],
        })
    }

    fn deed(&mut self, word: &str, rest: &str) -> Result<Vec<String>, String> {
        let number = |text: &str| text.parse::<u64>().map_err(|_| format!("{text:?} is no number"));
        match word {
            "user" => self.set_user(Some(rest).filter(|name| !name.is_empty())),
            "advance" => drop(self.advance(milliseconds(rest)?)),
            "grant" => return Ok(vec![self.grant(milliseconds(rest)?).to_string()]),
            "revoke" => {
                self.revoke(number(rest)?).ok_or("there is no such lease")?;
            }
            "events" => {
                let from = if rest.is_empty() { 1 } else { number(rest)? };
                let events = self.events().into_iter().filter(|event| event.revision >= from);
                return Ok(events.map(|event| shown(&event)).collect());
            }
            _ => return Err(format!("{word:?} is not understood by a host for tests")),
        }
        Ok(Vec::new())
    }
}

/// The answer, or the text of an expected refusal. Fails if the script expects another outcome.
fn expected(answer: Answer, ending: Ending) -> Result<Result<Vec<u8>, String>, String> {
    match (answer, ending) {
        (Ok(answer), Ending::Done) => Ok(Ok(answer)),
        (Ok(answer), _) => Err(format!("it was to be refused, and answers {:?}", printable(&answer))),
        (Err(refusal), _) if ending == Ending::Fails || ending == Ending::Refused(refusal.code) => {
            let message = printable(refusal.message.as_bytes());
            Ok(Err(format!("refused with code {}: {message}", refusal.code)))
        }
        (Err(refusal), _) => Err(refusal.to_string()),
    }
}

/// Parses text or hexadecimal digits. Also returns whether they were hexadecimal.
fn bytes(rest: &str) -> Result<(Vec<u8>, bool), String> {
    let Some(digits) = rest.strip_prefix("--hex ") else { return Ok((rest.as_bytes().to_vec(), false)) };
    let digits: String = digits.split_whitespace().collect();
    let pairs = digits.as_bytes().chunks(2).map(|pair| {
        let pair = std::str::from_utf8(pair).ok().filter(|pair| pair.len() == 2);
        pair.and_then(|pair| u8::from_str_radix(pair, 16).ok())
    });
    let bytes: Option<Vec<u8>> = pairs.collect();
    Ok((bytes.ok_or("pairs of hexadecimal digits are expected")?, true))
}

fn milliseconds(text: &str) -> Result<u64, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let units = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
    let unit = units.iter().find(|(name, _)| *name == &text[digits..]);
    let number = text[..digits].parse::<u64>().ok();
    let ms = unit.zip(number).and_then(|((_, ms), number)| number.checked_mul(*ms));
    ms.ok_or_else(|| format!("{text:?} is not a time: write it as 500ms, 10s, 5m, 2h or 30d"))
}

/// Formats an event as `module run` does, with a space between the columns.
fn shown(event: &super::Event) -> String {
    let kind = if event.kind == EventKind::Put { "put" } else { "delete" };
    let value = if event.kind == EventKind::Put { printable(&event.value) } else { String::new() };
    format!("{} {kind} {} {value}", event.revision, printable(&event.key)).trim_end().to_owned()
}
