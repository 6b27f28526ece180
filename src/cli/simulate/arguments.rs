//! Chooses the arguments of calls.
//!
//! Machines refuse most values that only fit their types. So a value may also come from earlier answers and
//! arguments, or from the author's examples. Each parameter favours the origins of accepted calls.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::blueprint::Blueprint;
use super::script::{ScriptCall, literal};
use super::world::SimulatedWorld;
use crate::cli::output;
use crate::id::LogTime;
use crate::interface::{DefinitionKind, Field, Function, FunctionKind, Sampler, Type};
use crate::trial::check::Rng;

/// The most values that a run remembers, and the most that one call adds.
const KNOWN_MAX: usize = 400;
const LEARNED_MAX: usize = 40;
const OFFSETS_MS: [i64; 7] = [-86_400_000, 0, 1_000, 60_000, 3_600_000, 86_400_000, 7 * 86_400_000];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ValueOrigin {
    Sample,
    /// A new text, a user's name, a round number, or a time near the clock.
    Invention,
    Example,
    /// An earlier value with the same name and type.
    Namesake,
    /// An answer of a command, such as a new id.
    Answer,
    /// Any earlier value of the type.
    Earlier,
    /// Any earlier integer, or the one beside it.
    Neighbour,
}

const ORIGINS: [(ValueOrigin, usize); 7] = [
    (ValueOrigin::Sample, 4),
    (ValueOrigin::Invention, 2),
    (ValueOrigin::Example, 2),
    (ValueOrigin::Namesake, 4),
    (ValueOrigin::Answer, 3),
    (ValueOrigin::Earlier, 1),
    (ValueOrigin::Neighbour, 2),
];

struct KnownValue {
    name: String,
    ty: Type,
    value: Value,
    /// The value or a reference to it, as a script has it.
    argument: Value,
    /// The step that has shown it.
    label: usize,
    is_answer: bool,
}

/// A machine, a function, the name of a value in its arguments, and that value's origin.
type OriginKey = (usize, String, String, ValueOrigin);

pub struct ArgumentChooser<'a> {
    blueprint: &'a Blueprint,
    random: Rng,
    examples: Vec<KnownValue>,
    known: Vec<KnownValue>,
    has_extremes: bool,
    /// The arguments of each function's last call that was accepted, or refused with a hint such as a limit.
    promising: BTreeMap<(usize, String), Value>,
    /// The accepted commands of this run.
    pub accepted: Vec<ScriptCall>,
    /// The accepted calls and all calls, of all runs.
    results: BTreeMap<OriginKey, (usize, usize)>,
    /// The origins in the last call, and the step from which it last took a value.
    chosen: Vec<OriginKey>,
    related: Option<usize>,
}

