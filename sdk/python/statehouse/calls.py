"""Names the commands that timers, replies and messages carry, with typed arguments."""

import functools
from collections.abc import Callable
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar, overload

from .codec import LENIENT, NOTHING, Codec
from .context import Context
from .hints import codec_of, member_name
from .machine import Signature, declaration_of, signature_of
from .outbox import Call, Outcome, RemoteCall, Status
from .refusals import TYPED_ERROR

P = ParamSpec("P")
T = TypeVar("T")
E = TypeVar("E")

declared: list["Remote[..., Any, Any]"] = []


@overload
def call(
    function: Callable[Concatenate[Context, P], object], /, *args: P.args, **kwargs: P.kwargs
) -> Call: ...
@overload
def call(function: Callable[P, object], /, *args: P.args, **kwargs: P.kwargs) -> Call: ...
def call(function: Callable[..., object], /, *args: Any, **kwargs: Any) -> Call:
    """Names a task or command of this machine with its arguments, for a timer or a reply."""
    declaration = declaration_of(function)
    if declaration is None or declaration.kind not in ("task", "command"):
        raise TypeError(f"call takes a function with @task or @command, not {function!r:.60}")
    name = member_name(function.__name__, function.__name__)
    signature = signature_of(function)
    request = signature.request(name, args, kwargs)
    if declaration.kind == "command":
        signature.check_stable(request)
    return Call(request)


class Remote(Generic[P, T, E]):
    """A command of another machine. Calling it only encodes the arguments, for `Context.send`."""

    def __init__(self, function: Callable[P, T], error: type[E] | None) -> None:
        self.name = member_name(function.__name__, function.__name__)
        self._function = function
        self._error = error
        declared.append(self)

    @functools.cached_property
    def signature(self) -> Signature:
        """The codecs of the arguments and the answer."""
        return signature_of(self._function)

    @functools.cached_property
    def error_codec(self) -> Codec:
        """The codec of the typed error."""
        return NOTHING if self._error is None else codec_of(self._error, f"the error of {self.name}")

    def prepare(self) -> None:
        """Checks the declaration and derives its codecs, so that no command has to."""
        _ = self.signature, self.error_codec

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> RemoteCall:
        bound = self.signature.callable.bind(*args, **kwargs)
        bound.apply_defaults()
        return RemoteCall(self.signature.request(self.name, (), bound.arguments))

    def answer(self, outcome: Outcome) -> T:
        """Decodes the answer. Raises `ValueError` if there is none, or if it does not fit the declaration."""
        if not outcome.is_answered:
            raise ValueError(
                f"{self.name} ended as {outcome.status.name} ({outcome.text:.200}): check `is_answered` first"
            )
        answer: T = self.signature.answer.decode(outcome.body, LENIENT)
        return answer

    def error(self, outcome: Outcome) -> E | None:
        """Decodes the typed error, or returns `None` after any other outcome."""
        if self._error is None:
            raise TypeError(f"{self.name} declares no error: write @remote(error=TYPE)")
        if outcome.status is not Status.REFUSED or outcome.code != TYPED_ERROR:
            return None
        error: E = self.error_codec.decode(outcome.body, LENIENT)
        return error


@overload
def remote(function: Callable[P, T], /) -> Remote[P, T, None]: ...
@overload
def remote(*, error: type[E]) -> Callable[[Callable[P, T]], Remote[P, T, E]]: ...
def remote(function: Any = None, /, *, error: Any = None) -> Any:
    """Declares a command of another machine by its name and type hints. The body never runs.

    `error` is the type of the command's typed error, usually a `Variant`.
    """
    if function is None:
        return lambda function: Remote(function, error)
    return Remote(function, error)
