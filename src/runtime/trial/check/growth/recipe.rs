//! Derives endless series of commands from an example, in the hope that they add to a machine's state.
//!
//! Repeating `add milk` fills a list, but `put milk 2` needs another key each time. Nothing is known about
//! the format of a command, so there is a recipe for each place that may hold a key. The caller tries them.

use std::ops::Range;

use bytes::Bytes;

use crate::trial::check::generate::Rng;

/// The letters that make a word unique.
const SUFFIX_BYTES: usize = 5;

/// The bytes that are overwritten in a binary command, whose lengths must stay.
const FIELD_BYTES: usize = 4;

/// The most words or offsets of one command that are tried.
const PLACES_MAX: usize = 24;

/// A command or a query, with its user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserCall {
    pub bytes: Bytes,
    pub user: String,
}

/// An example, with the parts that differ in each command.
#[derive(Clone, Debug)]
pub struct Recipe {
    example: UserCall,
    /// In the order of their spans, which do not overlap.
    edits: Vec<Edit>,
}

#[derive(Clone, Debug)]
struct Edit {
    span: Range<usize>,
    filling: Filling,
}

#[derive(Clone, Copy, Debug)]
enum Filling {
    /// The command's serial number, in decimal.
    Number,
    /// So many random letters.
    Letters(usize),
}

impl Recipe {
    /// The recipes for an example, beginning with the one that changes nothing.
    pub fn all_of(example: &UserCall) -> Vec<Recipe> {
        let bytes = &example.bytes;
        let mut choices = vec![Vec::new()];
        if is_text(bytes) {
            let edits = Vec::from_iter(words(bytes).into_iter().map(|word| unique_word(bytes, word)));
            choices.extend(edits.iter().map(|edit| vec![edit.clone()]));
            // The first word is usually the verb.
            if edits.len() > 2 {
                choices.push(edits[1..].to_vec());
            }
        } else {
            choices.extend((0..bytes.len().min(PLACES_MAX)).map(|start| {
                let span = start..bytes.len().min(start + FIELD_BYTES);
                vec![Edit { filling: Filling::Letters(span.len()), span }]
            }));
        }
        choices.into_iter().map(|edits| Recipe { example: example.clone(), edits }).collect()
    }

    /// For each word of a text, from the last, this recipe with `extra_bytes` more letters in that word.
    pub fn lengthened(&self, extra_bytes: usize) -> Vec<Recipe> {
        if !is_text(&self.example.bytes) {
            return Vec::new();
        }
        let lengthen = |word: Range<usize>| {
            let mut recipe = self.clone();
            recipe.edits.push(Edit { span: word.end..word.end, filling: Filling::Letters(extra_bytes) });
            recipe.edits.sort_by_key(|edit| edit.span.start);
            recipe
        };
        words(&self.example.bytes).into_iter().rev().map(lengthen).collect()
    }

    pub fn example(&self) -> &UserCall {
        &self.example
    }

    /// The command with this serial number.
    pub fn command(&self, serial: u64) -> UserCall {
        let mut rng = Rng::of(serial);
        let mut bytes = Vec::new();
        let mut copied = 0;
        for Edit { span, filling } in &self.edits {
            bytes.extend_from_slice(&self.example.bytes[copied..span.start]);
            match *filling {
                Filling::Number => bytes.extend_from_slice(serial.to_string().as_bytes()),
                Filling::Letters(count) => bytes.extend((0..count).map(|_| b'a' + rng.below(26) as u8)),
            }
            copied = span.end;
        }
        bytes.extend_from_slice(&self.example.bytes[copied..]);
        UserCall { bytes: bytes.into(), user: self.example.user.clone() }
    }
}

fn is_text(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|text| text.chars().all(|c| !c.is_control() || c.is_whitespace()))
}

/// The first runs of letters and digits in a text.
fn words(text: &[u8]) -> Vec<Range<usize>> {
    let is_of_word = |byte: &u8| byte.is_ascii_alphanumeric() || !byte.is_ascii();
    let mut words = Vec::new();
    let mut start = 0;
    for run in text.chunk_by(|left, right| is_of_word(left) == is_of_word(right)) {
        if is_of_word(&run[0]) && words.len() < PLACES_MAX {
            words.push(start..start + run.len());
        }
        start += run.len();
    }
    words
}

/// Replaces a number, and appends to another word.
fn unique_word(text: &[u8], word: Range<usize>) -> Edit {
    match text[word.clone()].iter().all(u8::is_ascii_digit) {
        true => Edit { span: word, filling: Filling::Number },
        false => Edit { span: word.end..word.end, filling: Filling::Letters(SUFFIX_BYTES) },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recipes(example: &'static [u8]) -> Vec<Recipe> {
        Recipe::all_of(&UserCall { bytes: Bytes::from_static(example), user: String::new() })
    }

    /// The commands of the recipes, with a star for each lower-case letter.
    fn shapes(recipes: &[Recipe]) -> Vec<String> {
        let star = |byte: &u8| if byte.is_ascii_lowercase() { '*' } else { char::from(*byte) };
        recipes.iter().map(|recipe| recipe.command(77).bytes.iter().map(star).collect()).collect()
    }

    #[test]
    fn each_word_of_a_text_is_varied_and_lengthened() {
        let all = recipes(b"PUT K=2");
        assert_eq!(shapes(&all), ["PUT K=2", "PUT***** K=2", "PUT K*****=2", "PUT K=77", "PUT K*****=77"]);
        assert_ne!(all[2].command(1), all[2].command(2));
        assert_eq!(shapes(&all[3].lengthened(2)), ["PUT K=77**", "PUT K**=77", "PUT** K=77"]);
    }

    #[test]
    fn a_binary_command_keeps_its_length() {
        let all = recipes(b"\x01\0\0\0\0");
        assert_eq!(shapes(&all)[..3], ["\x01\0\0\0\0", "****\0", "\x01****"]);
        assert!(shapes(&all).iter().all(|shape| shape.len() == 5));
        assert!(all[1].lengthened(9).is_empty());
    }
}
