"""Chat rooms for members."""

import os
import random
import time
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass

from statehouse import U32, Context, Refusal, Table, access_check, command, query

messages = Table("messages", key=tuple[U32, U32], value=str)
members = Table("members", key=tuple[U32, str], value=bool)


@dataclass
class MembersOnly(Refusal):
    pass


@access_check
def is_member(ctx: Context, room: int) -> bool:
    return (room, ctx.user or "") in members


@command
def post(room: U32, number: U32, text: str) -> None:
    messages[room, number] = text


@command
def join(room: U32, user: str) -> None:
    members[room, user] = True


@command
def leave(room: U32, user: str) -> None:
    del members[room, user]


@query(refuses=True)
def private(ctx: Context, room: U32, limit: U32) -> list[str]:
    if not is_member(ctx, room):
        raise MembersOnly
    return [text for (of_room, _), text in messages.items() if of_room == room][::-1][:limit]


checks: list[bool] = []


@access_check
def counted() -> bool:
    checks.append(True)
    return True


@access_check
def narrowed(ctx: Context, rooms: list[int]) -> bool:
    if (9, ctx.user or "") in members:
        rooms.append(9)
    return True


@query
def impure() -> bool:
    return counted() and bool(checks)


@query
def filtered(ctx: Context) -> bool:
    rooms: list[int] = []
    return narrowed(ctx, rooms) and bool(rooms)


class Session:
    is_flagged = False

    def flag(self) -> None:
        self.is_flagged = True


is_flagged, session = False, Session()
flags, raw, users = {"all": [False]}, bytearray(1), set[str]()
of_context = ContextVar("of_context", default=False)


def flag() -> None:
    global is_flagged
    is_flagged = True


@access_check
def flagging(place: str, report: Callable[[], None], own: Session) -> bool:
    if (9, "") in members:
        changes: dict[str, Callable[[], object]] = {
            "variable": flag,
            "item": lambda: flags["all"].__setitem__(0, True),
            "bytes": lambda: raw.__setitem__(0, 1),
            "set": lambda: users.add(""),
            "object": session.flag,
            "process": lambda: of_context.set(True),
            "callback": report,
            "argument": own.flag,
            "hidden": lambda: globals().update(mark=True),
            "library": lambda: os.environ.update(FLAG=""),
        }
        changes[place]()
    return True


@query
def flagged(place: str) -> bool:
    is_reported = False

    def report() -> None:
        nonlocal is_reported
        is_reported = True

    own = Session()
    flagging(place, report, own)
    marks = [is_flagged, flags["all"][0], raw[0], users, session.is_flagged, of_context.get(), is_reported]
    return any([*marks, own.is_flagged, "mark" in globals(), "FLAG" in os.environ])


@query
def volatile(ctx: Context, source: str) -> float:
    if source in ("time", "index", "revision"):
        return float(ctx.time_ms if source == "time" else getattr(ctx, source))
    if source == "clock":
        return time.time() * 1000
    return time.monotonic() * 1000 if source == "elapsed" else random.random()
