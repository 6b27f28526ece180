"""The decorators that declare a machine's functions, and the dispatch of inputs to them."""

import functools
import inspect
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from types import ModuleType
from typing import Any, Concatenate, Final, ParamSpec, TypeVar, overload

from . import atomic, editing, indexing, migration
from .access import Access, is_shared
from .codec import NOTHING, STRICT, WAITING, Field, Fields, OptionCodec, ResultCodec, VariantCodec
from .context import Context, SharedContext, imports
from .copies import copies
from .fast.functions import Runner, answer_writer, context_class, runner_of
from .fast.tables import specialize
from .hints import (
    check_fields,
    check_unique,
    field_of,
    hints_of,
    leaves,
    member_name,
    optional_codec_of,
    variant_of,
)
from .refusals import REFUSAL_BYTES_MAX, TYPED_ERROR, RefusedError, bad_request
from .syntax import DEPTH_MAX, Json, parse, show
from .table import Table, check_names
from .table import declared as declared_tables
from .values import DeclarationError, Event, MismatchError, Refusal

F = TypeVar("F", bound=Callable[..., Any])
P = ParamSpec("P")
R = TypeVar("R")
V = TypeVar("V")

DESCRIBE: Final = b'{"$describe":{}}'

# Unlike this, `access=None` is a mistake, which must not open a query.
_NO_ACCESS: Final = object()
_NAMED_KINDS = ("command", "query", "task")
_PACKAGE = re.compile(r"[a-z][a-z0-9]*(-[a-z0-9]+)*:[a-z][a-z0-9]*(-[a-z0-9]+)*(@[0-9]+\.[0-9]+\.[0-9]+)?")


@dataclass(frozen=True, eq=False)
class Declaration:
    """The mark of a decorator on a function."""

    kind: str
    refuses: bool | None
    place: str
    function: Callable[..., Any]
    """The function as it was written."""
    formerly: tuple[str, ...]
    access: Access | None = None


declared: list[Declaration] = []


def declaration_of(value: object) -> Declaration | None:
    """Returns the mark of a decorated function."""
    return vars(value).get("__statehouse__") if inspect.isfunction(value) else None


class Decorator:
    """Declares a function of the machine. If another one calls it, an exception undoes only this call."""

    def __init__(self, kind: str) -> None:
        self._kind = kind

    @overload
    def __call__(self, function: F, /) -> F: ...
    @overload
    def __call__(
        self, /, *, refuses: bool = ..., formerly: str | Sequence[str] = ...
    ) -> Callable[[F], F]: ...
    @overload
    def __call__(
        self, /, *, access: Callable[..., V | None], refuses: bool = ...
    ) -> Callable[
        [Callable[Concatenate[SharedContext[V], P], R]], Callable[Concatenate[SharedContext[V], P], R]
    ]: ...
    def __call__(
        self,
        function: Any = None,
        /,
        *,
        refuses: bool | None = None,
        formerly: str | Sequence[str] = (),
        access: Any = _NO_ACCESS,
    ) -> Any:
        """`refuses` tells whether the function may raise a `Refusal`. By default, commands and tasks may.

        `formerly` gives the former names of a task, which waiting timers and replies may still have.

        `access` is a query's access function. It may take the `Context` and any of the query's parameters,
        and returns a verdict of at most 1 KiB of JSON. `None` and `False` refuse the call. The query then
        gets a `SharedContext` in another instance, so all callers with an equal verdict share its run.
        """
        former = (formerly,) if isinstance(formerly, str) else tuple(formerly)
        if function is None:
            return lambda function: self._mark(function, refuses, former, access)
        return self._mark(function, refuses, former, access)

    def _mark(self, function: Any, refuses: bool | None, former: tuple[str, ...], decide: Any) -> Any:
        if not inspect.isfunction(function):
            raise DeclarationError(f"@{self._kind} takes a function, not {function!r:.60}")
        place = f"{function.__module__}.{function.__qualname__}"
        if other := declaration_of(function):
            raise DeclarationError(f"{place} has both @{other.kind} and @{self._kind}: choose one")
        if decide is not _NO_ACCESS and self._kind != "query":
            raise DeclarationError(f"{place}: only a @query has `access`: check the caller in its body")
        access = None if decide is _NO_ACCESS else Access(decide, function)
        declared.append(Declaration(self._kind, refuses, place, function, former, access))
        marked = function if self._kind == "query" else atomic.atomic(function)
        if access:
            marked = access.entry()
        vars(marked)["__statehouse__"] = declared[-1]
        return marked


