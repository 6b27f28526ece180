//! Conditions on the claims of a token, such as `tid=A,B and groups="Research and Development"`.
//!
//! Promises: a claim that is missing or null passes no test, so a misspelt name admits nobody. Only the test
//! of a flag can admit its absence.

use serde_json::Value;

use super::{claims, quoted, trust};
use crate::id::ClusterVersion;

/// The separator of a claim that has a list in one text: OAuth's scopes, and Clerk's permissions, features
/// and plans.
pub(super) fn separator(claim: &str) -> Option<char> {
    match claim {
        "scope" | "scp" => Some(' '),
        "o.per" | "fea" | "pla" => Some(','),
        _ => None,
    }
}

/// Tests that must all pass.
pub struct ClaimCondition<'t>(Vec<ClaimTest<'t>>);

struct ClaimTest<'t> {
    claim: &'t str,
    is_negated: bool,
    /// Whether its values begin with a bracket, outside of quotes.
    has_bracket: bool,
    alternatives: Vec<ValuePattern<'t>>,
}

enum ValuePattern<'t> {
    Exact(String),
    /// The parts before and after a `*`.
    Wildcard(&'t str, &'t str),
}

impl<'t> ClaimCondition<'t> {
    pub fn parse(text: &'t str) -> Result<ClaimCondition<'t>, String> {
        let (mut rest, mut tests) = (text, Vec::new());
        while let Some(test) = ClaimTest::read(&mut rest) {
            tests.push(test);
            match rest.strip_prefix(" and ") {
                Some(next) => rest = next,
                None if rest.is_empty() => return Ok(ClaimCondition(tests)),
                None => break,
            }
        }
        Err(format!(
            "cannot read the condition {} at {}: write CLAIM=VALUE,... or CLAIM!=VALUE,..., joined by ` and \
             `. A value can have one `*`; one with a space, a comma or `=` needs double quotes",
            quoted(text),
            quoted(rest)
        ))
    }

    /// The names of the claims that it tests.
    pub fn claims(&self) -> impl Iterator<Item = &'t str> {
        self.0.iter().map(|test| test.claim)
    }

    /// Refuses `groups!=[a,b]`. The brackets belong to the values, so it would admit both groups.
    pub(super) fn check_brackets(&self) -> Result<(), String> {
        self.0.iter().find(|test| test.is_negated && test.has_bracket).map_or(Ok(()), |test| {
            Err(format!(
                "the values of `{0}!=` begin with a bracket, so they would exclude nobody: write `{0}!=A,B`, \
                 or put a value with a bracket in double quotes",
                test.claim
            ))
        })
    }

    /// The only value of a claim that it admits.
    pub(super) fn only_value(&self, claim: &str) -> Option<&str> {
        self.0.iter().find_map(|test| match &test.alternatives[..] {
            [ValuePattern::Exact(value)] if test.claim == claim && !test.is_negated => Some(value.as_str()),
            _ => None,
        })
    }

    /// Checks that the provider vouches for each tested claim. A condition that lists the values of a
    /// claim's flag decides about that flag itself.
    pub(super) fn check_trust(&self, all: &Value, version: ClusterVersion) -> Result<(), String> {
        for claim in self.claims() {
            trust::check_author(claim)?;
            if let Some(flag) = trust::unverified_flag_of_value(all, claim)?
                && !self.0.iter().any(|test| test.claim == flag && test.lists_values())
            {
                return Err(trust::unverified(claim, &flag));
            }

            let has_flag = |flag: &String| claims::find(all, flag).is_ok_and(|value| value.is_some());
            if version >= ClusterVersion::SAFE_DEFAULTS
                && trust::is_address(claim)
                && !self.names_flag_of(claim)
                && !trust::flags_of(claim).iter().any(has_flag)
            {
                return Err(format!(
                    "the token does not say that its claim `{claim}` is verified. If the provider confirms \
                     every address, {}",
                    trust::acceptance(claim)
                ));
            }
        }
        Ok(())
    }

    /// Whether it lists the values of a flag of this claim.
    pub(super) fn names_flag_of(&self, claim: &str) -> bool {
        let flags = trust::flags_of(claim);
        self.0.iter().any(|test| test.lists_values() && flags.iter().any(|flag| flag == test.claim))
    }