impl<'a> ArgumentChooser<'a> {
    pub fn new(blueprint: &'a Blueprint, seed: u64) -> ArgumentChooser<'a> {
        let mut examples = Vec::new();
        for (function, arguments) in blueprint.machines.iter().flat_map(|machine| &machine.examples) {
            walk_fields(&function.parameters, &mut arguments.clone(), "", &mut |name, ty, value, _| {
                let (name, ty, argument) = (name.into(), ty.clone(), literal(value));
                examples.push(KnownValue {
                    name,
                    ty,
                    value: value.clone(),
                    argument,
                    label: 0,
                    is_answer: false,
                });
            });
        }
        let (known, results, chosen) = Default::default();
        ArgumentChooser {
            blueprint,
            random: Rng::of(seed),
            examples,
            known,
            has_extremes: false,
            promising: BTreeMap::new(),
            accepted: Vec::new(),
            results,
            chosen,
            related: None,
        }
    }

    pub fn begin_run(&mut self) {
        self.known.clear();
        self.promising.clear();
        self.accepted.clear();
        self.has_extremes = self.random.one_in(2);
    }

    pub fn choose(
        &mut self,
        user: usize,
        machine: usize,
        function: &Function,
        now_ms: u64,
    ) -> Vec<(String, Value)> {
        (self.chosen, self.related) = (Vec::new(), None);
        // An exact repetition competes for the same thing, perhaps as another user or after a deadline.
        let accepted = Vec::from_iter(
            self.accepted.iter().filter(|it| it.machine == machine && it.function == function.name),
        );
        if !accepted.is_empty() && function.parameters.len() > 1 && self.random.one_in(5) {
            return pick(&mut self.random, &accepted).arguments.clone();
        }
        let examples =
            self.blueprint.machines[machine].examples.iter().filter(|(own, _)| own.name == function.name);
        let mut arguments = match weighted(&mut self.random, examples.map(|(_, it)| (it, 1)).collect()) {
            Some(example) if self.blueprint.users[user].is_hook() || self.random.one_in(5) => {
                literal(example)
            }
            _ => {
                let fresh = self.generate(machine, function, now_ms);
                self.vary(machine, function, fresh)
            }
        };
        let named = function.parameters.iter().map(|it| (it.name.clone(), arguments[&it.name].take()));
        named.filter(|(_, value)| !value.is_null()).collect()
    }

    /// Often repeats a promising call with one fresh argument, so that many calls concern the same row.
    fn vary(&mut self, machine: usize, function: &Function, mut fresh: Value) -> Value {
        let earlier = self.promising.get(&(machine, function.name.clone()));
        let Some(earlier) = earlier.filter(|_| function.parameters.len() > 1 && self.random.one_in(2)) else {
            return fresh;
        };
        let (mut varied, name) = (earlier.clone(), &pick(&mut self.random, &function.parameters).name);
        varied[name] = fresh[name].take();
        self.chosen.retain(|(_, _, own, _)| own == name);
        varied
    }

    fn generate(&mut self, machine: usize, function: &Function, now_ms: u64) -> Value {
        let sampler = Sampler::new(|end| self.random.below(end));
        let mut sampler = if self.has_extremes { sampler } else { sampler.without_extremes() };
        let mut arguments = serde_json::from_str(&sampler.arguments(function)).expect("a sample is JSON");
        walk_fields(&function.parameters, &mut arguments, "", &mut |name, ty, value, _| {
            let mut options = Vec::from_iter(ORIGINS.map(|(origin, weight)| {
                let (accepted, all) = self
                    .results
                    .get(&(machine, function.name.clone(), name.into(), origin))
                    .unwrap_or(&(0, 0));
                let factor = if origin == ValueOrigin::Answer && is_id(name) { 5 } else { 1 };
                (origin, factor * weight * (3 + 50 * (accepted + 1) / (all + 2)).pow(2))
            }));
            while let Some(origin) = weighted(&mut self.random, options.clone()) {
                let found = match origin {
                    ValueOrigin::Sample => Some(value.clone()),
                    ValueOrigin::Invention => self.invent(name, ty, now_ms),
                    _ => self.recall(origin, name, ty),
                };
                if let Some(found) = found {
                    *value = self.as_reference(name, ty, found);
                    self.chosen.push((machine, function.name.clone(), name.into(), origin));
                    break;
                }
                options.retain(|(own, _)| *own != origin);
            }
        });
        arguments
    }

    /// Replaces an id with the answer that gave it, so that it keeps its meaning when steps are deleted.
    fn as_reference(&self, name: &str, ty: &Type, value: Value) -> Value {
        let answer = self.known.iter().find(|it| it.is_answer && it.ty == *ty && it.value == value);
        answer.filter(|_| is_id(name)).map_or(value, |it| it.argument.clone())
    }

    fn invent(&mut self, name: &str, ty: &Type, now_ms: u64) -> Option<Value> {
        let (random, users) = (&mut self.random, &self.blueprint.users);
        let (number, time_ms) = (random.below(100), now_ms.saturating_add_signed(*pick(random, &OFFSETS_MS)));
        Some(match ty {
            Type::String if name.contains("mail") => {
                json!(format!("{}@example.com", pick(random, &["ann", "bob"])))
            }
            Type::String if random.one_in(3) => literal(&json!(pick(random, users).name)),
            Type::String => json!(format!("{name}-{number}")),
            Type::Uuid => json!(format!("00000000-0000-4000-8000-{number:012}")),
            Type::Timestamp => json!(output::time(LogTime(time_ms))),
            Type::Date => json!(output::time(LogTime(time_ms)).split('T').next()),
            Type::U64 | Type::S64 if random.one_in(4) => integer(ty, time_ms.into())?,
            _ => integer(ty, *pick(random, &[0, 10, 60, 100, 1_000, 3_600, 100_000]))?,
        })
    }

    fn recall(&mut self, origin: ValueOrigin, name: &str, ty: &Type) -> Option<Value> {
        let values = if origin == ValueOrigin::Example { &self.examples } else { &self.known };
        let mut fitting = Vec::from_iter(values.iter().filter(|it| match origin {
            ValueOrigin::Neighbour => it.ty.integer_range().is_some(),
            ValueOrigin::Answer => it.is_answer && it.ty == *ty,
            ValueOrigin::Earlier => it.ty == *ty,
            _ => it.name == name && it.ty == *ty,
        }));
        // The parts of a key belong together, and recent values name things that are still in use.
        if self.random.one_in(2) && fitting.iter().any(|it| Some(it.label) == self.related) {
            fitting.retain(|it| Some(it.label) == self.related);
        } else if origin != ValueOrigin::Example {
            let recent = *pick(&mut self.random, &[1, 1, 3, KNOWN_MAX]);
            fitting.drain(..fitting.len().saturating_sub(recent));
        }
        let known = fitting.get(self.random.below(fitting.len().max(1)))?;
        self.related = Some(known.label);
        match origin {
            ValueOrigin::Neighbour => {
                integer(ty, integer_of(&known.value)?.checked_add(*pick(&mut self.random, &[-1, 0, 1]))?)
            }
            _ => Some(known.argument.clone()),
        }
    }

    /// Takes note of the call that was chosen last.
    pub fn learn(
        &mut self,
        world: &SimulatedWorld,
        kind: FunctionKind,
        function: &Function,
        call: &ScriptCall,
    ) {
        let (label, mut learned) = (world.label, Vec::new());
        let (answer, is_command) = (world.story.answers.get(&label), kind == FunctionKind::Command);
        for key in self.chosen.drain(..) {
            let (accepted, all) = self.results.entry(key).or_default();
            (*accepted, *all) = (*accepted + usize::from(answer.is_some()), *all + 1);
        }
        let mut add = |name: &str, ty: &Type, argument: Value, is_answer: bool| {
            if let Some(value) = world.story.resolve(&argument).filter(|_| learned.len() < LEARNED_MAX) {
                learned.push(KnownValue {
                    name: name.into(),
                    ty: ty.clone(),
                    value,
                    argument,
                    label,
                    is_answer,
                });
            }
        };
        if let (Some(ty), Some(answer)) = (&function.answer, answer) {
            walk("", ty, &mut answer.clone(), "", &mut |name, ty, value, pointer| {
                if is_command || !self.known.iter().any(|it| it.name == name && it.value == *value) {
                    let is_plain = !is_command && is_small(value);
                    add(
                        name,
                        ty,
                        if is_plain { value.clone() } else { json!(format!("${label}{pointer}")) },
                        is_command,
                    );
                }
            });
        }
        let mut add_plain =
            |name: &str, ty: &Type, value: &mut Value, _: &str| add(name, ty, value.take(), false);
        if is_command && answer.is_some() {
            self.accepted.push(call.clone());
            walk_fields(
                &function.parameters,
                &mut Value::from_iter(call.arguments.clone()),
                "",
                &mut add_plain,
            );
        } else if let (Some(ty), Some(error)) = (&function.error, &world.last_error) {
            walk("", ty, &mut literal(error), "", &mut add_plain);
        }
        if answer.is_some() || !learned.is_empty() {
            self.promising
                .insert((call.machine, call.function.clone()), Value::from_iter(call.arguments.clone()));
        } else if self.random.one_in(2) {
            self.promising.remove(&(call.machine, call.function.clone()));
        }
        self.known.extend(learned);
        self.known.drain(..self.known.len().saturating_sub(KNOWN_MAX));
    }
}

/// Receives a number or a text: the name of its field, its type, itself, and its JSON pointer.
type LeafVisitor<'a> = dyn FnMut(&str, &Type, &mut Value, &str) + 'a;

fn walk_fields(fields: &[Field], record: &mut Value, pointer: &str, visit: &mut LeafVisitor) {
    for Field { name, ty, .. } in fields {
        if let Some(value) = record.get_mut(name) {
            walk(name, ty, value, &format!("{pointer}/{name}"), visit);
        }
    }
}

fn walk(name: &str, ty: &Type, value: &mut Value, pointer: &str, visit: &mut LeafVisitor) {
    match (ty, value) {
        (Type::Bool, _) | (_, Value::Null) => {}
        (Type::Option(inner), value) => walk(name, inner, value, pointer, visit),
        (Type::List(ty), Value::Array(items)) => {
            for (at, item) in items.iter_mut().enumerate().take(LEARNED_MAX) {
                walk(name, ty, item, &format!("{pointer}/{at}"), visit);
            }
        }
        (Type::Tuple(types), Value::Array(items)) => {
            for (at, (ty, item)) in types.iter().zip(items).enumerate() {
                walk(name, ty, item, &format!("{pointer}/{at}"), visit);
            }
        }
        (Type::Named(definition), value) => match &definition.kind {
            DefinitionKind::Record(fields) => walk_fields(fields, value, pointer, visit),
            DefinitionKind::Variant(cases) => {
                for case in cases {
                    if let (Some(ty), Some(inner)) = (&case.ty, value.get_mut(&case.name)) {
                        walk(&case.name, ty, inner, &format!("{pointer}/{}", case.name), visit);
                    }
                }
            }
            DefinitionKind::Enum(_) | DefinitionKind::Flags(_) => {}
        },
        (_, value) => visit(name, ty, value, pointer),
    }
}

fn is_id(name: &str) -> bool {
    name == "id" || name.ends_with("-id")
}

pub fn integer_of(value: &Value) -> Option<i128> {
    value.as_i64().map(i128::from).or_else(|| value.as_str()?.parse().ok())
}

/// Whether a value is an integer that is unlikely to be random.
pub fn is_small(value: &Value) -> bool {
    integer_of(value).is_some_and(|number| number.unsigned_abs() < 1_000)
}

/// The JSON of an integer, if the type can hold it.
fn integer(ty: &Type, number: i128) -> Option<Value> {
    let is_wide = matches!(ty, Type::U64 | Type::S64);
    ty.integer_range()?
        .contains(&number)
        .then(|| if is_wide { json!(number.to_string()) } else { json!(number as i64) })
}

/// One of `items`, which must not be empty.
pub fn pick<'a, T>(random: &mut Rng, items: &'a [T]) -> &'a T {
    &items[random.below(items.len())]
}

/// One of the options, with a probability in proportion to its weight.
pub fn weighted<T>(random: &mut Rng, options: Vec<(T, usize)>) -> Option<T> {
    let (chosen, mut sum) = (random.below(options.iter().map(|(_, weight)| weight).sum::<usize>().max(1)), 0);
    options.into_iter().find_map(|(option, weight)| {
        sum += weight;
        (sum > chosen).then_some(option)
    })
}
