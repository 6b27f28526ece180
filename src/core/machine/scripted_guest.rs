//! A scripted guest: an input is a list of actions, which the guest carries out.
//!
//! An input is text: actions joined by `;`, each a word with its arguments. `@100` stands for a hundred times
//! `x` and `""` for an empty word. Values that an action reads become part of the answer. The end of a lease
//! runs the actions stored under the key `on-end` (`$lease` and `$keys` are filled in), or else emits the
//! deletion of each attached key. The commands of timers, messages and replies are single words, with `+` for
//! `;` and `_` for spaces. `run KEY` runs such a word from the store or the memory.
//!
//! Like a component, it has a memory that dies with the instance, and a budget of 100 units. An action costs
//! 1 unit, or 2 in an instance that was restored, so that the use of the budget depends on how the instance
//! was created.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::error::Fault;
use crate::id::Digest;
use crate::machine::call::{CallError, CallState, LeaseFailure, LogLevel};
use crate::machine::event::EventKind;
use crate::machine::guest::{
    Components, Ending, Guest, GuestMemory, ImagePart, ImageSink, Input, Instance, QueryView, Unready,
};
use crate::machine::indexing;
use crate::machine::outbox::{Kind, Origin, Receipt};
use crate::machine::outcome::{Context, Refusal};
use crate::machine::view::Direction;

/// The usual budget of an input.
const BUDGET: u64 = 100;

/// The memory of an instance, which it keeps between calls.
pub type Memory = BTreeMap<String, String>;

/// The component. Creates instances, and shows tests their number and memory.
#[derive(Clone, Default)]
pub struct ScriptedGuest {
    /// The number of instances created.
    pub instances: Arc<AtomicU32>,
    /// The memory of the instance that applied the last input.
    pub memory: Arc<Mutex<Memory>>,
    /// Whether the host can reach the memory of its instances.
    pub has_images: bool,
}

/// All components of a scripted machine are the same program, with different digests.
impl Components for ScriptedGuest {
    fn component(&mut self, module: Digest) -> Result<Box<dyn Guest>, Unready> {
        match module {
            ABSENT => Err(Unready::Absent(module)),
            _ => Ok(Box::new(self.clone())),
        }
    }
}

/// A component whose bytes have not arrived.
pub const ABSENT: Digest = Digest([0xab; 32]);

impl Guest for ScriptedGuest {
    fn instance(&mut self) -> Result<Box<dyn Instance>, Fault> {
        self.instances.fetch_add(1, Ordering::Relaxed);
        let (shown, has_images) = (self.memory.clone(), self.has_images);
        let instance = ScriptedInstance { shown, has_images, factor: 1, ..Default::default() };
        instance.show();
        Ok(Box::new(instance))
    }
}

#[derive(Default)]
struct ScriptedInstance {
    shown: Arc<Mutex<Memory>>,
    memory: Memory,
    calls: u32,
    factor: u32,
    restored: bool,
    dead: bool,
    has_images: bool,
    /// The memory and the number of calls.
    savepoint: (Memory, u32),
}

impl GuestMemory for ScriptedInstance {
    fn size_bytes(&self) -> u64 {
        self.text().len() as u64
    }

    fn savepoint(&mut self) -> Result<(), Fault> {
        self.savepoint = (self.memory.clone(), self.calls);
        Ok(())
    }

    fn checkpoint(&mut self) -> Result<(), Fault> {
        self.savepoint()
    }

    fn undo(&mut self) -> Result<(), Fault> {
        (self.memory, self.calls) = self.savepoint.clone();
        self.dead = false;
        self.show();
        Ok(())
    }

    fn write_image(&mut self, sink: &mut ImageSink) -> Result<(), Fault> {
        self.memory.iter().try_for_each(|(key, value)| sink(key.as_bytes(), value.as_bytes()))
    }

    fn read_image(&mut self, parts: &mut dyn Iterator<Item = ImagePart>) -> Result<(), Fault> {
        self.memory = parts.map(|(key, value)| (text_of(&key), text_of(&value))).collect();
        Ok(())
    }
}