command: Final = Decorator("command")
"""Declares a function that may change the state. An exception rolls its changes back."""
task: Final = Decorator("task")
"""Declares a function like a command that only this machine's timers and replies can call."""
query: Final = Decorator("query")
"""Declares a function that only reads."""
on_create: Final = Decorator("on_create")
"""Declares the function that runs when the machine is created. Its parameters are the configuration."""
on_upgrade: Final = Decorator("on_upgrade")
"""Declares the function that runs when this module replaces another. Its parameters are the argument."""
on_lease_end: Final = Decorator("on_lease_end")
"""Declares the function `(lease: int, keys: list[str])` that runs when a lease expires or is ended."""


class Signature:
    """The codecs of a function's arguments and answer."""

    def __init__(self, body: Callable[..., Any]) -> None:
        place = body.__name__
        hints, parameters = hints_of(body), list(inspect.signature(body).parameters.values())
        first = parameters[0].name if parameters else ""
        self.is_shared = is_shared(hints.get(first))
        self.takes_context = self.is_shared or (hints[first] is Context if first in hints else first == "ctx")
        self.callable = inspect.Signature(parameters[self.takes_context :])
        """The parameters that a caller passes."""
        fields = [_parameter(place, parameter, hints) for parameter in self.callable.parameters.values()]
        check_fields(fields, place)
        self.parameters = Fields(fields, "argument")
        self.has_initializer = any(field.codec.has_initializer for field in fields)

        if "return" not in hints:
            raise DeclarationError(f"{place} has no type hint for its answer: add one, or `-> None`")
        self.answer = optional_codec_of(hints["return"], f"the answer of {place}")
        if isinstance(self.answer, ResultCodec):
            raise DeclarationError(f"{place} returns a Result: return the value, and raise a Refusal")

    def arguments(self, args: Iterable[object], kwargs: Mapping[str, object]) -> str:
        """Encodes the arguments of a call."""
        return self.parameters.write(self.callable.bind(*args, **kwargs).arguments.get)

    def request(self, name: str, args: Iterable[object], kwargs: Mapping[str, object]) -> bytes:
        """Encodes a call of the function with this WIT name."""
        return f'{{"{name}":{self.arguments(args, kwargs)}}}'.encode()

    def check_stable(self, request: bytes) -> None:
        """Refuses a call whose arguments would change when the command initializes them again."""
        if self.has_initializer:
            [(name, arguments)] = parse(request, DEPTH_MAX + 1)
            if self.request(name, (), self.parameters.read(arguments, STRICT)) != request:
                raise MismatchError(
                    f"`__post_init__` would change an argument of {name} a second time: "
                    "call a @task instead, or move the computation out of the class"
                )


signature_of: Final[Callable[[Callable[..., Any]], Signature]] = functools.cache(Signature)


