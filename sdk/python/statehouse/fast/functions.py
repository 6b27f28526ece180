"""Generates the code that takes a request to its function and back, and that emits a machine's events."""

import inspect
import textwrap
from collections.abc import Callable
from typing import TYPE_CHECKING, TypeAlias

from .. import atomic
from ..codec import VariantCodec
from ..context import Context
from ..copies import copies
from .host import calling
from .reading import Reader, UnsupportedError, dict_of
from .source import Source
from .writing import Writer, event_key, writing

if TYPE_CHECKING:
    from ..machine import Function

EVENTS_MAX = 64
"""Further events are left to the general code, since each one makes the later ones slower."""

Runner: TypeAlias = Callable[[Context, bytes], bytes | None]
"""Takes the rest of a request after its first colon. Returns `None` if it cannot read that."""


def answer_writer(function: "Function") -> Callable[[object], bytes]:
    """Returns a faster `Function.encode_answer`."""
    source = Source(function=function)
    write: Callable[[object], bytes] = source.define(f"""
        def write(answer):
            {_answering(source, function)}
    """)["write"]
    return write


def _answering(source: Source, function: "Function") -> str:
    return f"""
            try:
                return {writing(source, function.answer, "answer")}
            except Exception:
                pass
            return function.encode_answer(answer)
    """


def runner_of(function: "Function") -> Runner | None:
    """Returns a faster `Function.call`, if the parameters allow one."""
    # `__post_init__` must not run for arguments that are read again.
    if function.signature.has_initializer:
        return None
    try:
        second = _runner_by_name(function)
    except UnsupportedError:
        return None
    # A program's own decorator may expect the arguments by name.
    return (
        second
        if vars(function.entry).keys() & {"__wrapped__", "__signature__"}
        else _direct(function, second)
    )


def _reading(source: Source, function: "Function", has_escapes: bool) -> tuple[str, dict[str, str]]:
    """Returns a line that reads `rest`, and the variable of each parameter."""
    reader = Reader(source, has_escapes, is_call=True)
    pattern, values = reader.fields(function.parameters.fields)
    line = reader.matching(pattern + r"\}", "rest")
    for attribute, value in values.items():
        if not value.isidentifier():
            values[attribute] = source.variable()
            line += f"; {values[attribute]} = {value}"
    return line, values


def _runner_by_name(function: "Function") -> Runner:
    source = Source(function=function)
    reading, values = _reading(source, function, has_escapes=True)
    run: Runner = source.define(f"""
        def run(context, rest):
            try:
                {reading}
            except Exception:
                return None
            return function.run(context, {dict_of(values)})
    """)["run"]
    return run


def _direct(function: "Function", second: Runner) -> Runner:
    source = Source(
        function=function, entry=function.entry, second=second, copies=copies, failures=atomic.failures
    )
    if not function.entry.__code__.co_exceptiontable:
        source.scope["__name__"] = atomic.CATCHES_NOTHING
    reading, values = _reading(source, function, has_escapes=False)
    arguments = ["context"] * function.takes_context
    for name, parameter in function.signature.callable.parameters.items():
        value = values[name]
        if parameter.default is not inspect.Parameter.empty:
            value = f"{source.constant(parameter.default)} if {value} is None else {value}"
        arguments.append(f"{name}={value}" if parameter.kind is parameter.KEYWORD_ONLY else value)
    run: Runner = source.define(f"""
        def run(context, rest):
            try:
                {reading}
            except Exception:
                pass
            else:
                copies.is_tracking = {function.kind != "query"}
                try:
                    answer = entry({", ".join(arguments)})
                except BaseException as error:
                    function.abort(error)
                    raise
                copies.is_tracking = False
                if failures or copies.size:
                    function.finish()
                {textwrap.indent(_answering(source, function), "    ")}
            return second(context, rest) if b"\\\\" in rest else None
    """)["run"]
    return run


def context_class(events: VariantCodec | None) -> type[Context]:
    """Returns a subclass of `Context` with a faster `emit`."""
    source, branches = Source(Context=Context), ""
    for case in list(events.by_name.values() if events else ())[:EVENTS_MAX]:
        writer = Writer(source)
        branches += f"""
                elif cls is {source.constant(case.cls)}:
                    data = {writer.encoding(writer.case(case, "event"))}
                    name = {event_key(source, case)}"""
    methods = source.define(f"""
        def emit(self, event, key=None):
            cls = type(event)
            try:
                if False:
                    pass{branches}
                else:
                    raise TypeError
            except Exception:
                pass
            else:
                return {calling(source, "emit", "name, data")}
            Context.emit(self, event, key)
    """)
    return type("Context", (Context,), {"__module__": Context.__module__, "__slots__": (), **methods})
