"""Wraps machine.py for the host: seeds random numbers for each input, converts answers to bytes, and reports
exceptions with their stack traces. `statehouse module build` overwrites this file each time.
"""

import functools
import importlib
import inspect
import os
import pkgutil
import random
import sys
import traceback

from componentize_py_types import Err
from wit_world import imports
from wit_world.imports.types import Refusal

HERE = __file__

# The runtime seeds the generator in the first call of an instance, with thousands of the host's random bytes. That
# input would draw other numbers than on a replica where it is not the first. So `called` seeds it for each input.
seed = random.seed
random.seed = lambda *values, **named: seed(*values, **named) if under_way else None
under_way = False


def takes_bytes(function):
    """Wraps a function of the host to raise TypeError for text, which would otherwise trap without a message."""
    kinds = function.__annotations__

    def check(name, value):
        if kinds.get(name) is bytes and type(value) is not bytes:
            called = f"{function.__module__.rpartition('.')[2]}.{function.__name__}"
            raise TypeError(f"{called} takes bytes for `{name}`, not {type(value).__name__}: {value!r:.60}")

    @functools.wraps(function)
    def checked(*values, **named):
        for name, value in zip(kinds, values):
            check(name, value)
        for name, value in named.items():
            check(name, value)
        return function(*values, **named)

    return checked


for interface in pkgutil.iter_modules(imports.__path__):
    module = importlib.import_module(f"{imports.__name__}.{interface.name}")
    for name, member in list(vars(module).items()):
        if inspect.isroutine(member) and member.__module__ == module.__name__:
            setattr(module, name, takes_bytes(member))

import machine  # noqa: E402: it may import functions from the modules that were just changed

# A typed machine has only functions. Its library dispatches to them.
if "statehouse" in sys.modules and not hasattr(machine, "Behavior"):
    machine.Behavior = importlib.import_module("statehouse.component").behavior_of(machine)


def described(error):
    """The exception with its stack, without the frames of this file."""
    trace = traceback.TracebackException.from_exception(error)
    trace.stack = traceback.StackSummary.from_list(frame for frame in trace.stack if frame.filename != HERE)
    return "".join(trace.format()).rstrip()


def called(function, *arguments):
    """Calls the machine. An exception becomes a refusal with code 0, which the host treats as a crash."""
    global under_way
    under_way = True
    random.seed(int.from_bytes(os.urandom(32), "little"))
    try:
        answer = function(*arguments)
        if isinstance(answer, str):
            return answer.encode()
        if isinstance(answer, (bytes, bytearray, memoryview)):
            return bytes(answer)
        raise TypeError(f"{function.__name__} returned {type(answer).__name__}: return bytes or str, b\"\" for no answer")
    except Err:
        raise
    except BaseException as error:
        raise Err(Refusal(0, described(error))) from None


def snapshotted(function):
    """Runs `save` or `restore` of a resident machine."""
    try:
        function()
    except Err:
        raise
    except BaseException as error:
        raise Err(described(error)) from None


class Behavior(machine.Behavior):
    def apply(self, context, input):
        return called(super().apply, context, input)

    def query(self, view, request):
        return called(super().query, view, request)


if hasattr(machine, "Snapshot"):

    class Snapshot(machine.Snapshot):
        def save(self):
            snapshotted(super().save)

        def restore(self):
            snapshotted(super().restore)
