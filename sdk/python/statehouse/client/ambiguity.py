"""Catches calls that could mean the client or the machine.

A function `close` becomes the method `close_`, and a parameter `timeout` becomes `timeout_`. A program that
leaves the underscore out would otherwise reach the client's own member or option.
"""

import functools
import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from ..hints import codec_of, hints_of
from ..values import MismatchError

Method = Callable[..., Any]


def guard(cls: type, base: type) -> None:
    """Wraps the methods of a generated class that a call may confuse."""
    for name, method in list(vars(cls).items()):
        if name.startswith("_") or not inspect.isfunction(method):
            continue
        parameters = inspect.signature(method).parameters
        if options := [option for option in parameters if f"{option}_" in parameters]:
            setattr(cls, name, _guard_options(method, options))
        if name.endswith("_") and inspect.isfunction(own := vars(base).get(name[:-1])):
            setattr(cls, name[:-1], _guard_member(own, method))


def _guard_options(method: Method, options: Sequence[str]) -> Method:
    signature = inspect.signature(method)

    @functools.wraps(method)
    def call(self: object, /, *args: Any, **kwargs: Any) -> Any:
        for option in options:
            if (
                option in kwargs
                and f"{option}_" not in signature.bind_partial(self, *args, **kwargs).arguments
            ):
                raise TypeError(
                    f"`{option}` is an option of the client, and the argument of {method.__name__} is "
                    f"`{option}_`: pass that instead, or both"
                )
        return method(self, *args, **kwargs)

    return call


def _guard_member(own: Method, method: Method) -> Method:
    @functools.wraps(own)
    def call(self: object, /, *args: Any, **kwargs: Any) -> Any:
        if _accepts(method, args, kwargs):
            raise TypeError(
                f"`{own.__name__}` is also a function of the machine: call `client.{method.__name__}(...)` "
                f"for that, or `{own.__qualname__}(client, ...)` for the client's own method"
            )
        return own(self, *args, **kwargs)

    vars(call)["guards_ambiguity"] = True
    return call


def _accepts(method: Method, args: Sequence[object], kwargs: Mapping[str, object]) -> bool:
    signature, hints = inspect.signature(method), hints_of(method)
    try:
        for name, value in signature.bind(None, *args, **kwargs).arguments.items():
            if name in hints and signature.parameters[name].kind is not inspect.Parameter.KEYWORD_ONLY:
                codec_of(hints[name], name).write(value)
    except (TypeError, MismatchError):
        return False
    return True
