"""Queries in two parts, which a node runs in separate instances.

The access function gets the caller and returns a verdict. The rest of the query gets that verdict instead.
"""

import functools
import inspect
import typing
from collections.abc import Callable
from typing import Any, Final

from .codec import OWN, Codec
from .context import Context, SharedContext
from .hints import codec_of, hints_of
from .refusals import ACCESS_DENIED, RefusedError
from .values import DeclarationError, MismatchError

VERDICT_BYTES_MAX: Final = 1 << 10


def is_shared(hint: object) -> bool:
    """Whether a type hint is a `SharedContext`."""
    return (typing.get_origin(hint) or hint) is SharedContext


class Access:
    """A query's access function, and the codec of its verdicts."""

    def __init__(self, decide: Callable[..., object], rest: Callable[..., Any]) -> None:
        self._decide = decide
        self._rest = rest
        self._name = rest.__name__
        if not inspect.isfunction(decide):
            raise DeclarationError(f"{self._name}: `access` takes a function, not {decide!r:.60}")
        if inspect.iscoroutinefunction(inspect.unwrap(decide)):
            raise DeclarationError(f"{self._name}: access: a machine never waits: remove `async`")

    @functools.cached_property
    def _codec(self) -> Codec:
        hint = hints_of(self._rest).get(next(iter(inspect.signature(self._rest).parameters), ""))
        if typing.get_origin(hint) is not SharedContext:
            raise DeclarationError(
                f"{self._name} has an access function, so it gets a verdict instead of the caller: "
                "begin its parameters with `ctx: SharedContext[TYPE]`, where TYPE is that of the verdict"
            )
        return codec_of(typing.get_args(hint)[0], f"the verdict of {self._name}")

    @functools.cached_property
    def _parameters(self) -> tuple[bool, dict[str, object]]:
        """Whether the access function takes the context, and the query's default for each other parameter."""
        hints, names = hints_of(self._decide), list(inspect.signature(self._decide).parameters)
        first = names[0] if names else ""
        takes_context = hints[first] is Context if first in hints else first == "ctx"
        offered = dict(list(inspect.signature(self._rest).parameters.items())[1:])
        for name in names[takes_context:]:
            if name not in offered:
                raise DeclarationError(
                    f"the access function of {self._name} has the parameter `{name}`, which the query lacks: "
                    f"after a `Context`, it can take {', '.join(offered) or 'nothing'}"
                )
        return takes_context, {name: offered[name].default for name in names[takes_context:]}

    def prepare(self) -> None:
        """Checks the declaration and derives its codec, so that no query has to."""
        _ = self._codec, self._parameters

    def decide(self, context: Context, values: dict[str, object]) -> bytes:
        """Runs the access function, and returns the JSON of its verdict. `values` lacks omitted arguments."""
        takes_context, defaults = self._parameters
        arguments = {name: values.get(name, default) for name, default in defaults.items()}
        return self._encode(self._decide(*[context] * takes_context, **arguments))

    def _encode(self, verdict: object) -> bytes:
        if verdict is None or verdict is False:
            raise RefusedError(ACCESS_DENIED, f"access denied to the query {self._name}")
        try:
            data = self._codec.write(verdict).encode()
        except MismatchError as error:
            raise error.inside(f"the verdict of {self._name}") from None
        if len(data) > VERDICT_BYTES_MAX:
            raise ValueError(
                f"the verdict of {self._name} has {len(data)} bytes of JSON; the limit is "
                f"{VERDICT_BYTES_MAX}: return a role or an id, and read the rows in the query"
            )
        if (decoded := self._codec.decode(data, OWN)) != verdict:
            raise ValueError(
                f"the verdict of {self._name} is {verdict!r:.60}, but its JSON gives {decoded!r:.60}, "
                "which is not equal: return a value of exactly the declared type"
            )
        return data

    def context_with(self, context: Context, verdict: bytes) -> SharedContext[Any]:
        """Returns the context for the rest of the query."""
        return SharedContext(context, self._codec.decode(verdict, OWN), self._name)

    def entry(self) -> Callable[..., Any]:
        """Wraps the rest of the query, so that a direct call must pass a verdict of its own."""

        @functools.wraps(self._rest)
        def call(context: object = None, /, *args: Any, **kwargs: Any) -> Any:
            # The verdict of the calling query is no decision about this call.
            if not isinstance(context, SharedContext) or context._is_taken:
                raise TypeError(
                    f"the query {self._name} has an access function, which a direct call does not run: "
                    f"decide about access first, and write `{self._name}(ctx.with_access(verdict), ...)`"
                )
            shared = self.context_with(context._context, self._encode(context.access))
            shared._is_taken = True
            return self._rest(shared, *args, **kwargs)

        # The test host finds the state that it resets through a function's attributes.
        vars(call)["__parts__"] = self._decide, self._rest
        return call