    /// For each test that fails: its claim, and a value that would pass. Two numbers in a row give the same
    /// value, as for colleagues, unless it replaces a personal one such as an address.
    pub(super) fn samples(&self, all: &Value, number: usize) -> Vec<(&'t str, String)> {
        let mut samples = Vec::new();
        for test in &self.0 {
            let value = claims::read(all, test.claim).ok().flatten();
            if test.passes(value) {
                continue;
            }
            let number = if value.is_some() { number } else { number / 2 };
            let sample = match &test.alternatives[number % test.alternatives.len()] {
                ValuePattern::Exact(value) if !test.is_negated => value.clone(),
                ValuePattern::Wildcard(start, end) if !test.is_negated => format!("{start}x{number}{end}"),
                ValuePattern::Exact(value) if value == "true" || value == "false" => {
                    (value == "false").to_string()
                }
                _ => format!("x{number}"),
            };
            samples.push((test.claim, sample));
        }
        samples
    }

    /// The first claim that fails its test. The error says why a claim cannot be read.
    pub(super) fn failed_claim(&self, all: &Value) -> Result<Option<&'t str>, String> {
        for test in &self.0 {
            if !test.passes(claims::read(all, test.claim)?) {
                return Ok(Some(test.claim));
            }
        }
        Ok(None)
    }
}

impl<'t> ClaimTest<'t> {
    /// Whether it names each value that it admits.
    fn lists_values(&self) -> bool {
        !self.is_negated && self.alternatives.iter().all(|it| matches!(it, ValuePattern::Exact(_)))
    }

    /// Takes a test from the start of `rest`.
    fn read(rest: &mut &'t str) -> Option<ClaimTest<'t>> {
        let (name, values) = rest.split_once('=')?;
        let claim = name.strip_suffix('!').unwrap_or(name);
        if claim.is_empty() || claim.contains([' ', ',', '"', '<', '>']) {
            return None;
        }
        *rest = values;
        let mut alternatives = vec![ValuePattern::read(rest)?];
        while let Some(next) = rest.strip_prefix(',') {
            *rest = next;
            alternatives.push(ValuePattern::read(rest)?);
        }
        Some(ClaimTest {
            claim,
            is_negated: claim != name,
            has_bracket: values.starts_with(['[', '(', '{']),
            alternatives,
        })
    }

    fn passes(&self, value: Option<&Value>) -> bool {
        match value.filter(|value| !value.is_null()) {
            Some(value) => self.matches(value) != self.is_negated,
            None => {
                trust::is_flag(self.claim)
                    && self.lists_values()
                    && self.alternatives.iter().any(|pattern| pattern.matches(trust::MISSING))
            }
        }
    }

    fn matches(&self, value: &Value) -> bool {
        let is_listed = |text: &str| self.alternatives.iter().any(|pattern| pattern.matches(text));
        match value {
            Value::Null => false,
            Value::Array(items) => items.iter().any(|item| self.matches(item)),
            // Cognito sends its flags as texts.
            Value::String(text) if text == "false" => self.matches(&Value::Bool(false)),
            Value::String(text) => match separator(self.claim) {
                Some(',') => is_listed(text) || text.split(',').map(str::trim).any(is_listed),
                Some(separator) => text.split(separator).any(is_listed),
                None => is_listed(text),
            },
            // Providers send `false`, like the empty text, for a value that the user lacks.
            Value::Bool(false) => {
                self.alternatives.iter().any(|it| matches!(it, ValuePattern::Exact(text) if text == "false"))
            }
            Value::Bool(true) | Value::Number(_) => is_listed(&value.to_string()),
            // An object passes no test with `!=`, and `=*` only if it has a value.
            Value::Object(members) => {
                self.is_negated
                    || self.alternatives.iter().any(|it| matches!(it, ValuePattern::Wildcard("", "")))
                        && members.values().any(|member| self.matches(member))
            }
        }
    }
}

impl<'t> ValuePattern<'t> {
    /// Takes a value from the start of `rest`.
    fn read(rest: &mut &'t str) -> Option<ValuePattern<'t>> {
        let text = *rest;
        if text.starts_with('"') {
            let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
            let value = strings.next()?.ok()?;
            *rest = &text[strings.byte_offset()..];
            return Some(ValuePattern::Exact(value));
        }
        let (word, after) = text.split_at(text.find([' ', ',']).unwrap_or(text.len()));
        if word.is_empty() || word.contains(['=', '"', '\'']) || word.matches('*').count() > 1 {
            return None;
        }
        *rest = after;
        Some(match word.split_once('*') {
            Some((start, end)) => ValuePattern::Wildcard(start, end),
            None => ValuePattern::Exact(word.into()),
        })
    }

    fn matches(&self, text: &str) -> bool {
        match self {
            ValuePattern::Exact(value) => value == text,
            ValuePattern::Wildcard(start, end) => {
                !text.is_empty() && text.strip_prefix(start).is_some_and(|rest| rest.ends_with(end))
            }
        }
    }
}
