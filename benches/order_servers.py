"""The servers of benches/orders.py: how each is sent the load, measured and read."""

import csv
import os
import re
import struct
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from order_rows import CUSTOMERS, DISTRICTS, ITEMS, TABLES
from servers import Node, Servers

SOURCES = Path(__file__).resolve().parent / "orders"
CONNECTIONS = 100
PEER_CLIENTS = 8
# The constants C of NURand for last names, customers and items. The first differs from that of the loaded
# rows by an amount that clause 2.1.6.1 of the specification allows.
NAME_SHIFT, CUSTOMER_SHIFT, ITEM_SHIFT = 223, 259, 7_911
APPLYING_THREADS = ("apply-", "bulk-", "long-")
TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
IDLE_WAIT_SECONDS = 10


@dataclass
class Stat:
    """The line `stat` of a process or thread in /proc."""

    id: int
    name: str
    parent: int
    seconds: float
    ended_children_seconds: float


def read_stats(folder: Path) -> Iterator[Stat]:
    """Reads the processes in /proc, or the threads in /proc/ID/task."""
    for entry in folder.glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError):
            name, rest = (entry / "stat").read_text().split("(", 1)[1].rsplit(")", 1)
            fields = rest.split()
            user, system, children_user, children_system = (int(ticks) for ticks in fields[11:15])
            own, children = (
                (user + system) / TICKS_PER_SECOND,
                (children_user + children_system) / TICKS_PER_SECOND,
            )
            yield Stat(int(entry.name), name, int(fields[1]), own, children)


class SlowReads:
    """Controls orders/slow_reads.c in one node."""

    DELAY = struct.Struct("q")
    THREAD = struct.Struct("16sq")
    NAMES_MAX = 1_024

    def __init__(self, library: Path, file: Path, delay_ms: float) -> None:
        self.file, self.delay_ns = file, round(delay_ms * 1e6)
        self.variables = {"LD_PRELOAD": str(library), "SLOW_READS_FILE": str(file)}
        file.write_bytes(bytes(self.DELAY.size + self.NAMES_MAX * self.THREAD.size))

    def switch(self, is_on: bool) -> None:
        with self.file.open("r+b") as shared:
            shared.write(self.DELAY.pack(self.delay_ns if is_on else 0))

    def counts(self) -> Counter[str]:
        """Returns the delayed reads so far, by the name of the thread."""
        threads = self.THREAD.iter_unpack(self.file.read_bytes()[self.DELAY.size :])
        return Counter({name.rstrip(b"\0").decode(): reads for name, reads in threads if reads})


@dataclass
class Round:
    transactions: int
    seconds: float
    processor_seconds: float
    applying_seconds: float
    delayed_reads: Counter[str]

    @property
    def rate(self) -> float:
        return self.transactions / self.seconds

    @property
    def processor_us(self) -> float:
        return self.processor_seconds / self.transactions * 1e6

    @property
    def applying_us(self) -> float:
        return self.applying_seconds / self.transactions * 1e6

    @property
    def applying_reads(self) -> float:
        reads = (count for name, count in self.delayed_reads.items() if name.startswith(APPLYING_THREADS))
        return sum(reads) / self.transactions


