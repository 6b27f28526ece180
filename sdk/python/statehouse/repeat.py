"""Finds rows that a command keeps in globals, where the next command of its batch would see them.

Fresh globals hide such a cache from a test. So a command that has read rows and changed a global runs again
with those globals, against a recording of the host, and must do the same.
"""

import contextlib
import functools
import io
import os
import random
from collections import deque
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

from . import context
from .instance import GlobalError, Globals
from .refusals import RefusedError


class _Diverged(BaseException):
    """Ends a second run that differs from the first."""


class _Recorder:
    """Stands in for the host. It passes on the calls of the first run, and answers those of the second."""

    def __init__(self, host: context.Imports) -> None:
        self._host = host
        self.steps = deque[tuple[str, object, object]]()
        self.is_repeating = False

    def messages(self) -> "_Recorder":
        return self

    def __getattr__(self, name: str) -> Callable[..., object]:
        owner = self._host if hasattr(context.Imports, name) else self._host.messages()
        return functools.partial(self._step, name, getattr(owner, name))

    def _step(self, name: str, function: Callable[..., object], *arguments: object) -> Any:
        if not self.is_repeating:
            try:
                result = function(*arguments)
            except Exception as error:
                result = error
            self.steps.append((name, arguments, result))
        elif self.steps and self.steps[0][:2] == (name, arguments):
            result = self.steps.popleft()[2]
        else:
            raise _Diverged
        if isinstance(result, Exception):
            raise result
        return list(result) if isinstance(result, list) else result

    def play(self, run: Callable[[], bytes]) -> bytes | RefusedError:
        draw, seed = os.urandom, random.Random.seed
        is_playing = True

        def urandom(size: int) -> Any:
            # A module that is imported meanwhile may keep this function.
            return self._step("urandom", draw, size) if is_playing else draw(size)

        def seed_from_urandom(generator: random.Random, a: Any = None, version: int = 2) -> None:
            seed(generator, urandom(32) if a is None else a, version)

        with (
            patch.object(context, "current", self),
            patch.object(os, "urandom", urandom),
            patch.object(random, "_urandom", urandom),
            patch.object(random.Random, "seed", seed_from_urandom),
        ):
            try:
                return run()
            except RefusedError as refused:
                return refused
            finally:
                is_playing = False

    def repeats(self, run: Callable[[], bytes], first: bytes | RefusedError) -> bool:
        self.is_repeating = True
        try:
            with contextlib.redirect_stdout(io.StringIO()):
                return repr(self.play(run)) == repr(first) and not self.steps
        except (_Diverged, Exception):
            return False


def run_checked(before: Globals, run: Callable[[], bytes]) -> bytes:
    """Runs a command. Raises `GlobalError` if it depends on the globals that it leaves behind."""
    recorder, seed = _Recorder(context.imports()), random.getstate()
    ending = recorder.play(run)
    has_read = any(name in ("get", "scan") for name, _, _ in recorder.steps)
    if has_read and not before.has_patches and (changed := before.changed()):
        random.setstate(seed)
        if not recorder.repeats(run, ending):
            raise GlobalError(
                f"the command keeps state in the global `{'` or `'.join(changed)}`: run again from the same "
                "rows, it did something else. On a node, later commands of its batch see that state, even "
                "after a refusal: do not cache rows, or pass `fresh_globals=False` to Host"
            )
    if isinstance(ending, RefusedError):
        raise ending
    return ending