class Function:
    """A declared function with its codecs."""

    def __init__(
        self, body: Callable[..., Any], declaration: Declaration, failure: VariantCodec | None
    ) -> None:
        place = body.__name__
        self.body = body
        # The host undoes a whole input, so that needs no wrapper. The program's own decorators stay.
        is_wrapper = declaration.kind != "query" and vars(body).get("__wrapped__") is declaration.function
        self.entry = declaration.function if is_wrapper else body
        self.kind = declaration.kind
        self.name = member_name(place, place) if self.kind in _NAMED_KINDS else place
        inner = inspect.unwrap(body)
        if inspect.iscoroutinefunction(inner) or inspect.isasyncgenfunction(inner):
            raise DeclarationError(f"{place}: a machine never waits: remove `async`")
        if inspect.isgeneratorfunction(inner):
            raise DeclarationError(f"{place}: return a list instead of using `yield`")
        if declaration.refuses and failure is None:
            raise DeclarationError(f"{place} has refuses=True, but the machine has no subclass of Refusal")
        refuses = self.kind in ("command", "task") if declaration.refuses is None else declaration.refuses
        self.failure = failure if refuses else None

        self.signature = signature_of(body)
        if self.signature.is_shared and not declaration.access:
            raise DeclarationError(f"{place} takes a SharedContext: write @query(access=FUNCTION) above it")
        self.takes_context = self.signature.takes_context
        self.parameters = self.signature.parameters
        self.answer = self.signature.answer
        self.formerly = [member_name(name, place) for name in declaration.formerly]
        if self.kind != "task" and (self.formerly or any(field.formerly for field in self.parameters.fields)):
            raise DeclarationError(f"{place}: only a @task and its parameters have former names: remove them")
        self._defaulted = [field.attribute for field in self.parameters.fields if field.has_default]
        if self.answer is not NOTHING and self.kind not in ("command", "query"):
            article = "a" if self.kind == "task" else "an"
            raise DeclarationError(f"{place}: {article} @{self.kind} function has no answer: write `-> None`")
        self._write_answer = answer_writer(self)

    def call(self, context: Context, arguments: Json, mode: int = STRICT) -> bytes:
        """Decodes the arguments, runs the function and encodes its answer."""
        try:
            values = self.parameters.read(arguments, mode)
        except MismatchError as error:
            raise bad_request(f"{self.name}: {error}") from None
        return self.run(context, values)

    def run(self, context: Context, values: dict[str, object]) -> bytes:
        """Runs the function and encodes its answer."""
        for attribute in self._defaulted:
            if values[attribute] is None:
                del values[attribute]
        copies.is_tracking = self.kind != "query"
        try:
            answer = self.entry(context, **values) if self.takes_context else self.entry(**values)
        except BaseException as error:
            self.abort(error)
            raise
        self.finish()
        return self._write_answer(answer)

    def finish(self) -> None:
        """Checks that the function, which has returned, loses no change."""
        try:
            if atomic.failures:
                raise atomic.UndoError(atomic.failures[0])
            if copies.size:
                copies.check()
        finally:
            _forget_call()

    def abort(self, error: BaseException) -> None:
        """Cleans up after the function's exception, and raises a `Refusal` in the host's form."""
        _forget_call()
        if isinstance(error, Refusal):
            raise self._refused(error) from error

    def encode_answer(self, answer: object) -> bytes:
        try:
            return self.answer.write(answer).encode()
        except MismatchError as error:
            raise error.inside(f"the answer of {self.name}") from None

    def _refused(self, refusal: Refusal) -> Exception:
        raised = f"{self.body.__name__} raised {type(refusal).__name__}"
        if self.failure is None or type(refusal) not in self.failure.by_class:
            return TypeError(
                f"{raised}, which its interface does not declare: write @{self.kind}(refuses=True), "
                "and define or import the class in machine.py"
            )
        message = self.failure.write(refusal)
        if (size := len(message.encode())) > REFUSAL_BYTES_MAX:
            return ValueError(
                f"{raised} with {size} bytes of JSON; the limit is {REFUSAL_BYTES_MAX}: shorten it"
            )
        return RefusedError(TYPED_ERROR, message)


class SharedQuery(Function):
    """A query with an access function."""

    def __init__(
        self, body: Callable[..., Any], declaration: Declaration, failure: VariantCodec | None, access: Access
    ) -> None:
        access.prepare()
        super().__init__(body, declaration, failure)
        self._access = access

    def run(self, context: Context, values: dict[str, object]) -> bytes:
        """Runs the part that the host asks for."""
        if (verdict := imports().current_verdict()) is not None:
            shared: Any = self._access.context_with(context, verdict)
            return super().run(shared, values)
        given = {
            name: value for name, value in values.items() if value is not None or name not in self._defaulted
        }
        try:
            verdict = self._access.decide(context, given)
        except BaseException as error:
            self.abort(error)
            raise
        self.finish()
        imports().grant_access(verdict)
        return b""


def _function_of(
    body: Callable[..., Any], declaration: Declaration, failure: VariantCodec | None
) -> Function:
    access = declaration.access
    return SharedQuery(body, declaration, failure, access) if access else Function(body, declaration, failure)


def _forget_call() -> None:
    copies.is_tracking = False
    atomic.failures.clear()
    if copies.size:
        copies.reset()


def _runners(functions: Mapping[str, Function]) -> dict[bytes, Runner]:
    """Returns the generated code of functions, by the heads of their requests."""
    return {_head_of(name): run for name in functions if (run := runner_of(functions[name]))}


def _head_of(name: str) -> bytes:
    """Returns the bytes before the first colon of a function's requests."""
    return f'{{"{name}"'.encode()


