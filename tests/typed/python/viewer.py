"""A viewer of ../viewers.py. It uses asyncio if the account's name has that word."""

import asyncio
import os
import sys
import threading

from bank import AsyncBank, Bank

addresses, account, *tokens = sys.argv[1:]


def report(line: str) -> None:
    os.write(1, f"{line}\n".encode())


def token() -> str:
    report("token")
    return tokens.pop(0)


def blocking() -> None:
    def show() -> None:
        for each in balance:
            report(f"balance {each or 0}")

    with (
        Bank(addresses, token=token if tokens else None, timeout=300) as bank,
        bank.live.balance(account) as balance,
    ):
        threading.Thread(target=show).start()
        for _ in sys.stdin:
            total = bank.deposit(account, 1)
            bank.live.caught_up()
            report(f"own {total} {balance.latest()}")


async def with_asyncio() -> None:
    async def show() -> None:
        async for each in balance:
            report(f"balance {each or 0}")

    bank = AsyncBank(addresses, token=token if tokens else None, timeout=300)
    async with asyncio.TaskGroup() as tasks, bank, bank.live.balance(account) as balance:
        tasks.create_task(show())
        while await asyncio.to_thread(sys.stdin.readline):
            total = await bank.deposit(account, 1)
            await bank.live.caught_up()
            report(f"own {total} {await balance.latest()}")


if "asyncio" in account:
    asyncio.run(with_asyncio())
else:
    blocking()
