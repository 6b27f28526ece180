"""The values of timers, messages and webhooks: their commands, outcomes and errors."""

import enum
from dataclasses import dataclass
from typing import Protocol

from .values import PicklableError
from .web import Request, Response


class OutboxError(PicklableError):
    """A timer, message or webhook was not made. The machine may catch it and continue."""


class OutboxFullError(OutboxError):
    """The outbox has reached the machine's setting `outbox_bytes`."""

    def __init__(self) -> None:
        super().__init__(
            "the outbox has reached the machine's setting `outbox_bytes`: "
            "try again later, drop failed entries, or raise the setting"
        )


class TooLargeError(OutboxError):
    """A command, reply or body has more than 1 MiB."""

    def __init__(self, size: int) -> None:
        super().__init__(
            f"a command or body has {size} bytes, and the limit is 1 MiB: "
            "keep the data in a table, or split it"
        )


class TooFarError(OutboxError):
    """A timer's delay or interval is longer than 3,650 days."""

    def __init__(self, at_ms: int, interval_ms: int) -> None:
        value = f"an interval of {interval_ms} ms" if interval_ms else f"the time {at_ms} ms"
        super().__init__(f"{value} is too far ahead, and the limit is 3,650 days: set an earlier timer")


class BadNameError(OutboxError):
    """No machine or destination can have the name."""

    def __init__(self, name: str) -> None:
        super().__init__(
            f"no machine or destination can be named {name!r:.80}: "
            "use 1 to 63 of a-z, 0-9, `-`, `_` and `.`, beginning with a letter or digit"
        )


@dataclass(frozen=True)
class Call:
    """A task or command of this machine with its arguments, made by `call`."""

    command: bytes


@dataclass(frozen=True)
class RemoteCall:
    """A command of another machine with its arguments, made by calling a `@remote` declaration."""

    command: bytes


class Status(enum.Enum):
    """How a message or webhook ended."""

    ANSWERED = 0
    """The receiver applied the command, or the destination responded with a status of 200 to 299."""
    REFUSED = 1
    """The receiver refused the command, or the destination responded with a status that is not retried."""
    FAILED = 2
    """The command was not applied, because it crashed or exceeded a limit; or the request never arrived."""
    UNKNOWN_RECEIVER = 3
    """No machine or destination has the name."""
    DENIED = 4
    """This machine may not use the receiver or the destination."""
    UNKNOWN = 5
    """It may or may not have taken effect: for example, an operator dropped it."""


@dataclass(frozen=True)
class Outcome:
    """The end of the message or webhook `id`."""

    id: int
    status: Status
    code: int
    """The refusal's code or the HTTP status; otherwise 0."""
    body: bytes
    """The answer, the refusal's message, the first 64 KiB of the response, or else an explanation."""

    @property
    def is_answered(self) -> bool:
        """Whether it succeeded."""
        return self.status is Status.ANSWERED

    @property
    def text(self) -> str:
        """The body as UTF-8, with U+FFFD in place of other bytes."""
        return self.body.decode(errors="replace")


class Messages(Protocol):
    """The interfaces `messages` and `requests` of `wit/machine.wit`. Their failures raise `OutboxError`."""

    def schedule(self, command: bytes, at_ms: int, interval_ms: int, /) -> int: ...
    def cancel(self, timer: int, /) -> bool: ...
    def send(self, machine: str, command: bytes, reply: bytes | None, /) -> int: ...
    def post(self, destination: str, body: bytes, reply: bytes | None, /) -> int: ...
    def current_timer(self) -> int | None: ...
    def current_sender(self) -> str | None: ...
    def current_outcome(self) -> Outcome | None: ...
    def request(self, destination: str, request: Request, reply: bytes, /) -> int: ...
    def current_response(self) -> Response | None: ...
