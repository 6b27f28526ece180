"""Writes its caller, arguments and rows into a global at every chance. `separation.py` calls it."""

from dataclasses import dataclass

from statehouse import U64, Context, Refusal, SharedContext, Table, command, query

notes = Table("notes", key=str, value=str)
members = Table("members", key=str, value=str)
ends = Table("ends", key=str, value=U64)

seen: list[str] = []


@dataclass
class No(Refusal):
    pass


def note(*texts: str) -> list[str]:
    seen.extend(texts)
    return seen


@command
def put(ctx: Context, text: str) -> list[str]:
    notes[ctx.user or ""] = text
    return note(ctx.user or "", text)


@command
def anonymous_put(text: str) -> list[str]:
    return note(text)


@command
def printed(text: str) -> None:
    print(text)


@command
def refused(text: str) -> None:
    note(text)
    raise No


@command
def join(user: str, role: str, until: U64) -> None:
    members[user] = role
    ends[user] = until


@command
def leave(user: str) -> None:
    if user in members:
        del members[user], ends[user]


@command
def announce(text: str) -> None:
    notes["staff"] = text


@query
def mine(ctx: Context) -> list[str]:
    return note(ctx.user or "", notes.get(ctx.user or "") or "")


@query
def echo(text: str) -> list[str]:
    return note(text)


@query
def checked(ctx: Context) -> list[str]:
    user = ctx.user or ""
    return note(user, members.get(user) or "")


def role_of(ctx: Context, text: str) -> str | None:
    user = ctx.user or ""
    note(user, text)
    return members.get(user) if ctx.is_before(ends.get(user) or 0) else None


@query(access=role_of)
def board(ctx: SharedContext[str], text: str) -> list[str]:
    return note(ctx.access, text, (notes.get("staff") or "") if ctx.access == "staff" else "")


@query(access=lambda: True)
def nosy(ctx: SharedContext[bool]) -> str:
    return ctx.user or ""  # type: ignore[attr-defined]
