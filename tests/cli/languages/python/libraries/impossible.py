"""Functions that cannot work in a machine, written so that the build cannot see it."""

from portable import late


def event_loop():
    late("asyncio").new_event_loop()


def thread():
    late("concurrent.futures").ThreadPoolExecutor().submit(int)


def socket():
    late("socket").socket()


def process():
    late("subprocess").run(["true"])


def sleep():
    late("time").sleep(1)


def read():
    open("requirements.txt")


def write():
    late("pathlib").Path("notes.txt").write_text("a")


def native():
    late("yaml._yaml")


def tls():
    late("ssl")


def unknown():
    late("pip")


def clock_at_import():
    late("stamped")


def long_message():
    raise ValueError("ü" * 5000)


def wait():
    late("queue").Queue().get(timeout=1)


def temporary_file():
    late("tempfile").TemporaryFile()
