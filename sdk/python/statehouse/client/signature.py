"""Converts the arguments, answers and typed errors of a generated method."""

import functools
import inspect
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from ..classes import sends_only_fields
from ..codec import LENIENT, CaseCodec, Codec, Field, Fields
from ..hints import case_of, codec_of, hints_of, member_name, optional_codec_of
from ..syntax import DEPTH_MAX, parse
from ..values import MismatchError, Refusal, Variant
from .transport import CallError


class Signature:
    """The codecs of a generated method, derived from its type hints."""

    def __init__(self, method: Callable[..., object], error: type[Refusal] | None) -> None:
        place, hints = method.__name__, hints_of(method)
        parameters = list(inspect.signature(method).parameters.values())[1:]
        self.attributes = [each.name for each in parameters if each.kind is not each.KEYWORD_ONLY]
        fields = [
            Field(member_name(name, place), name, codec_of(hints[name], place), False)
            for name in self.attributes
        ]
        self.name = member_name(place, place)
        self.parameters = Fields(fields, "argument")
        self.result = optional_codec_of(hints["return"], place)
        self.error: Codec | CaseCodec | None = None
        if error is not None:
            # An error type that is no variant is the only field of its exception.
            self.error = codec_of(error, place) if Variant in error.__bases__ else case_of(error)

    def arguments(self, values: Sequence[object]) -> bytes:
        token = sends_only_fields.set(True)
        try:
            return self.parameters.write(dict(zip(self.attributes, values, strict=True)).get).encode()
        finally:
            sends_only_fields.reset(token)

    async def finish(self, sent: Awaitable[bytes], is_command: bool) -> Any:
        """Returns the answer of a call, or raises its error."""
        try:
            return self.answer(await sent, is_command)
        except CallError as error:
            if refusal := self.refusal(error):
                raise refusal from None
            raise

    def answer(self, body: bytes, is_command: bool) -> Any:
        try:
            return self.result.decode(body, LENIENT)
        except MismatchError as error:
            detail = f"the answer of {self.name} does not fit this client ({error}): generate it again"
            raise CallError("BAD_RESPONSE", detail, may_have_applied=is_command) from None

    def refusal(self, error: CallError) -> Refusal | None:
        if self.error is None or error.reason != "REFUSED":
            return None
        try:
            refusal: Refusal = self.error.read(dict(parse(error.body, 2 * DEPTH_MAX))["error"], LENIENT)
        except (KeyError, MismatchError):
            return None
        return refusal


signature: Callable[..., Signature] = functools.cache(Signature)
