//! Generates actions from a seed. Most machines refuse random bytes, so commands are mutations of examples
//! and of earlier commands, with words from the component's own data.
//!
//! Promises: the same seed, examples and words give the same actions on every computer.

use std::ops::Range;

use bytes::Bytes;

use crate::interface::{Interface, Sampler};
use crate::trial::check::action::TestAction;

/// Maximum number of commands kept for mutation.
const POOL_MAX: usize = 256;

/// Maximum length of a generated command.
const COMMAND_BYTES_MAX: usize = 4_096;

/// Maximum length of a call that is generated from types.
const CALL_BYTES_MAX: usize = 64 << 10;

/// Numbers that often expose mistakes.
const NUMBERS: [&str; 10] =
    ["0", "1", "-1", "2", "10", "255", "65536", "4294967295", "9223372036854775807", "-9223372036854775808"];

/// Separators between words.
const SEPARATORS: [&str; 9] = [" ", "=", ":", "/", ",", "\n", "\t", "\0", "-"];

/// Movements of the clock, in milliseconds: from a moment to longer than a usual lease.
const ADVANCES_MS: [u64; 6] = [1, 100, 1_000, 10_000, 60_000, 3_600_000];

/// Times to live of clients' leases.
const TTLS_MS: [u64; 3] = [500, 10_000, 600_000];

/// A repeatable random number generator (splitmix64). A printed seed must give the same run in later builds,
/// which the standard generators of `rand` do not promise.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Creates a generator. The same seed gives the same numbers.
    pub fn of(seed: u64) -> Rng {
        Rng(seed)
    }

    /// Returns the next number.
    pub fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number below `end`, which must not be 0.
    pub fn below(&mut self, end: usize) -> usize {
        (self.number() % end as u64) as usize
    }

    /// Returns true with a probability of 1 in `times`.
    pub fn one_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }
}

/// Returns the examples, then `count` generated commands with some leases, queries and movements of the clock
/// between them.
pub fn generate(examples: &[TestAction], words: &[Vec<u8>], seed: u64, count: usize) -> Vec<TestAction> {
    let mut chance = Rng::of(seed);
    // A generator of its own, so that queries do not change the generated commands.
    let mut asking = Rng::of(seed ^ 0x7175_6572_7900);
    let mut maker = Maker { words, pool: Vec::new(), asked: Vec::new() };
    let mut actions: Vec<TestAction> = examples.to_vec();
    for example in examples {
        match example {
            TestAction::Command(command) => maker.keep(command.to_vec(), &mut chance),
            TestAction::Query(request) => maker.asked.push(request.to_vec()),
            _ => {}
        }
    }
    for _ in 0..count {
        match chance.below(60) {
            0..=2 => actions.push(TestAction::Advance(ADVANCES_MS[chance.below(ADVANCES_MS.len())])),
            3 => actions.push(TestAction::Grant { ttl_ms: TTLS_MS[chance.below(TTLS_MS.len())], id: 0 }),
            // One of the first lease ids. The lease may have ended, or not exist.
            4 => actions.push(TestAction::Revoke(1 + chance.below(8) as u64)),
            5..=9 => actions.push(TestAction::Query(maker.query(&mut asking).into())),
            _ => {}
        }
        let command = maker.command(&mut chance);
        actions.push(TestAction::Command(Bytes::from(command.clone())));
        maker.keep(command, &mut chance);
    }
    actions
}

/// Replaces nine in ten of the commands and queries with calls that are generated from the types of
/// `interface`. The rest stay, to test how the machine refuses them.
pub fn make_typed(actions: &mut [TestAction], interface: &Interface, seed: u64) {
    let (mut chance, mut values) = (Rng::of(seed ^ 0x7479_7065_6400), Rng::of(seed ^ 0x7661_6c75_6500));
    let mut sampler = Sampler::new(|end| values.below(end));
    for action in actions {
        let (bytes, functions) = match action {
            TestAction::Command(bytes) => (bytes, &interface.commands),
            TestAction::Query(bytes) => (bytes, &interface.queries),
            _ => continue,
        };
        if functions.is_empty() || chance.one_in(10) {
            continue;
        }
        let function = sampler.choose(functions);
        let call = function.encode_arguments(sampler.arguments(function).as_bytes());
        let call = call.expect("generated arguments fit their types");
        if call.len() <= CALL_BYTES_MAX {
            *bytes = call.into();
        }
    }
}

struct Maker<'a> {
    words: &'a [Vec<u8>],
    /// Commands for mutation.
    pool: Vec<Vec<u8>>,
    /// Examples of queries.
    asked: Vec<Vec<u8>>,
}

