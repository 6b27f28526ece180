"""The machine of benches/notes.py."""

from dataclasses import dataclass
from datetime import datetime

from statehouse import U32, Context, Table, command, query


@dataclass
class Note:
    owner: str
    title: str
    body: str
    done: bool
    created: datetime


notes = Table("notes", key=U32, value=Note, index=[("owner", "created")])


@command
def add(ctx: Context, title: str, body: str) -> U32:
    return notes.insert(Note(ctx.user or "", title, body, done=False, created=ctx.now))


@query
def newest(ctx: Context, limit: U32, before: datetime | None) -> list[Note]:
    return list(notes.by("owner", "created").values(ctx.user or "", end=before, reverse=True, limit=limit))
