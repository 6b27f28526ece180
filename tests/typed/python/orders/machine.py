"""Takes orders, and keeps a stock of 10. The tests create one machine for each role."""

from collections.abc import Callable
from datetime import timedelta

from statehouse import (
    U32,
    U64,
    BadNameError,
    Context,
    OutboxError,
    Refusal,
    Table,
    TooFarError,
    TooLargeError,
    Variant,
    call,
    command,
    query,
    remote,
    task,
    wit_name,
)

stock = Table("stock", key=str, value=U32)
history = Table("history", key=str, value=list[str])
timers = Table("timers", key=str, value=U64)


class TooFew(Refusal):
    left: U32


class StockFailure(Variant):
    pass


@wit_name("too-few")
class Shortage(StockFailure):
    left: U32


@remote(error=StockFailure)
def take_(order: str, count: U32) -> U32:
    raise NotImplementedError


@command
def take(ctx: Context, order: str, count: U32) -> U32:
    """Takes items from the stock, and returns how many are left."""
    left = stock.get("left", 10)
    if count > left:
        raise TooFew(left)
    stock["left"] = left - count
    note(order, f"taken by {ctx.sender}")
    return left - count


@command
def place(ctx: Context, order: str, stock: str, count: U32) -> None:
    """Reserves items in the machine `stock`. An order of more than 5 expires after 100 ms."""
    ctx.send(stock, take_(order, count), reply=call(reserved, order))
    timers[order] = ctx.after(0.1 if count > 5 else timedelta(hours=1), call(expire, order))


@task
def reserved(ctx: Context, order: str) -> None:
    assert ctx.outcome
    if isinstance(error := take_.error(ctx.outcome), Shortage):
        note(order, f"only {error.left} left")
        note(order, "cancelled" if ctx.cancel(timers[order]) else "too late")
        return
    note(order, f"reserved, {take_.answer(ctx.outcome)} left")
    ctx.post("payments", {"order": order}, reply=call(charged, order))


@task
def charged(ctx: Context, order: str) -> None:
    assert ctx.outcome
    note(order, f"payment: {ctx.outcome.status.name.lower().replace('_', '-')}")


@task
def expire(ctx: Context, order: str) -> None:
    note(order, f"expired by timer {ctx.timer}")


@command
def exceed(ctx: Context) -> list[str]:
    """Exceeds three limits, and names the errors."""
    names = {TooFarError: "too-far", TooLargeError: "too-large", BadNameError: "bad-name"}
    attempts: list[Callable[[], int]] = [
        lambda: ctx.after(timedelta(days=3651), call(expire, "")),
        lambda: ctx.post_raw("payments", bytes((1 << 20) + 1)),
        lambda: ctx.post_raw("", b""),
    ]
    found = []
    for attempt in attempts:
        try:
            attempt()
        except OutboxError as error:
            found.append(names[type(error)])
    return found


@query
def notes(order: str) -> list[str]:
    return history.get(order, [])


def note(order: str, text: str) -> None:
    history[order] = [*notes(order), text]