impl Maker<'_> {
    fn keep(&mut self, command: Vec<u8>, chance: &mut Rng) {
        if self.pool.len() < POOL_MAX {
            self.pool.push(command);
        } else {
            let at = chance.below(POOL_MAX);
            self.pool[at] = command;
        }
    }

    fn command(&mut self, chance: &mut Rng) -> Vec<u8> {
        let mut command = match self.pool.is_empty() || chance.one_in(12) {
            true => self.fresh(chance),
            false => self.pool[chance.below(self.pool.len())].clone(),
        };
        // A quarter is repeated unchanged, because machines may respond differently the second time.
        if !chance.one_in(4) {
            for _ in 0..=chance.below(3) {
                self.change(&mut command, chance);
            }
        }
        command.truncate(COMMAND_BYTES_MAX);
        command
    }

    /// Returns an example, changed or not, or else a word or command: machines often use the same names in
    /// queries.
    fn query(&mut self, chance: &mut Rng) -> Vec<u8> {
        if self.asked.is_empty() || chance.one_in(4) {
            return if chance.one_in(2) { self.word(chance) } else { self.command(chance) };
        }
        let mut query = self.asked[chance.below(self.asked.len())].clone();
        if chance.one_in(2) {
            self.change(&mut query, chance);
        }
        query.truncate(COMMAND_BYTES_MAX);
        query
    }

    /// Returns random words with separators.
    fn fresh(&self, chance: &mut Rng) -> Vec<u8> {
        let mut command = Vec::new();
        for at in 0..=chance.below(4) {
            if at > 0 {
                command.extend_from_slice(SEPARATORS[chance.below(SEPARATORS.len())].as_bytes());
            }
            command.extend_from_slice(&self.word(chance));
        }
        command
    }

    fn word(&self, chance: &mut Rng) -> Vec<u8> {
        match chance.below(4) {
            0 => NUMBERS[chance.below(NUMBERS.len())].into(),
            1 => format!("k{}", chance.below(16)).into(),
            2 => chance.below(1_000).to_string().into(),
            _ if self.words.is_empty() => b"k".to_vec(),
            _ => self.words[chance.below(self.words.len())].clone(),
        }
    }

    fn change(&self, command: &mut Vec<u8>, chance: &mut Rng) {
        match chance.below(8) {
            0..=2 => {
                if let Some(span) = span_of(command, chance, u8::is_ascii_alphanumeric) {
                    command.splice(span, self.word(chance));
                }
            }
            3 => {
                let number = span_of(command, chance, u8::is_ascii_digit);
                let other = NUMBERS[chance.below(NUMBERS.len())].bytes();
                let span = number.unwrap_or(command.len()..command.len());
                command.splice(span, other);
            }
            4 => {
                let span = some_span(command, chance);
                command.splice(span, []);
            }
            5 => {
                let span = some_span(command, chance);
                let again = command[span.clone()].to_vec();
                command.splice(span.end..span.end, again);
            }
            6 if !command.is_empty() => {
                let at = chance.below(command.len());
                command[at] = chance.number() as u8;
            }
            _ if !self.pool.is_empty() => {
                let other = &self.pool[chance.below(self.pool.len())];
                let (keep, from) = (some_span(command, chance).end, some_span(other, chance).start);
                command.truncate(keep);
                command.extend_from_slice(&other[from..]);
            }
            _ => {}
        }
    }
}

/// Returns a random part of a command, which may be empty.
fn some_span(command: &[u8], chance: &mut Rng) -> Range<usize> {
    let start = chance.below(command.len() + 1);
    start..start + chance.below(command.len() - start + 1)
}

/// Chooses a maximal run of bytes for which `of` is true.
fn span_of(command: &[u8], chance: &mut Rng, of: fn(&u8) -> bool) -> Option<Range<usize>> {
    let mut spans: Vec<Range<usize>> = Vec::new();
    for (at, byte) in command.iter().enumerate() {
        match spans.last_mut().filter(|span| span.end == at) {
            _ if !of(byte) => {}
            Some(span) => span.end += 1,
            None => spans.push(at..at + 1),
        }
    }
    if spans.is_empty() { None } else { Some(spans.swap_remove(chance.below(spans.len()))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commands(actions: &[TestAction]) -> Vec<&Bytes> {
        actions
            .iter()
            .filter_map(|action| match action {
                TestAction::Command(bytes) => Some(bytes),
                _ => None,
            })
            .collect()
    }

    #[test]
    fn the_same_seed_gives_the_same_actions_and_examples_come_first() {
        let examples = [TestAction::Command("put colour 7".into()), TestAction::Advance(5)];
        let words = [b"get".to_vec(), b"delete".to_vec()];
        let actions = generate(&examples, &words, 7, 500);
        assert_eq!(actions, generate(&examples, &words, 7, 500));
        assert_ne!(actions, generate(&examples, &words, 8, 500));
        assert_eq!(actions[..2], examples);
        assert_eq!(commands(&actions).len(), 501);
        assert!(actions[2..].iter().any(|action| matches!(action, TestAction::Advance(_))));
        assert!(actions[2..].iter().any(|action| matches!(action, TestAction::Query(_))));
        assert!(commands(&actions).iter().all(|command| command.len() <= COMMAND_BYTES_MAX));
    }

    #[test]
    fn commands_are_near_to_the_examples_and_use_the_words() {
        let actions = generate(&[TestAction::Command("put colour 7".into())], &[b"delete".to_vec()], 1, 500);
        let with = |text: &str| {
            let has = |command: &&Bytes| command.windows(text.len()).any(|window| window == text.as_bytes());
            commands(&actions).into_iter().filter(has).count()
        };
        assert!(with("put") > 50 && with("colour") > 50 && with("delete") > 10, "{actions:?}");
    }

    #[test]
    fn there_are_commands_without_examples_and_words() {
        let actions = generate(&[], &[], 3, 50);
        assert_eq!(commands(&actions).len(), 50);
        assert!(commands(&actions).iter().filter(|command| command.is_empty()).count() < 10);
    }

    #[test]
    fn runs_are_found() {
        let mut chance = Rng::of(1);
        let mut number = |command: &[u8]| span_of(command, &mut chance, u8::is_ascii_digit);
        let mut found: Vec<_> = (0..50).filter_map(|_| number(b"a12b3")).map(|s| (s.start, s.end)).collect();
        found.sort_unstable();
        found.dedup();
        assert_eq!(found, [(1, 3), (4, 5)]);
        assert_eq!(number(b"ab"), None);
    }
}
