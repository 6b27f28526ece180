//! The functions that the code of `#[machine]` and `#[remote]` calls. They are not a stable interface.

use std::borrow::Cow;

use statehouse_codec::{Error, Member, Mode, Object, Reader, Shape, Type, Variant, encode_call, words};

pub use super::access::{Decision, check_verdict, decide, verdict};
pub use super::description::{MaybeTable, NoTable, Task, listed_table};
pub use super::index::{Index, IndexedField};
pub use super::interface::{Function, Interface};
pub use super::journal::Journal;
pub use super::key::read_case;
pub use super::lookup::of_type;
#[cfg(not(target_family = "wasm"))]
pub use super::testing::{
    test_command, test_create, test_events, test_guarded_query, test_new, test_query, test_upgrade, test_view,
};
use super::{Context, RemoteCall, SharedView, View};
use crate::{Answer, Change, Refusal, Store};

/// The code of a refusal whose message is the JSON of a function's error.
pub(super) const TYPED_ERROR: u32 = 1;
/// The code of a refusal for bad arguments or an unknown function.
const BAD_CALL: u32 = 2;
/// The code of a refusal for a second row with the same values in a unique index.
pub(super) const DUPLICATE: u32 = 3;
/// The code of a refusal for an index or count that is not complete.
pub(super) const NOT_READY: u32 = 4;
/// The code of a refusal for a row that has changed since an operator read it.
pub(super) const CHANGED: u32 = 5;
/// The code of a refusal for an access function that has returned `false` or `None`.
pub(super) const ACCESS_DENIED: u32 = 6;
/// The contract's limit on the message of a refusal.
const MESSAGE_BYTES_MAX: usize = 4 << 10;
/// A message quotes at most this much of an unknown name.
const NAME_BYTES_MAX: usize = 100;

/// A call whose function is known, and whose arguments come next.
pub struct Call<'a> {
    name: &'static str,
    parameters: &'static [Member],
    reader: Reader<'a>,
    /// Hooks get their arguments without the function's name around them.
    is_hook: bool,
}

impl Interface {
    /// Finds the function of a command, and returns its index.
    #[inline(always)]
    pub fn command<'a>(&self, json: &'a [u8]) -> Result<(usize, Call<'a>), Refusal> {
        self.find(self.commands, "command", json)
    }

    /// Finds the function of a command or a task, and returns its index. The tasks are numbered after the
    /// commands, and exist only for timers and replies.
    pub fn command_or_task<'a>(&self, change: &Change, json: &'a [u8]) -> Result<(usize, Call<'a>), Refusal> {
        let (name, mut reader) = begin_call(json)?;
        let found =
            self.commands.iter().enumerate().find(|(_, command)| command.is_called(&name)).or_else(|| {
                let is_called =
                    |task: &Task| task.function.is_called(&name) || task.formerly.contains(&&*name);
                let at = self.tasks.iter().position(is_called)?;
                reader.accept_former_names();
                let is_own_call = change.timer().is_some() || change.outcome().is_some();
                is_own_call.then(|| (self.commands.len() + at, &self.tasks[at].function))
            });
        let (index, &Function { name, parameters, .. }) =
            found.ok_or_else(|| self.unknown("command", &name))?;
        Ok((index, Call { name, parameters, reader, is_hook: false }))
    }

    /// Finds the function of a query, and returns its index.
    pub fn query<'a>(&self, json: &'a [u8]) -> Result<(usize, Call<'a>), Refusal> {
        self.find(self.queries, "query", json)
    }

    /// Begins to read the arguments of a hook.
    pub fn hook<'a>(&self, name: &'static str, json: &'a [u8]) -> Result<Call<'a>, Refusal> {
        let parameters = self.hooks.iter().find(|hook| hook.name == name).map(|hook| hook.parameters);
        let reader = Reader::new(if json.is_empty() { b"{}" } else { json }, Mode::Strict);
        let reader = reader.map_err(|error| bad_call(format!("{name}: {error}")))?;
        Ok(Call { name, parameters: parameters.unwrap_or_default(), reader, is_hook: true })
    }

    #[inline(always)]
    fn find<'a>(&self, among: &[Function], kind: &str, json: &'a [u8]) -> Result<(usize, Call<'a>), Refusal> {
        let (name, reader) = begin_call(json)?;
        let index = among.iter().position(|function| function.is_called(&name));
        let index = index.ok_or_else(|| self.unknown(kind, &name))?;
        let Function { name, parameters, .. } = among[index];
        Ok((index, Call { name, parameters, reader, is_hook: false }))
    }

    #[cold]
    fn unknown(&self, kind: &str, name: &str) -> Refusal {
        let [commands, queries] = [self.commands, self.queries].map(|functions| {
            let names: Vec<&str> = functions.iter().map(|function| function.name).collect();
            if names.is_empty() { "none".into() } else { names.join(", ") }
        });
        let name = name.as_bytes()[..name.len().min(NAME_BYTES_MAX)].escape_ascii();
        bad_call(format!("unknown {kind} \"{name}\" (commands: {commands}; queries: {queries})"))
    }
}