def _parameter(function: str, parameter: inspect.Parameter, hints: Mapping[str, Any]) -> Field:
    place = f"the parameter `{parameter.name}` of {function}"
    if parameter.kind not in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
        raise DeclarationError(f"{place}: arguments are passed by name: remove `*`, `**` or `/`")
    if parameter.name not in hints:
        raise DeclarationError(f"{place} has no type hint: add one")
    if hints[parameter.name] is Context or is_shared(hints[parameter.name]):
        raise DeclarationError(f"{place}: the Context must be the first parameter")
    field = field_of(parameter.name, hints[parameter.name], parameter.default is not parameter.empty, place)
    codec = field.codec
    if field.has_default:
        if isinstance(codec, OptionCodec) and parameter.default is not None:
            raise DeclarationError(
                f"{place}: None and a missing argument are the same: make None the default"
            )
        try:
            codec.write(parameter.default)
        except MismatchError as error:
            raise DeclarationError(f"the default of {place}: {error}") from None
        codec = codec if isinstance(codec, OptionCodec) else OptionCodec(codec)
    return replace(field, codec=codec)


def _parse(data: bytes, depth_max: int) -> Json:
    try:
        return parse(data, depth_max)
    except MismatchError as error:
        raise bad_request(str(error)) from None


def _variant(name: str, base: type, members: Sequence[object]) -> VariantCodec | None:
    known = set(leaves(base))
    cases = [member for member in members if isinstance(member, type) and member in known]
    return variant_of(name, None, cases) if cases else None


