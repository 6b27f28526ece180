"""Runs the library's code on made-up values during the build, so that no call pays for a first run.

CPython adapts each instruction to its operands on its second run, and every call begins with the memory of
the build. No function of the program runs here, since its globals would keep the made-up values.
"""

import contextlib
import functools
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, TypeAlias

from .. import codec as codecs
from ..context import Context
from ..machine import Function, Machine, SharedQuery
from ..table import Table
from .events import Emitter
from .functions import Runner
from .host import made_up_store
from .reading import UnsupportedError

_ROUNDS: Final = 4

Step: TypeAlias = Callable[[], object]
Send: TypeAlias = Callable[[bytes], object]


def warm_up(machine: Machine, emitters: Sequence[Emitter], ctx: Context, senders: Mapping[str, Send]) -> None:
    """Calls the machine through `senders`, which has the component's entry for each kind of function."""
    rows: dict[bytes, bytes] = {}
    steps: list[Step] = []
    for table in machine.tables.values():
        with contextlib.suppress(UnsupportedError):
            steps.append(_updating(table, rows))
    for emitter in emitters:
        with contextlib.suppress(UnsupportedError):
            arguments = [_sample(each) if isinstance(each, codecs.Codec) else each for each in emitter.takes]
            steps.append(functools.partial(emitter.emit, ctx, *arguments))

    with made_up_store(rows):
        for function in [*machine.commands.values(), *machine.queries.values()]:
            if (run := machine.runner_of(function)) and not isinstance(function, SharedQuery):
                with contextlib.suppress(UnsupportedError):
                    _call(function, run, senders[function.kind], steps if function.kind == "command" else [])
                    # All functions share the code of the steps, so once is enough.
                    steps.clear()


def _sample(codec: codecs.Codec, number: int = 1) -> Any:
    """Makes up a value. Raises `UnsupportedError` for a rare type, and for one with code of the program."""
    match codec:
        case codecs.NothingCodec():
            return None
        case codecs.BoolCodec():
            return number == 1
        case codecs.IntegerCodec():
            return number
        case codecs.FloatCodec():
            return float(number)
        case codecs.StringCodec():
            return f"sample {number}"
        case codecs.EnumCodec() if getattr(codec.cls.__hash__, "__module__", "enum") == "enum":
            return next(iter(codec.members.values()))
        case codecs.OptionCodec():
            return _sample(codec.some, number)
        case codecs.ListCodec() if not isinstance(codec, codecs.SetCodec):
            return [_sample(codec.item, number)]
        case codecs.TupleCodec():
            return tuple(_sample(part, number) for part in codec.parts)
        case codecs.RecordCodec() if codec.layout.only_holds_fields:
            return codec.layout.cls(*(_sample(part, number) for part in codec.parts))
    raise UnsupportedError


def _updating(table: Table[Any, Any], rows: dict[bytes, bytes]) -> Step:
    """Adds two rows. Returns a step that reads each row and writes it back."""
    if type(table).__module__ != Table.__module__:
        raise UnsupportedError
    keys, row = [_sample(table.key_codec, number) for number in (1, 2)], _sample(table.value_codec)
    rows.update({table.store_key(key): table.row_tag + table.value_codec.write(row).encode() for key in keys})

    # A table remembers its last key, so the keys take turns.
    def update() -> None:
        first, second = table.get(keys[0]), table[keys[1]]
        table[keys[0]] = first
        table[keys[1]] = second

    return update


def _call(function: Function, run: Runner, send: Send, steps: Sequence[Step]) -> None:
    """Sends requests for a function, while the steps stand in for its body."""
    arguments = {field.attribute: _sample(field.codec) for field in function.parameters.fields}
    request, answer = function.signature.request(function.name, (), arguments), _sample(function.answer)

    def body(*_args: object, **_kwargs: object) -> object:
        for step in steps:
            step()
        return answer

    with _standing_in(function, run, body):
        for _ in range(_ROUNDS):
            send(request)


@contextlib.contextmanager
def _standing_in(function: Function, run: Runner, body: Callable[..., object]) -> Iterator[None]:
    # A runner finds the function's entry among its own globals, or through the function.
    entry = function.entry
    function.entry = run.__globals__["entry"] = body
    try:
        yield
    finally:
        function.entry = run.__globals__["entry"] = entry