class Server(ABC):
    def __init__(self, name: str, process_id: int, warehouses: int) -> None:
        self.name, self.process_id, self.warehouses = name, process_id, warehouses
        self.rounds: list[Round] = []
        # The report has this server's ratios to these.
        self.references: list[Server] = []
        self.slow_reads: SlowReads | None = None

    @abstractmethod
    def load(self, seed: int, seconds: int) -> tuple[int, float]:
        """Sends the load, and returns the number of transactions and their time in seconds."""

    @abstractmethod
    def read(self, table: str, columns: list[str]) -> Iterator[list[int]]:
        """Returns some columns of all rows."""

    def processor_seconds(self) -> float:
        """Returns the time that the server and its children have used so far."""
        family = (stat for stat in read_stats(Path("/proc")) if self.process_id in (stat.id, stat.parent))
        return sum(stat.seconds + stat.ended_children_seconds for stat in family)

    def applying_threads(self) -> dict[int, float]:
        """Returns the time that each applying thread has used so far, by its id."""
        threads = read_stats(Path(f"/proc/{self.process_id}/task"))
        return {thread.id: thread.seconds for thread in threads if thread.name.startswith(APPLYING_THREADS)}

    def applying_seconds_since(self, before: dict[int, float]) -> float:
        after = self.applying_threads()
        if before.keys() - after.keys():
            print(
                f"{self.name}: an applying thread has ended, and this round lacks its time", file=sys.stderr
            )
        return sum(seconds - before.get(thread, 0) for thread, seconds in after.items())

    def delayed_reads(self) -> Counter[str]:
        return self.slow_reads.counts() if self.slow_reads else Counter()

    def wait_until_idle(self) -> None:
        """Waits for work in the background, such as compaction, which would slow the next server down."""
        deadline = time.monotonic() + IDLE_WAIT_SECONDS
        while time.monotonic() < deadline:
            before = self.processor_seconds()
            time.sleep(0.25)
            if self.processor_seconds() - before < 0.025:
                return

    def measure(self, seed: int, seconds: int, *, then_rest: bool) -> Round:
        """Runs a round. With `then_rest`, its processor time includes the work that it leaves behind."""
        processor = self.processor_seconds()
        threads = self.applying_threads()
        reads = self.delayed_reads()
        if self.slow_reads:
            self.slow_reads.switch(is_on=True)
        transactions, duration = self.load(seed, seconds)
        if self.slow_reads:
            self.slow_reads.switch(is_on=False)
        assert transactions, f"{self.name} has finished no transaction in {seconds} s"
        if then_rest:
            self.wait_until_idle()
        processor = self.processor_seconds() - processor
        applying = self.applying_seconds_since(threads)
        self.rounds.append(Round(transactions, duration, processor, applying, self.delayed_reads() - reads))
        return self.rounds[-1]


@contextmanager
def csv_output(command: list[str]) -> Iterator[Iterator[list[str]]]:
    """Runs a command, and yields the rows that it prints while it runs."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout
        yield csv.reader(process.stdout)
    assert process.returncode == 0, command


class Machine(Server):
    """A node with the machine `orders`, which wrk calls."""

    def __init__(self, name: str, node: Node, warehouses: int) -> None:
        super().__init__(name, node.process.pid, warehouses)
        self.node = node

    def load(self, seed: int, seconds: int) -> tuple[int, float]:
        options = ["-t1", f"-c{CONNECTIONS}", f"-d{seconds}", "--timeout", 60, "-s", SOURCES / "load.lua"]
        arguments = [seed, self.warehouses, NAME_SHIFT, CUSTOMER_SHIFT, ITEM_SHIFT]
        words = ["wrk", *options, f"http://{self.node.http}", *arguments]
        output = subprocess.check_output([*map(str, words)], text=True)
        requests, duration_us, invalid_orders, rollbacks, failed = map(int, output.split()[-5:])
        assert not failed, f"{self.name}: {output}"
        # The last request of each connection gets no response, and wrk builds one that it never sends.
        assert 0 <= invalid_orders - rollbacks <= CONNECTIONS + 1, (
            f"{self.name} accepts unknown items: {output}"
        )
        return requests, duration_us / 1e6

    def read(self, table: str, columns: list[str]) -> Iterator[list[int]]:
        key = TABLES[table].key.split(",")
        with csv_output(self.node.command("table", "export", "orders", table, "--format", "csv")) as rows:
            # An export begins with the parts of the key, and does not know their names.
            header = key + [name.replace("-", "_") for name in next(rows)[len(key) :]]
            places = [header.index(column) for column in columns]
            yield from ([int(row[place]) for place in places] for row in rows)

    def peak_memory_mib(self) -> float:
        status = Path(f"/proc/{self.process_id}/status").read_text()
        return int(status.split("VmHWM:")[1].split()[0]) / 1024


def psql(data: Path, *words: str) -> list[str]:
    return [
        "psql",
        "--no-psqlrc",
        "--quiet",
        "-v",
        "ON_ERROR_STOP=1",
        "-h",
        str(data),
        "-U",
        "postgres",
        *words,
    ]


def pgbench_scripts(warehouses: int) -> dict[str, tuple[int, list[str]]]:
    """Returns the share and the lines of each transaction's script. They correspond to orders/load.lua."""

    def nurand(mask: int, shift: int, low: int, high: int) -> str:
        return f"((random(0, {mask}) | random({low}, {high})) + {shift}) % {high - low + 1} + {low}"

    def array(name: str) -> str:
        return f"ARRAY[{', '.join(f':{name}{number}' for number in numbers)}]::int[]"

    numbers = range(1, 16)
    customer = nurand(1_023, CUSTOMER_SHIFT, 1, CUSTOMERS)
    other_warehouse = f"(:warehouse - 1 + random(1, {max(warehouses - 1, 1)})) % {warehouses} + 1"
    home = [rf"\set warehouse random(1, {warehouses})", rf"\set district random(1, {DISTRICTS})"]
    lookup = [
        r"\set by_name random(1, 100) <= 60",
        rf"\set customer CASE WHEN :by_name THEN {nurand(255, NAME_SHIFT, 0, 999)} ELSE {customer} END",
    ]
    new_order = [*home, rf"\set customer {customer}", r"\set count random(5, 15)"]
    for number in numbers:
        is_invalid = f":count = {number} AND random(1, 100) = 1"
        item = nurand(8_191, ITEM_SHIFT, 1, ITEMS)
        new_order += [
            rf"\set item{number} CASE WHEN {is_invalid} THEN {ITEMS + 1} ELSE {item} END",
            rf"\set supplier{number} CASE WHEN random(1, 100) = 1 THEN {other_warehouse} ELSE :warehouse END",
            rf"\set quantity{number} random(1, 10)",
        ]
    lines = f"{array('item')}, {array('supplier')}, {array('quantity')}"
    new_order.append(f"CALL new_order(:warehouse, :district, :customer, :count, {lines}, NULL)")
    payment = [
        *home,
        *lookup,
        r"\set is_remote random(1, 100) <= 15",
        rf"\set payer_warehouse CASE WHEN :is_remote THEN {other_warehouse} ELSE :warehouse END",
        rf"\set payer_district CASE WHEN :is_remote THEN random(1, {DISTRICTS}) ELSE :district END",
        r"\set amount random(100, 500000)",
        "SELECT payment(:warehouse, :district,",
        "    :payer_warehouse, :payer_district, :by_name, :customer, :amount)",
    ]
    delivery = [*home, r"\set carrier random(1, 10)", "SELECT delivery(:warehouse, :carrier)"]
    order_status = [*home, *lookup, "SELECT order_status(:warehouse, :district, :by_name, :customer)"]
    stock_level = [
        *home,
        r"\set threshold random(10, 20)",
        "SELECT stock_level(:warehouse, :district, :threshold)",
    ]
    return {
        "new_order": (45, new_order),
        "payment": (43, payment),
        "delivery": (4, delivery),
        "order_status": (4, order_status),
        "stock_level": (4, stock_level),
    }