impl From<CallError> for Ending {
    fn from(error: CallError) -> Ending {
        match error {
            CallError::Limit(message) => Ending::Trapped(message),
            CallError::Fault(fault) => Ending::Fault(fault),
        }
    }
}

/// A running call.
struct Call<'a> {
    instance: &'a mut ScriptedInstance,
    call_state: &'a mut CallState,
    context: Context,
    budget: u64,
    answer: Vec<String>,
}

impl Instance for ScriptedInstance {
    fn apply(&mut self, mut call_state: CallState, context: Context, input: &Input) -> (CallState, Ending) {
        let actions = match input {
            Input::Created(text) | Input::Command(text) => text_of(text),
            Input::LeaseEnded { lease, keys } => self.on_end(&call_state, *lease, keys),
            Input::Upgraded { previous, argument } => text_of(argument).replace("$previous", &previous[..8]),
        };
        let ending = self.run(&mut call_state, context, &actions);
        self.show();
        (call_state, ending)
    }

    fn scale_budget(&mut self, factor: u32) {
        self.factor = factor;
        // The instance that a resident machine keeps is the last to get this call.
        self.show();
    }

    fn query(&mut self, mut call_state: CallState, view: QueryView, request: &[u8]) -> (CallState, Ending) {
        let context = Context { index: view.index, offset: 0, time: view.time, revision: view.revision };
        let ending = self.run(&mut call_state, context, &text_of(request));
        (call_state, ending)
    }

    fn save(&mut self, mut call_state: CallState) -> (CallState, Ending) {
        let actions = self.actions(&call_state, "on-save").unwrap_or_default();
        let mut ending = self.run(&mut call_state, Context::default(), &actions);
        if let Ending::Answer(_) = ending {
            let written =
                self.text().as_bytes().chunks(10).try_for_each(|chunk| call_state.write_chunk(chunk));
            ending = written.map_or_else(|error| self.end(error.into()), |()| ending);
        }
        (call_state, ending)
    }

    fn restore(&mut self, mut call_state: CallState) -> (CallState, Ending) {
        let mut text = Vec::new();
        loop {
            match call_state.read_chunk(7) {
                Ok(chunk) if chunk.is_empty() => break,
                Ok(chunk) => text.extend(chunk),
                Err(error) => return (call_state, self.end(error.into())),
            }
        }
        self.restored = true;
        for line in text_of(&text).lines() {
            let (key, value) = line.split_once(' ').expect("save writes a key and a value on each line");
            self.memory.insert(key.to_owned(), value.to_owned());
        }
        self.show();
        let actions = self.actions(&call_state, "on-restore").unwrap_or_default();
        let ending = self.run(&mut call_state, Context::default(), &actions);
        (call_state, ending)
    }

    fn memory(&mut self) -> Option<&mut dyn GuestMemory> {
        if self.has_images { Some(self) } else { None }
    }
}

impl ScriptedInstance {
    /// The whole memory, with a line for each pair.
    fn text(&self) -> String {
        self.memory.iter().map(|(key, value)| format!("{key} {value}\n")).collect()
    }

    fn show(&self) {
        *self.shown.lock().expect("no test thread panics while it holds the memory") = self.memory.clone();
    }

    /// The actions under a key of the store, or else of the memory.
    fn actions(&self, call_state: &CallState, key: &str) -> Option<String> {
        let stored = call_state.get(key.as_bytes()).ok().flatten().map(|text| text_of(&text));
        stored.as_ref().or_else(|| self.memory.get(key)).map(|actions| unpack(actions))
    }

    fn on_end(&self, call_state: &CallState, lease: u64, keys: &[Vec<u8>]) -> String {
        let keys: Vec<String> = keys.iter().map(|key| text_of(key)).collect();
        match self.actions(call_state, "on-end") {
            Some(actions) => actions
                .replace("$lease", &lease.to_string())
                .replace("$keys", &format!("[{}]", keys.join(","))),
            None => keys.iter().map(|key| format!("emit-delete {key};")).collect(),
        }
    }

