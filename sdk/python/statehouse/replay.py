"""Reads the files of `statehouse machine replay`, for the test host."""

import base64
import codecs
import json
import os
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Any

from .outbox import Outcome, Status
from .web import Response

FORMAT = 1
RANDOM_HINT = (
    "If the machine uses random numbers or ids: those of the test host differ from production's, "
    "and `statehouse module run COMPONENT --replay FILE` reproduces them"
)
_CRASHES = ("trapped", "exhausted")


class ReplayError(AssertionError):
    """A replay file cannot be played, or one of its inputs crashes or ends differently than in production."""


@dataclass(frozen=True)
class Ending:
    """An answer, or a refusal with its code and message."""

    data: bytes
    code: int | None = None

    def matches(self, other: "Ending") -> bool:
        """Compares JSON as values, and anything else as bytes."""
        return self == other or (self.code == other.code and _value(self.data) == _value(other.data))

    def __str__(self) -> str:
        text = self.data.decode(errors="replace")[:500]
        return f"the answer {text}" if self.code is None else f"the refusal {text} (code {self.code})"


def _value(data: bytes) -> object:
    def number(text: str) -> object:
        # A bare number would equal `true` or `false`.
        return (Decimal(text),)

    try:
        return json.loads(data.decode(), parse_int=number, parse_float=number)
    except (ValueError, ArithmeticError, RecursionError):
        return data


class Input:
    """An input, and how it ended in production."""

    def __init__(self, line: Any) -> None:
        self.index, self.offset = int(line["index"]), int(line.get("offset", 0))
        self.time_ms, self.revision = int(line["time"]), int(line["revision"])
        self.user: str | None = line.get("user")
        self.roles: tuple[str, ...] = tuple(line.get("roles", ()))
        self.claims: str = line.get("claims", "{}")

        outcome = line["outcome"]
        self.is_skipped = "host" in outcome and outcome["host"] not in _CRASHES
        self.ending = None if "host" in outcome else _ending(outcome)
        """`None` if the host ended the input."""

        origin = line.get("origin") or {}
        self.sender: str | None = origin.get("machine")
        self.timer = int(origin["timer"]) if "timer" in origin else None
        self.outcome = _outcome(origin["reply"]) if "reply" in origin else None
        self.response = _response(origin.get("reply", {}).get("response"))

        kinds = [kind for kind in ("command", "lease_ended", "created", "upgraded") if kind in line]
        if len(kinds) != 1:
            raise ValueError("expected one of command, lease_ended, created and upgraded")
        self.kind, body = kinds[0], line[kinds[0]]
        self.data, self.previous, self.lease = b"", "", 0
        self.keys: list[bytes] = []
        if self.kind == "lease_ended":
            self.lease, self.keys = int(body["lease"]), [*map(_bytes, body["keys"])]
        elif self.kind == "upgraded":
            self.previous, self.data = body["previous"], _bytes(body["argument"])
        else:
            self.data = _bytes(body)

    def __str__(self) -> str:
        detail = self.lease if self.kind == "lease_ended" else self.data.decode(errors="replace")[:500]
        return f"the input {self.index}.{self.offset} ({self.kind} {detail})"


def _ending(outcome: Any) -> Ending:
    if "ok" in outcome:
        return Ending(_bytes(outcome["ok"]))
    return Ending(_bytes(outcome["refused"]["message"]), int(outcome["refused"]["code"]))


def _outcome(reply: Any) -> Outcome:
    status = Status[reply["status"].upper().replace("-", "_")]
    return Outcome(int(reply["id"]), status, int(reply["code"]), _bytes(reply["body"]))


def _response(found: Any) -> Response | None:
    return Response(dict(found["headers"]), found["is_cut"]) if found else None


def _bytes(found: Any) -> bytes:
    return found.encode() if isinstance(found, str) else base64.b64decode(found["base64"], validate=True)


@dataclass
class Recording:
    """The content of a replay file."""

    time_ms: int
    revision: int
    last_lease: int
    last_entry: int
    rows: dict[bytes, bytes | None] = field(default_factory=dict)
    """`None` stands for a key that is known to be absent."""
    spans: list[tuple[bytes, bytes | None]] = field(default_factory=list)
    leases: list[tuple[int, int, list[bytes]]] = field(default_factory=list)
    """The id, end and keys of each lease."""
    inputs: list[Input] = field(default_factory=list)
    is_complete: bool = False

    def add(self, line: Any) -> None:
        """Adds a line after the first. Ignores unknown kinds."""
        if self.is_complete and line.keys() & {"replay", "row", "span", "lease", "input", "end"}:
            raise ValueError("it follows the line `end`")
        if row := line.get("row"):
            self.rows[_bytes(row["key"])] = None if row["value"] is None else _bytes(row["value"])
        elif span := line.get("span"):
            self.spans.append((_bytes(span["start"]), None if span["end"] is None else _bytes(span["end"])))
        elif lease := line.get("lease"):
            self.leases.append((int(lease["id"]), int(lease["end"]), [*map(_bytes, lease["keys"])]))
        elif "input" in line:
            self.inputs.append(Input(line["input"]))
        elif "end" in line:
            if (count := int(line["end"]["inputs"])) != len(self.inputs):
                raise ValueError(f"it counts {count} inputs, but the file has {len(self.inputs)}")
            self.is_complete = True


def _begin(line: Any) -> Recording:
    if "replay" not in line:
        raise ValueError('a replay file begins with {"replay":...}')
    header = line["replay"]
    if header["format"] != FORMAT:
        raise ValueError(f"the format is {header['format']}, and this copy of the library reads {FORMAT}")
    if header["world"] != "stored":
        raise ValueError(f"the world is {header['world']}, which only `statehouse module run` plays")
    return Recording(
        int(header["time"]), int(header["revision"]), int(header["last_lease"]), int(header["last_entry"])
    )


def read_recording(path: str | os.PathLike[str]) -> Recording:
    """Reads a replay file. Raises `ReplayError` or `OSError`."""
    data, recording = Path(path).read_bytes(), None
    remedy = "write the file again with `statehouse machine replay`"
    # PowerShell saves a program's output as UTF-16.
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        text = data.decode("utf-16" if is_utf16 else "utf-8-sig")
    except ValueError as error:
        raise ReplayError(f"{path} is not text ({error}): {remedy}") from None
    # `splitlines` would also split at characters that JSON allows in a string.
    for number, line in enumerate(text.split("\n"), 1):
        if not line.strip():
            continue
        try:
            if recording is None:
                recording = _begin(json.loads(line))
            else:
                recording.add(json.loads(line))
        except json.JSONDecodeError as error:
            raise ReplayError(f"{path}:{number} is cut off or not JSON ({error.msg}): {remedy}") from None
        except KeyError as error:
            raise ReplayError(f"{path}:{number}: {error} is missing or unknown: {remedy}") from None
        except (ValueError, TypeError, AttributeError) as error:
            raise ReplayError(f"{path}:{number}: {error}") from None
    if recording is None or not recording.is_complete:
        raise ReplayError(f"{path} is cut off, since it lacks the line `end`: {remedy}")
    return recording
