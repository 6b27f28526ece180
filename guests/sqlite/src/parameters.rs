//! Binds values to a statement's parameters: by name, by number, or in order.

use rusqlite::Statement;

use crate::failure::{Failure, FailureKind};
use crate::value::{self, NamedValues, Value, Values};

/// The values for a statement's parameters.
#[derive(Clone, Copy)]
pub struct Parameters<'a> {
    positional: &'a [Option<Value>],
    named: Option<&'a NamedValues>,
}

/// A parameter that takes a positional value.
struct Slot {
    /// SQLite's index, from 1.
    index: usize,
    /// The 2 of `$2`.
    number: Option<usize>,
    /// The position of its value, from 0.
    position: usize,
}

fn mismatch(message: String) -> Failure {
    Failure::new(FailureKind::Parameters, message)
}

impl<'a> Parameters<'a> {
    pub fn new(positional: &'a Option<Values>, named: &'a Option<NamedValues>) -> Parameters<'a> {
        let named = named.as_ref().filter(|named| !named.is_empty());
        Parameters { positional: positional.as_deref().unwrap_or_default(), named }
    }

    pub fn positional(values: &'a Values) -> Parameters<'a> {
        Parameters { positional: values, named: None }
    }

    pub fn is_empty(self) -> bool {
        self.positional.is_empty() && self.named.is_none()
    }

    /// Binds all parameters. Each must get a value, and each value must be used.
    pub fn bind(self, statement: &mut Statement) -> Result<(), Failure> {
        let count = statement.parameter_count();
        let (mut used, mut slots) = (Vec::new(), Vec::with_capacity(self.positional.len()));
        for index in 1..=count {
            let name = statement.parameter_name(index);
            let by_name = self.named.zip(name).and_then(|(named, name)| {
                named.get_key_value(name).or_else(|| named.get_key_value(&name[1..]))
            });
            if let Some((name, value)) = by_name {
                used.push(name);
                statement.raw_bind_parameter(index, value::to_sqlite(value))?;
            } else {
                slots.push(Slot { index, number: name.and_then(number_of), position: slots.len() });
            }
        }
        let (given, expected) = (self.positional.len(), order_by_number(&mut slots, statement)?);
        for Slot { index, position, .. } in slots {
            let Some(value) = self.positional.get(position) else {
                let name = statement.parameter_name(index).unwrap_or("?");
                return Err(mismatch(format!("parameter {index} of {count} ({name}) has no value")));
            };
            statement.raw_bind_parameter(index, value::to_sqlite(value))?;
        }
        used.sort_unstable();
        let mut names = self.named.into_iter().flat_map(NamedValues::keys);
        if let Some(name) = names.find(|name| used.binary_search(name).is_err()) {
            return Err(mismatch(format!("the statement has no parameter for the name {name:?}")));
        } else if given > expected {
            return Err(mismatch(format!("too many positional values: {given} given, {expected} expected")));
        }
        Ok(())
    }
}

/// The number in `$2`, `:2`, `@2` or `$2::text`. SQLite takes these for names, and ignores the number.
fn number_of(name: &str) -> Option<usize> {
    name.strip_prefix(['$', ':', '@'])?.split(':').next()?.parse().ok()
}

/// Gives the first value to the lowest number, and so on. Returns how many values the slots take.
fn order_by_number(slots: &mut [Slot], statement: &Statement) -> Result<usize, Failure> {
    let is_misplaced = |slot: &&Slot| slot.number.is_some_and(|number| number != slot.position + 1);
    let Some(misplaced) = slots.iter().find(is_misplaced) else { return Ok(slots.len()) };
    if let Some(other) = slots.iter().find(|slot| slot.number.is_none()) {
        let [misplaced, other] =
            [misplaced, other].map(|slot| statement.parameter_name(slot.index).unwrap_or("?"));
        return Err(mismatch(format!(
            "the statement mixes {misplaced} with {other}, so the order of the values is ambiguous: write \
             all parameters as $1, $2 and so on"
        )));
    }
    let mut numbers: Vec<_> = slots.iter().map(|slot| slot.number).collect();
    numbers.sort_unstable();
    numbers.dedup();
    for slot in slots {
        slot.position = numbers.partition_point(|number| *number < slot.number);
    }
    Ok(numbers.len())
}
