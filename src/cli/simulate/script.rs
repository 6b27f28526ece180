//! The steps of a simulation, and their text.
//!
//! Ids change when a step is deleted or the code is mended. So a step names an entry of an outbox by the step
//! that made it, and an argument may name a part of an earlier answer: `$3`, or `$3/0/id`.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

use super::blueprint::{Blueprint, split_machine};
use super::world::Story;
use crate::cli::application::unknown;
use crate::cli::{Usage, duration, output};
use crate::interface::{DefinitionKind, Type};
use crate::toolchain::terminal::text;

/// The highest number of a step, and the longest wait: 3,650 days, as for a timer.
const LABEL_MAX: usize = 100_000;
pub const WAIT_MS_MAX: u64 = 3_650 * 24 * 3_600_000;
/// The most characters of a comment, and the last column at which comments are aligned.
const COMMENT_CHARS_MAX: usize = 100;
const COMMENT_COLUMN_MAX: usize = 70;

#[derive(Clone, PartialEq)]
pub struct ScriptStep {
    /// The number by which later steps refer to it. 0 is the creation of the machines.
    pub label: usize,
    pub action: StepAction,
}

#[derive(Clone, PartialEq)]
pub enum StepAction {
    Call(ScriptCall),
    /// Moves the clock by these milliseconds. No timer fires.
    Wait(u64),
    /// Fires a timer, and first moves the clock to its time.
    Fire(EntryName),
    /// A message, webhook, request or event takes effect, but its sender does not know yet.
    Deliver(EntryName),
    /// The sender receives the outcome.
    Settle(EntryName, Settlement),
    /// Runs the next occurrence of a schedule, and first moves the clock to its time.
    Schedule(usize),
    Upgrade(usize),
}

#[derive(Clone, PartialEq)]
pub struct ScriptCall {
    pub user: usize,
    pub machine: usize,
    pub function: String,
    /// A string that begins with one `$` is a reference, and `$$` stands for `$`.
    pub arguments: Vec<(String, Value)>,
}

/// Identifies a timer, message or webhook.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryName {
    pub machine: usize,
    /// Empty for a timer.
    pub target: String,
    /// The step that made it.
    pub cause: usize,
    /// Counts the entries that have all else in common, from 1.
    pub ordinal: usize,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Settlement {
    /// It takes effect, and has the receiver's outcome. A stand-in gives the response at this position.
    Normal(usize),
    /// A webhook or request is refused, and has no effect.
    Refused,
    /// A message exceeds a limit of its receiver, or a request gets no connection in time. It has no effect.
    Failed,
    /// It has taken effect only if it was delivered.
    Unknown,
    /// A request takes effect, and its response is too long.
    Cut,
}

const FAULTS: [(&str, Settlement); 4] = [
    ("refused", Settlement::Refused),
    ("failed", Settlement::Failed),
    ("unknown", Settlement::Unknown),
    ("cut", Settlement::Cut),
];

impl ScriptCall {
    /// The steps whose answers it uses.
    pub fn causes(&self) -> Vec<usize> {
        let mut causes = Vec::new();
        for (_, value) in &self.arguments {
            visit_leaves(&mut value.clone(), &mut |leaf| {
                causes.extend(reference(leaf).map(|(cause, _)| cause))
            });
        }
        causes
    }
}

impl StepAction {
    /// The earlier steps that it names.
    pub fn causes(&self) -> Vec<usize> {
        match self {
            StepAction::Call(call) => call.causes(),
            StepAction::Fire(entry) | StepAction::Deliver(entry) | StepAction::Settle(entry, _) => {
                vec![entry.cause]
            }
            StepAction::Wait(_) | StepAction::Schedule(_) | StepAction::Upgrade(_) => Vec::new(),
        }
    }

    /// Visits the numbers and strings in the arguments.
    pub fn visit_values(&mut self, visit: &mut dyn FnMut(&mut Value)) {
        if let StepAction::Call(call) = self {
            call.arguments.iter_mut().for_each(|(_, value)| visit_leaves(value, visit));
        }
    }
}

pub fn visit_leaves(value: &mut Value, visit: &mut dyn FnMut(&mut Value)) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| visit_leaves(item, visit)),
        Value::Object(fields) => fields.values_mut().for_each(|field| visit_leaves(field, visit)),
        leaf => visit(leaf),
    }
}

/// The step and the JSON pointer of a reference.
pub fn reference(value: &Value) -> Option<(usize, &str)> {
    let text = value.as_str()?.strip_prefix('$')?;
    let (label, pointer) = text.split_at(text.find('/').unwrap_or(text.len()));
    Some((label.parse().ok()?, pointer))
}