class Peer(Server):
    """PostgreSQL with the procedures of orders/peer.sql, which pgbench calls."""

    def __init__(self, servers: Servers, data: Path, warehouses: int, load_seconds: int) -> None:
        # The buffers hold the first rows, and those that the load adds.
        buffers_mb = 512 + 160 * warehouses + 5 * load_seconds
        settings = [
            f"shared_buffers={buffers_mb}MB",
            "max_wal_size=4GB",
            "plan_cache_mode=force_generic_plan",
        ]
        super().__init__("PostgreSQL", servers.enter_context(servers.postgres(data, *settings)), warehouses)
        self.servers, self.data = servers, data
        relations = "pg_class WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'i')"
        servers.run(*psql(data, "-c", f"SELECT pg_prewarm(oid) FROM {relations}"))
        self.scripts = []
        for name, (share, lines) in pgbench_scripts(warehouses).items():
            (servers.folder / f"{name}.pgbench").write_text("\n".join(lines))
            self.scripts.append(f"--file={name}.pgbench@{share}")

    def load(self, seed: int, seconds: int) -> tuple[int, float]:
        options = ["--no-vacuum", "--protocol=prepared", f"--client={PEER_CLIENTS}", f"--time={seconds}"]
        login = ["-h", self.data, "-U", "postgres", "postgres"]
        output = self.servers.run("pgbench", *options, f"--random-seed={seed}", *self.scripts, *login)
        figures = re.search(
            r"processed: (\d+)\nnumber of failed transactions: 0 .*?\ntps = ([\d.]+)", output, re.S
        )
        assert figures, output
        return int(figures[1]), int(figures[1]) / float(figures[2])

    def read(self, table: str, columns: list[str]) -> Iterator[list[int]]:
        names = ", ".join(f'"{column}"' for column in columns)
        with csv_output(psql(self.data, "-c", f"COPY {table} ({names}) TO STDOUT (FORMAT csv)")) as rows:
            yield from ([int(cell) for cell in row] for row in rows)