    fn run(&mut self, call_state: &mut CallState, context: Context, actions: &str) -> Ending {
        assert!(!self.dead, "a dead instance was called again");
        self.calls += 1;
        let budget = call_state.input_fuel().unwrap_or(BUDGET) * u64::from(self.factor);
        let mut call = Call { instance: self, call_state, context, budget, answer: Vec::new() };
        let mut actions = actions.split(';').map(str::trim).filter(|action| !action.is_empty());
        let early = actions.try_for_each(|action| call.action(action)).err();
        let answer = call.answer;
        self.end(early.unwrap_or_else(|| Ending::Answer(answer.join(" ").into())))
    }

    fn end(&mut self, ending: Ending) -> Ending {
        self.dead = !matches!(ending, Ending::Answer(_) | Ending::Refused(_));
        ending
    }
}

/// An action that returns an error ends the call with it.
impl Call<'_> {
    fn action(&mut self, action: &str) -> Result<(), Ending> {
        let words: Vec<String> = action.split_whitespace().map(expand).collect();
        let (name, arguments) = words.split_first().expect("an action has at least its name");
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        if name == "repeat" {
            let (_, repeated) =
                action.split_once(arguments[0]).expect("repeat is given a number and an action");
            // A repetition costs 1 unit, because it serves to reach limits in the thousands.
            self.charge(1)?;
            let budget = self.budget;
            for _ in 0..number(arguments[0]) {
                self.budget = budget;
                self.action(repeated)?;
            }
            return Ok(());
        }
        self.charge(1)?;
        let known = self.own(name, &arguments)?
            || self.store_and_snapshot(name, &arguments)?
            || self.events_and_leases(name, &arguments)?
            || self.messages(name, &arguments)?;
        assert!(known, "the scripted guest does not know {action:?}");
        Ok(())
    }

    fn charge(&mut self, cost: u64) -> Result<(), Ending> {
        let cost = if self.instance.restored { 2 * cost } else { cost };
        self.budget = self.budget.checked_sub(cost).ok_or_else(exhausted)?;
        Ok(())
    }

    fn say(&mut self, word: impl ToString) {
        self.answer.push(word.to_string());
    }

    fn use_user(&mut self, user: String, target: &[&str]) -> Result<(), Ending> {
        match target {
            ["row"] => self.call_state.set("user".into(), user.into())?,
            ["event"] => self.call_state.emit(EventKind::Put, "user".into(), user.into())?,
            _ => self.say(user),
        }
        Ok(())
    }

    /// Actions that do not use the host's state.
    fn own(&mut self, name: &str, arguments: &[&str]) -> Result<bool, Ending> {
        match (name, arguments) {
            ("answer", words) => self.say(words.join(" ")),
            ("refuse", [code, message]) => {
                let refusal = Refusal { code: number(code) as u32, message: (*message).to_owned() };
                return Err(Ending::Refused(refusal));
            }
            ("trap", []) => return Err(Ending::Trapped("as the script says".to_owned())),
            ("loop", []) => return Err(exhausted()),
            ("fault", []) => return Err(Ending::Fault(Fault::new("as the script says"))),
            ("burn", [cost]) => self.charge(number(cost))?,
            ("user", []) => {
                let user = self.call_state.user().unwrap_or("nobody").to_owned();
                self.say(user);
            }
            ("profile", []) => {
                let principal = self.call_state.ask_for_user()?;
                let profile = format!("{:?} {}", principal.roles(), principal.claims());
                self.say(profile);
            }
            ("ask", []) => _ = self.call_state.ask_for_user()?,
            // Asks for the user once in an instance. The arguments say where the name goes.
            ("cached-user", target) => {
                let ask = || self.call_state.ask_for_user().unwrap().name.to_owned();
                let user = self.instance.memory.entry("user".into()).or_insert_with(ask).clone();
                self.use_user(user, target)?;
            }
            // The same, but asks each time.
            ("first-user", target) => {
                let user = self.call_state.ask_for_user()?.name.to_owned();
                let user = self.instance.memory.entry("user".into()).or_insert(user).clone();
                self.use_user(user, target)?;
            }
            ("keep-user", [key]) => {
                let user = self.call_state.user().unwrap_or("nobody").to_owned();
                self.call_state.set(key.as_bytes().to_vec(), user.into())?;
            }
            ("random", []) => {
                let key = self.call_state.random_key(Default::default).map_err(Ending::Fault)?;
                let number = key.map_or("predictable".into(), |key| hex::encode(&key[..4]));
                self.instance.memory.insert("random".into(), number.clone());
                self.say(number);
            }
            ("calls", []) => self.say(self.instance.calls),
            // Simulates a nondeterministic guest: the answer depends on how its instance was created.
            ("whim", []) => self.say(if self.instance.restored { "restored" } else { "fresh" }),
            ("context", []) => {
                let Context { index, offset, time, revision } = self.context;
                self.say(format!("index={index} offset={offset} time={time} revision={revision}"));
            }
            ("remember", [key, value]) => {
                self.instance.memory.insert((*key).to_owned(), (*value).to_owned());
            }
            ("memory", []) => {
                let text = self.instance.text();
                self.say(text);
            }
            ("recall", [key]) => {
                self.say(self.instance.memory.get(*key).cloned().unwrap_or("nothing".to_owned()));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn store_and_snapshot(&mut self, name: &str, arguments: &[&str]) -> Result<bool, Ending> {
        match (name, arguments) {
            ("set", [key, value]) => self.call_state.set((*key).into(), (*value).into())?,
            ("add-index", []) => self.call_state.set(indexing::PROGRESS_KEY.into(), "{}".into())?,
            ("delete", [key]) => self.call_state.delete((*key).into())?,
            ("delete-span", [start, end]) => {
                let deleted = self.call_state.delete_span(start.as_bytes(), bound(end))?;
                self.say(deleted);
            }
            ("get", [key]) => {
                let value = self.call_state.get(key.as_bytes())?;
                self.say(value.map_or("nothing".to_owned(), |value| short(&text_of(&value))));
            }
            ("get-many", [key, times]) => {
                let keys = vec![key.as_bytes().to_vec(); number(times) as usize];
                let values = self.call_state.get_many(&keys)?;
                self.say(format!("{} of {}", values.iter().flatten().count(), values.len()));
            }
            ("scan", [start, end, limit, direction]) => {
                let direction = if *direction == "back" { Direction::Backward } else { Direction::Forward };
                let pairs =
                    self.call_state.scan(start.as_bytes(), bound(end), number(limit) as u32, direction)?;
                let text = |bytes: &[u8]| short(&text_of(bytes));
                let pairs: Vec<_> = pairs.iter().map(|(k, v)| format!("{}={}", text(k), text(v))).collect();
                self.say(format!("[{}]", pairs.join(" ")));
            }
            ("write-chunk", [bytes]) => self.call_state.write_chunk(bytes.as_bytes())?,
            ("read-chunk", [limit]) => {
                let chunk = self.call_state.read_chunk(number(limit) as u32)?;
                self.say(chunk.len());
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn events_and_leases(&mut self, name: &str, arguments: &[&str]) -> Result<bool, Ending> {
        match (name, arguments) {
            ("emit", [key, value]) => self.call_state.emit(EventKind::Put, (*key).into(), (*value).into())?,
            ("emit-delete", [key]) => self.call_state.emit(EventKind::Delete, (*key).into(), Vec::new())?,
            ("log", [level, message]) => {
                let level = match *level {
                    "debug" => LogLevel::Debug,
                    "info" => LogLevel::Info,
                    "warn" => LogLevel::Warn,
                    _ => LogLevel::Error,
                };
                self.call_state.log(level, (*message).to_owned())?;
            }
            ("grant", [ttl]) => {
                let granted = self.call_state.grant(number(ttl))?;
                self.say_lease(granted);
            }
            ("revoke", [lease]) => {
                let revoked = self.call_state.revoke(number(lease))?;
                self.say_lease(revoked.map(|()| 0));
            }
            ("attach", [lease, key]) => {
                let attached = self.call_state.attach(number(lease), key.as_bytes())?;
                self.say_lease(attached.map(|()| 0));
            }
            ("detach", [key]) => self.call_state.detach(key.as_bytes())?,
            ("remaining", [lease]) => {
                let remaining = self.call_state.remaining(number(lease))?;
                self.say_lease(remaining);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn messages(&mut self, name: &str, arguments: &[&str]) -> Result<bool, Ending> {
        let command = |word: &&str| Bytes::from(unpack(word));
        let sent = match (name, arguments) {
            ("schedule", [at, interval, actions]) => {
                self.call_state.schedule(command(actions), number(at), number(interval))?
            }
            ("send" | "post", [target, payload, reply @ ..]) => {
                let kind = if name == "send" { Kind::Message } else { Kind::Webhook };
                self.call_state.send(kind, (*target).into(), command(payload), reply.first().map(command))?
            }
            _ => return self.around_messages(name, arguments),
        };
        self.say(sent.map_or_else(|failure| format!("{failure:?}"), |id| id.to_string()));
        Ok(true)
    }

    /// Actions that cancel timers, or serve as the commands of timers, messages and replies.
    fn around_messages(&mut self, name: &str, arguments: &[&str]) -> Result<bool, Ending> {
        match (name, arguments) {
            ("cancel", [id]) => {
                let was_there = self.call_state.cancel(number(id))?;
                self.say(was_there);
            }
            // Emits the source and the user of the input.
            ("origin", []) => {
                let source = match self.call_state.origin() {
                    Origin::Other => "other".to_owned(),
                    Origin::Timer(id) => format!("timer {id}"),
                    Origin::Machine(name) => format!("machine {name}"),
                    Origin::Reply(receipt) => format!("reply [{}]", receipt_text(receipt)),
                };
                let user = self.call_state.user().map(|user| format!(" as {user}")).unwrap_or_default();
                self.call_state.emit(EventKind::Put, "origin".into(), (source + &user).into())?;
            }
            ("run", [key]) => {
                let actions =
                    self.instance.actions(self.call_state, key).expect("`run` is given a key with actions");
                actions.split(';').try_for_each(|action| self.action(action))?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn say_lease(&mut self, result: Result<u64, LeaseFailure>) {
        match result {
            Ok(0) => {}
            Ok(number) => self.say(number),
            Err(failure) => self.say(format!("{failure:?}")),
        }
    }
}

fn exhausted() -> Ending {
    Ending::Exhausted("out of budget".to_owned())
}

/// Decodes actions that were the argument of another action, with `+` for `;` and `_` for spaces.
fn unpack(actions: &str) -> String {
    actions.replace('+', ";").replace('_', " ")
}

fn expand(word: &str) -> String {
    match word.strip_prefix('@').and_then(|count| count.parse().ok()) {
        Some(count) => "x".repeat(count),
        None if word == "\"\"" => String::new(),
        None => word.to_owned(),
    }
}

fn bound(word: &str) -> Option<&[u8]> {
    (word != "-").then_some(word.as_bytes())
}

pub(super) fn number(word: &str) -> u64 {
    word.parse().unwrap_or_else(|_| panic!("{word:?} is not a number"))
}

/// Converts the bytes of a script to text.
pub fn text_of(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("scripts are text")
}

/// Shortens text for a script's output: a long run of one letter becomes its length.
pub fn short(text: &str) -> String {
    let first = text.chars().next();
    match first {
        Some(letter) if text.len() > 40 && text.chars().all(|c| c == letter) => {
            format!("{letter}*{}", text.len())
        }
        _ => text.replace('\0', "\\0").replace('\u{1}', "\\1"),
    }
}

pub(super) fn receipt_text(receipt: &Receipt) -> String {
    let Receipt { id, code, body, .. } = receipt;
    format!("{id} {:?} {code} {}", receipt.status(), short(&text_of(body))).trim_end().to_owned()
}