class Machine:
    """The functions, refusals and events that a module defines or imports by name.

    The methods for inputs raise `RefusedError`. Any other exception is a crash.
    """

    def __init__(self, module: ModuleType) -> None:
        self.module = module
        self.package = getattr(module, "WIT_PACKAGE", "local:machine")
        if not isinstance(self.package, str) or not _PACKAGE.fullmatch(self.package):
            raise DeclarationError(f'WIT_PACKAGE is {self.package!r}: write a name such as "example:bank"')
        members = list({id(member): member for member in vars(module).values()}.values())
        self.failure = _variant("failure", Refusal, members)
        self.event = _variant("event", Event, members)
        self.functions = [
            _function_of(member, declaration, self.failure)
            for member in members
            if (declaration := declaration_of(member))
        ]
        called = [function for function in self.functions if function.kind in _NAMED_KINDS]
        if all(function.kind == "task" for function in called):
            raise DeclarationError(f"{module.__name__} has no function with @command or @query")
        check_unique((name for each in called for name in (each.name, *each.formerly)), module.__name__)
        self.commands = {function.name: function for function in called if function.kind == "command"}
        self.queries = {function.name: function for function in called if function.kind == "query"}
        self.tasks = {function.name: function for function in called if function.kind == "task"}
        self._tasks_by_any_name = {
            name: function for function in self.tasks.values() for name in (function.name, *function.formerly)
        }
        self.command_runners, self._query_runners = _runners(self.commands), _runners(self.queries)
        self.context_class = context_class(self.event)
        self.on_create = self._hook("on_create")
        self.on_upgrade = self._hook("on_upgrade")
        self.on_lease_end = self._hook("on_lease_end")
        if hook := self.on_lease_end:
            types = [field.codec.wit for field in hook.parameters.fields]
            if types not in (["s64", "list<string>"], ["u64", "list<string>"]):
                raise DeclarationError(f"{hook.name}: @on_lease_end needs `lease: int, keys: list[str]`")
        self.set_tables(member for member in members if isinstance(member, Table))
        self.versioned = {name: table for name, table in self.tables.items() if table.version > 1}
        """The tables that have several versions."""

    def set_tables(self, found: Iterable[Table[Any, Any]]) -> None:
        """Checks the program's tables, which any of its modules may declare, and makes them the machine's."""
        tables = sorted(found, key=lambda table: (table.stored_name, table.version))
        for table in tables:
            table.prepare()
        check_names(tables)
        self.tables = {table.stored_name: table for table in tables}
        """The last version of each table, by its stored name."""
        self.upkeeps = {name: table.upkeep for name, table in self.tables.items() if table.upkeep}
        for upkeep in self.upkeeps.values():
            for index in upkeep.indexes:
                index.prepare()
        for table in self.tables.values():
            specialize(table)

    def runner_of(self, function: Function) -> Runner | None:
        """Returns the generated code of a command or a query, if it has any."""
        runners = self.command_runners if function.kind == "command" else self._query_runners
        return runners.get(_head_of(function.name))

    def _hook(self, kind: str) -> Function | None:
        found = [function for function in self.functions if function.kind == kind]
        if len(found) > 1:
            raise DeclarationError(f"{found[0].name} and {found[1].name} both have @{kind}: keep one")
        return found[0] if found else None

    def check_complete(self) -> None:
        """Refuses declarations of this process that the module does not name, as they would be lost."""
        check_names(declared_tables)
        members = list(vars(self.module).values())
        named = {*map(declaration_of, members), *(member for member in members if isinstance(member, type))}
        lost = [declaration.place for declaration in declared if declaration not in named]
        classes = leaves(Refusal) + leaves(Event)
        lost += [f"{cls.__module__}.{cls.__qualname__}" for cls in classes if cls not in named]
        lost += [
            f"version {table.version} of the table `{table.name}`"
            for table in declared_tables
            if table.version > getattr(self.versioned.get(table.stored_name), "version", 1)
        ]
        if lost:
            raise DeclarationError(
                f"{lost[0]} is not part of the machine: import it by name in machine.py, "
                "and give nothing else there the same name"
            )

    def apply(self, context: Context, request: bytes, mode: int = STRICT) -> bytes:
        """Runs a command, or a task if a timer or reply names it."""
        head, _, rest = request.partition(b":")
        if (run := self.command_runners.get(head)) is not None and (answer := run(context, rest)) is not None:
            return answer
        return self.dispatch(context, request, self.commands, "command", mode)

    def query(self, context: Context, request: bytes, mode: int = STRICT) -> bytes:
        """Runs a query."""
        head, _, rest = request.partition(b":")
        if (run := self._query_runners.get(head)) is not None and (answer := run(context, rest)) is not None:
            return answer
        return self.dispatch(context, request, self.queries, "query", mode)

    def dispatch(
        self, context: Context, request: bytes, functions: dict[str, Function], kind: str, mode: int
    ) -> bytes:
        """Runs a request that no generated code has read."""
        found = _parse(request, DEPTH_MAX + 1)
        if type(found) is not tuple or len(found) != 1:
            raise bad_request(f'expected {{"FUNCTION":{{ARGUMENTS}}}}, found {show(found)}')
        name, arguments = found[0]
        if name in functions:
            return functions[name].call(context, arguments, mode)
        if (kind, name) in editing.PARAMETERS:
            return editing.run(self.tables.values(), context, kind, name, arguments).encode()
        if kind == "query" and name == migration.STATUS:
            return migration.encode_status(self.versioned)
        if kind == "command" and (answer := self._apply_own(context, name, arguments)):
            return answer
        commands, queries = (", ".join(names) or "none" for names in (self.commands, self.queries))
        raise bad_request(f"unknown {kind} {show(name)}; commands: {commands}; queries: {queries}")

    def _apply_own(self, context: Context, name: str, arguments: Json) -> bytes | None:
        """Runs a command that only this machine's timers and replies may send."""
        if name == migration.STEP and self.versioned and (timer := context.timer) is not None:
            migration.step(self.versioned, timer, context.time_ms)
            return b"null"
        if name == indexing.STEP and indexing.step(self.upkeeps, context):
            return b"null"
        if name in self._tasks_by_any_name and (context.timer is not None or context.outcome is not None):
            return self._tasks_by_any_name[name].call(context, arguments, WAITING)
        return None

    def created(self, context: Context, configuration: bytes, mode: int = STRICT) -> bytes:
        """Runs the `@on_create` function."""
        migration.record_creation(self.versioned, context.time_ms)
        indexing.record_creation(self.upkeeps)
        return _call_hook(self.on_create, "on_create", context, configuration, mode)

    def upgraded(self, context: Context, previous: str, argument: bytes, mode: int = STRICT) -> bytes:
        """Starts to build new indexes, runs the `@on_upgrade` function, and starts the conversion of rows."""
        context.previous_module = previous
        indexing.start(self.upkeeps, context.time_ms)
        answer = _call_hook(self.on_upgrade, "on_upgrade", context, argument, mode)
        migration.start(self.versioned, context.time_ms)
        return answer

    def lease_ended(self, context: Context, lease: int, keys: Sequence[bytes]) -> bytes:
        """Runs the `@on_lease_end` function."""
        if self.on_lease_end is None:
            return b"null"
        first, second = self.on_lease_end.parameters.fields
        # A former module without types may have attached any bytes.
        texts = [key.decode(errors="surrogateescape") for key in keys]
        return self.on_lease_end.run(context, {first.attribute: lease, second.attribute: texts})


def _call_hook(hook: Function | None, kind: str, context: Context, data: bytes, mode: int) -> bytes:
    arguments = _parse(data or b"{}", DEPTH_MAX)
    if hook:
        return hook.call(context, arguments, mode)
    if arguments != ():
        raise bad_request(f"the machine has no @{kind} function to take arguments, found {show(arguments)}")
    return b"null"
