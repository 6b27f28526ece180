"""The machine of tests/typed/behaviour/cases.txt and host.txt."""

import functools
from dataclasses import dataclass

from statehouse import U32, U64, Context, Event, Refusal, Table, call, command, on_lease_end, query, task

WIT_PACKAGE = "tests:behaviour"


@dataclass
class Account:
    balance: int
    tags: list[str]


class TooFew(Refusal):
    left: int


class Taken(Event):
    count: int


numbers = Table("numbers", key=U32, value=int)
accounts = Table("accounts", key=str, value=Account)
stock = Table("stock", key=str, value=int)
notes = Table("notes", key=U32, value=str)
blobs = Table("blobs", key=str, value=str)


@command(refuses=False)
def fill(count: U32) -> None:
    for key in range(count):
        numbers[key] = 1


@command(refuses=False)
def carry(reverse: bool) -> None:
    for key, value in numbers.items(reverse=reverse):
        following = key - 1 if reverse else key + 1
        if following >= 0 and following in numbers:
            numbers[following] += value
            numbers[key] = 0


@command(refuses=False)
def thin() -> U32:
    visited = 0
    for key in numbers:
        numbers.delete(key + 1)
        visited += 1
    return visited


@command(refuses=False)
def extend(end: U32) -> U32:
    visited = 0
    for key in numbers:
        if key + 1 < end:
            numbers[key + 1] = 1
        visited += 1
    return visited


@command(refuses=False)
def open_(name: str) -> None:
    accounts[name] = Account(100, ["new"])


@command(refuses=False)
def withdraw(name: str, amount: int) -> None:
    account = accounts[name]
    account.balance -= amount
    accounts[name] = account


@command(refuses=False)
def transfer(payer: str, payee: str, amount: int) -> None:
    source, target = accounts[payer], accounts[payee]
    source.balance -= amount
    target.balance += amount
    accounts[payer] = source
    accounts[payee] = target


@command(refuses=False)
def retag_in_place(name: str, tag: str) -> None:
    accounts[name].tags[0] = tag


@command
def take(ctx: Context, item: str, count: int) -> int:
    stock[item] = left(item) - count
    ctx.emit(Taken(count))
    if stock[item] < 0:
        raise TooFew(stock[item] + count)
    return stock[item]


@command(refuses=False)
def take_each(ctx: Context, item: str, counts: list[int]) -> U32:
    succeeded = 0
    for count in counts:
        try:
            take(ctx, item, count)
            succeeded += 1
        except TooFew:
            pass
    return succeeded


@command
def take_twice(ctx: Context, item: str, count: int) -> int:
    take(ctx, item, 1)
    return take(ctx, item, count)


@query
def sum_() -> int:
    return sum(numbers.values())


@query
def show(name: str) -> Account | None:
    return accounts.get(name)


@query
def left(item: str) -> int:
    return stock.get(item, 10)


@functools.cache
def cached(item: str) -> int:
    return left(item)


@query
def cached_left(item: str) -> int:
    return cached(item)


@query
def subtract(a: U64, b: U64) -> U64:
    return a - b


@on_lease_end
def ended(lease: U64, keys: list[str]) -> None:
    notes.insert("ended:" + ",".join(keys))


@task
def ring(ctx: Context, text: str) -> None:
    notes.insert(text)
    if text == "whoami":
        notes.insert(whoami(ctx))
    if text == "refuse":
        raise TooFew(0)
    if text == "crash":
        raise ValueError(text)
    if text == "once" and ctx.timer is not None:
        ctx.cancel(ctx.timer)


@command(refuses=False)
def grant(ctx: Context, ms: U64) -> U64:
    return ctx.grant(ms / 1000)


@command(refuses=False)
def attach(ctx: Context, lease: U64, key: str) -> None:
    ctx.attach(lease, key)


@command(refuses=False)
def revoke(ctx: Context, lease: U64) -> None:
    ctx.revoke(lease)


@command(refuses=False)
def schedule(ctx: Context, ms: U64, repeats: bool, text: str) -> U64:
    return (ctx.every if repeats else ctx.after)(ms / 1000, call(ring, text))


@command(refuses=False)
def cancel(ctx: Context, timer: U64) -> bool:
    return ctx.cancel(timer)


@command(refuses=False)
def spend(ctx: Context, what: str, count: U32, size: U32) -> None:
    text = "x" * size
    ringing = call(ring, text if what == "timers" else "")
    for _ in range(count):
        match what:
            case "keys":
                blobs[text] = ""
            case "values":
                blobs[""] = text
            case "events":
                ctx.emit(Taken(0))
            case "leases":
                ctx.grant(1)
            case "timers":
                ctx.after(1, ringing)


@query
def noted() -> list[str]:
    return list(notes.values())


@query
def remaining(ctx: Context, lease: U64) -> U64 | None:
    seconds = ctx.remaining(lease)
    return None if seconds is None else round(seconds * 1000)


@command(refuses=False)
def sign_in(ctx: Context) -> str:
    return whoami(ctx)


@query
def whoami(ctx: Context) -> str:
    return f"{ctx.user or ''}|{','.join(ctx.roles)}|{ctx.claims.get('name') or ''}"


@dataclass
class Ticket:
    rank: U32


@dataclass
class IdPage:
    rows: list[U32]
    next: str | None


tickets = Table("tickets", key=U32, value=Ticket, index=["rank"])


@command(refuses=False)
def toggle(ids: list[U32]) -> None:
    for key in ids:
        if key in tickets:
            del tickets[key]
        else:
            tickets[key] = Ticket(key)


@query
def by_key(cursor: str, reverse: bool) -> IdPage:
    page = tickets.paginate(limit=2, cursor=cursor, end=100, reverse=reverse)
    return IdPage([key for key, _ in page.rows], page.cursor)


@query
def by_rank(cursor: str, reverse: bool) -> IdPage:
    page = tickets.by("rank").page(limit=2, cursor=cursor, end=100, reverse=reverse)
    return IdPage([key for key, _ in page.rows], page.cursor)


@task
def charged(ctx: Context) -> None:
    outcome, response = ctx.outcome, ctx.response
    assert outcome
    assert response
    etag, cut = response.headers.get("etag", ""), "cut" * response.is_cut
    notes.insert(f"{outcome.status.name.lower()}|{outcome.code}|{etag}|{cut}|{outcome.text}")


@command(refuses=False)
def charge(ctx: Context, id: str, ms: U64) -> U64:
    return ctx.request(
        "billing",
        "POST",
        ["charges", id],
        query={"for": id, "absent": None},
        headers=[("idempotency-key", "k")],
        form={"note": id, "cents": 5},
        deadline=ms / 1000,
        reply=call(charged),
    )
