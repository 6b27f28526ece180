"""Chat rooms for members."""

import random
import time
from dataclasses import dataclass

from statehouse import U32, Context, Refusal, SharedContext, Table, command, query

messages = Table("messages", key=tuple[U32, U32], value=str)
members = Table("members", key=tuple[U32, str], value=bool)


@dataclass
class MembersOnly(Refusal):
    pass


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


def latest(room: int, limit: int) -> list[str]:
    return [text for (of_room, _), text in messages.items() if of_room == room][::-1][:limit]


def member(ctx: Context, room: U32) -> bool:
    if not is_member(ctx, room):
        raise MembersOnly
    return True


@query(access=member, refuses=True)
def private(ctx: SharedContext[bool], room: U32, limit: U32) -> list[str]:
    return latest(room, limit)


@query(refuses=True)
def unshared(ctx: Context, room: U32, limit: U32) -> list[str]:
    if not is_member(ctx, room):
        raise MembersOnly
    return latest(room, limit)


checks: list[bool] = []


@query
def impure() -> bool:
    checks.append(True)
    return bool(checks)


@query
def filtered(ctx: Context) -> bool:
    return is_member(ctx, 9)


@query
def volatile(ctx: Context, source: str) -> float:
    if source in ("time", "index", "revision"):
        return float(ctx.time_ms if source == "time" else getattr(ctx, source))
    if source == "clock":
        return time.time() * 1000
    return time.monotonic() * 1000 if source == "elapsed" else random.random()