impl Function {
    #[inline(always)]
    fn is_called(&self, name: &str) -> bool {
        words::equal(self.name.as_bytes(), name.as_bytes())
    }
}

/// Reads the name of a call's function. The reader is then at the arguments.
#[inline(always)]
pub(super) fn begin_call(json: &[u8]) -> Result<(Cow<'_, str>, Reader<'_>), Refusal> {
    let malformed = |error: Error| bad_call(error.to_string());
    let mut reader = Reader::new(json, Mode::Strict).map_err(malformed)?;
    Ok((reader.begin_call().map_err(malformed)?, reader))
}

impl<'a> Call<'a> {
    /// Reads the arguments with `read`, and checks that nothing follows them.
    #[inline(always)]
    pub fn arguments<T>(
        mut self,
        read: impl FnOnce(&mut Reader<'a>, &'static [Member]) -> Result<T, Error>,
    ) -> Result<T, Refusal> {
        let arguments = read(&mut self.reader, self.parameters).map_err(|error| self.refusal(&error))?;
        let end = if self.is_hook { self.reader.finish() } else { self.reader.finish_call() };
        end.map(|()| arguments).map_err(|error| self.refusal(&error))
    }

    /// Answers for a hook that the machine does not have: it takes no arguments.
    pub fn without_hook(self) -> Answer {
        self.arguments(|reader, none| reader.record(&"no arguments", none, &mut |_, _| Ok(())))?;
        answer(&())
    }

    #[cold]
    fn refusal(&self, error: &Error) -> Refusal {
        bad_call(format!("{}: {error}", self.name))
    }
}

#[cold]
pub(super) fn bad_call(mut message: String) -> Refusal {
    if message.len() > MESSAGE_BYTES_MAX {
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX - "...".len()));
        message.push_str("...");
    }
    Refusal::new(BAD_CALL, message)
}

/// The first argument of a command, task or hook.
pub fn context<'a, E: Variant>(journal: &'a Journal<'a>) -> Context<'a, E> {
    Context::new(journal)
}

/// Runs the body of a command, task or hook, and undoes its changes if it returns an error to a caller that
/// may go on.
#[inline(always)]
pub fn atomic<E, R: Type>(ctx: &Context<E>, name: &'static str, body: impl FnOnce() -> R) -> R {
    let journal = ctx.journal;
    let may_be_caught = !journal.error_propagates.take() && matches!(R::SHAPE, Shape::Result(..));
    let savepoint = may_be_caught.then(|| journal.savepoint());
    let result = body();
    match savepoint {
        Some(savepoint) if result.to_outcome().is_err() => journal.roll_back(&savepoint, name),
        Some(savepoint) => journal.release(&savepoint),
        None => {}
    }
    result
}

/// The first argument of a call whose error the caller passes on with `?`.
#[inline(always)]
pub fn propagating<'c, 'a, E>(ctx: &'c Context<'a, E>) -> &'c Context<'a, E> {
    ctx.journal.error_propagates.set(true);
    ctx
}

/// The first argument of a query.
pub fn view<'a>(view: &crate::View<'a>, store: &Store<'a>) -> View<'a> {
    View::new(view, store)
}

/// The first argument of a query with an access function.
pub fn shared_view<'a>(view: &crate::View<'a>, store: &Store<'a>) -> SharedView<'a> {
    SharedView::new(view, store)
}

/// Returns the refusal that a table has left during a function. It takes the place of the function's result.
#[inline(always)]
pub fn check_refusal(view: &SharedView) -> Result<(), Refusal> {
    view.refusal.get().map_or(Ok(()), |pending| Err(pending.refusal.clone()))
}

/// Encodes a call of one of the machine's own functions.
pub fn own_call(name: &str, arguments: impl FnOnce(&mut Object)) -> super::Call {
    super::Call(encode_call(name, arguments))
}

/// Encodes a command of another machine.
pub fn remote_call(name: &str, arguments: impl FnOnce(&mut Object)) -> RemoteCall {
    RemoteCall(encode_call(name, arguments))
}

/// Encodes a function's result. An `Err` becomes a refusal, which undoes the function's changes.
pub fn answer<R: Type>(result: &R) -> Answer {
    result.to_outcome().map_err(typed_error)
}

#[cold]
pub(super) fn typed_error(json: Vec<u8>) -> Refusal {
    assert!(
        json.len() <= MESSAGE_BYTES_MAX,
        "the function's error has {} bytes of JSON, the limit is {MESSAGE_BYTES_MAX}: return a smaller one",
        json.len()
    );
    Refusal::new(TYPED_ERROR, String::from_utf8(json).expect("JSON is written as UTF-8"))
}

/// Encodes a hook's result.
pub fn hook_answer<R: HookResult>(result: &R) -> Answer {
    answer(result)
}

/// The types that a hook may return.
#[diagnostic::on_unimplemented(message = "a hook must return nothing or `Result<(), E>`, not `{Self}`")]
pub trait HookResult: Type {
    type Error: Type;
}

impl HookResult for () {
    type Error = ();
}

impl<E: Type> HookResult for Result<(), E> {
    type Error = E;
}