/// Whether a value of a type can have a part with this JSON pointer.
pub fn can_have(ty: &Type, pointer: &str) -> bool {
    let Some(path) = pointer.strip_prefix('/') else { return true };
    let (name, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
    let position = name.parse::<usize>().ok();
    let part = match ty {
        Type::Option(inner) => return can_have(inner, pointer),
        Type::List(item) => position.map(|_| &**item),
        Type::Tuple(types) => position.and_then(|at| types.get(at)),
        Type::Map(..) | Type::Result(..) => return true,
        Type::Named(definition) => match &definition.kind {
            DefinitionKind::Record(fields) => fields.iter().find(|it| it.name == name).map(|it| &it.ty),
            DefinitionKind::Variant(cases) => {
                cases.iter().find(|it| it.name == name).and_then(|it| it.ty.as_ref())
            }
            DefinitionKind::Flags(_) => return position.is_some(),
            DefinitionKind::Enum(_) => None,
        },
        _ => None,
    };
    part.is_some_and(|part| can_have(part, rest))
}

/// A value as an argument, in which no string is a reference.
pub fn literal(value: &Value) -> Value {
    let mut value = value.clone();
    visit_leaves(&mut value, &mut |leaf| match leaf {
        Value::String(text) if text.starts_with('$') => text.insert(0, '$'),
        _ => {}
    });
    value
}

/// A line for each step, with its result as a comment.
pub fn lines(blueprint: &Blueprint, story: &Story) -> Vec<String> {
    let texts = Vec::from_iter(
        story.steps.iter().map(|it| format!("{} {}", it.label, describe(blueprint, &it.action))),
    );
    let width = texts.iter().map(|text| text.chars().count()).max().unwrap_or(0).min(COMMENT_COLUMN_MAX);
    let line = |(text, comment): (&String, &String)| {
        let comment = output::printable(comment.as_bytes());
        match comment.chars().count() {
            0 => text.clone(),
            1..=COMMENT_CHARS_MAX => format!("{text:width$}  # {comment}"),
            _ => format!("{text:width$}  # {comment:.COMMENT_CHARS_MAX$}..."),
        }
    };
    texts.iter().zip(&story.comments).map(line).collect()
}

fn describe(blueprint: &Blueprint, action: &StepAction) -> String {
    let name = |machine: &usize| &blueprint.machines[*machine].name;
    let entry = |EntryName { machine, target, cause, ordinal }: &EntryName| {
        let target = if target.is_empty() { String::new() } else { format!(" to {target}") };
        let ordinal = if *ordinal == 1 { String::new() } else { format!(".{ordinal}") };
        format!("{}{target} from {cause}{ordinal}", name(machine))
    };
    match action {
        StepAction::Call(ScriptCall { user, machine, function, arguments }) => {
            let arguments = String::from_iter(arguments.iter().map(|(name, value)| {
                format!(" {name}={}", output::printable_json(value.to_string().as_bytes()))
            }));
            format!("call {} {function}{arguments} as {}", name(machine), blueprint.users[*user].name)
        }
        StepAction::Wait(ms) => format!("wait {}", duration::shown(*ms)),
        StepAction::Fire(timer) => format!("fire {}", entry(timer)),
        StepAction::Deliver(sent) => format!("deliver {}", entry(sent)),
        StepAction::Settle(sent, Settlement::Normal(at @ 1..)) => {
            format!("settle {} response {}", entry(sent), at + 1)
        }
        StepAction::Settle(sent, settlement) => {
            let fault = FAULTS.iter().find(|(_, own)| own == settlement).map(|(word, _)| format!(" {word}"));
            format!("settle {}{}", entry(sent), fault.unwrap_or_default())
        }
        StepAction::Schedule(at) => format!("schedule {}", blueprint.schedules[*at].name),
        StepAction::Upgrade(machine) => format!("upgrade {}", name(machine)),
    }
}

pub fn read(blueprint: &Blueprint, file: &Path) -> anyhow::Result<Vec<ScriptStep>> {
    let (mut steps, mut labels) = (Vec::new(), BTreeSet::from([0]));
    for (number, line) in
        text::file(file)?.replace("\r\n", "\n").split(['\n', '\r']).map(str::trim).enumerate()
    {
        if !line.is_empty() && !line.starts_with('#') {
            let step = parse_step(blueprint, line, &mut labels);
            steps.push(step.map_err(|why| Usage(format!("{}:{}: {why}", file.display(), number + 1)))?);
        }
    }
    Ok(steps)
}

/// Parses a line. `labels` has the numbers of the steps before it.
fn parse_step(blueprint: &Blueprint, line: &str, labels: &mut BTreeSet<usize>) -> Result<ScriptStep, String> {
    let (label, rest) = first_word(line);
    let label = label.parse().ok().filter(|label| *label <= LABEL_MAX && !labels.contains(label));
    let label =
        label.ok_or_else(|| format!("begin the step with a number of its own, from 1 to {LABEL_MAX}"))?;
    let action = parse_action(blueprint, rest)?;
    if let Some(cause) = action.causes().iter().find(|cause| !labels.contains(cause)) {
        return Err(format!("no earlier step has the number {cause}"));
    }
    labels.insert(label);
    Ok(ScriptStep { label, action })
}

fn parse_action(blueprint: &Blueprint, line: &str) -> Result<StepAction, String> {
    let machine = |name: &str| split_machine(&blueprint.machines, name).map(|(position, _)| position);
    let number = |text: &str| text.parse::<usize>().map_err(|_| format!("{text:?} is not a number"));
    let entry = |name: &str, target: &str, from: &str| -> Result<EntryName, String> {
        let (cause, ordinal) = from.split_once('.').unwrap_or((from, "1"));
        Ok(EntryName {
            machine: machine(name)?,
            target: target.into(),
            cause: number(cause)?,
            ordinal: number(ordinal)?,
        })
    };
    Ok(match words(line)[..] {
        ["call", ..] => StepAction::Call(parse_call(blueprint, first_word(line).1)?),
        ["wait", time] => match duration::milliseconds(time)? {
            ms @ ..=WAIT_MS_MAX => StepAction::Wait(ms),
            _ => return Err(format!("a wait of {time}: the limit is {}", duration::shown(WAIT_MS_MAX))),
        },
        ["fire", name, "from", from] => StepAction::Fire(entry(name, "", from)?),
        ["deliver", name, "to", target, "from", from] => StepAction::Deliver(entry(name, target, from)?),
        ["settle", name, "to", target, "from", from, ref outcome @ ..] => {
            let responses = blueprint.application.simulation.responses.get(target).map_or(1, Vec::len);
            let settlement = match outcome {
                [] => Settlement::Normal(0),
                ["response", at] if (1..=responses).contains(&number(at)?) => {
                    Settlement::Normal(number(at)? - 1)
                }
                _ => {
                    let fault = FAULTS.iter().find(|(word, _)| outcome == [*word]);
                    fault
                        .ok_or(format!(
                            "the outcomes are refused, failed, unknown, cut, and response 1 to {responses}"
                        ))?
                        .1
                }
            };
            StepAction::Settle(entry(name, target, from)?, settlement)
        }
        ["schedule", name] => {
            let names = Vec::from_iter(blueprint.schedules.iter().map(|it| it.name.as_str()));
            StepAction::Schedule(
                names.iter().position(|it| *it == name).ok_or_else(|| unknown("schedule", name, &names))?,
            )
        }
        ["upgrade", name] if blueprint.machines[machine(name)?].former.is_some() => {
            StepAction::Upgrade(machine(name)?)
        }
        ["upgrade", name] => return Err(format!("give the earlier version of {name} with --from")),
        _ => {
            return Err("write `call ...`, `wait TIME`, `fire MACHINE from STEP`, `upgrade MACHINE`, \
                `schedule NAME`, or `deliver` or `settle` with `MACHINE to TARGET from STEP`"
                .into());
        }
    })
}

fn parse_call(blueprint: &Blueprint, line: &str) -> Result<ScriptCall, String> {
    const FORM: &str = "write `call MACHINE FUNCTION NAME=JSON... as USER`";
    let (machine, rest) = split_machine(&blueprint.machines, line)?;
    let ((function, mut rest), mut arguments) = (first_word(rest), Vec::new());
    while let Some((name, _)) = first_word(rest).0.split_once('=') {
        let mut values = serde_json::Deserializer::from_str(&rest[name.len() + 1..]).into_iter::<Value>();
        arguments.push((name.to_owned(), values.next().and_then(Result::ok).ok_or(FORM)?));
        rest = rest[name.len() + 1 + values.byte_offset()..].trim_start();
    }
    let ["as", name] = words(rest)[..] else { return Err(FORM.into()) };
    let names = Vec::from_iter(blueprint.users.iter().map(|user| user.name.as_str()));
    let user = names.iter().position(|own| *own == name).ok_or_else(|| unknown("user", name, &names))?;
    Ok(ScriptCall { user, machine, function: function.into(), arguments })
}

/// The words before a comment.
fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().take_while(|word| !word.starts_with('#')).collect()
}

pub fn first_word(line: &str) -> (&str, &str) {
    let (word, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    (word, rest.trim_start())
}
