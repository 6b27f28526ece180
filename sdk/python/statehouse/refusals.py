"""The refusals that the host receives, with their codes."""

from typing import Any, Final

from .values import PicklableError

TYPED_ERROR: Final = 1
BAD_REQUEST: Final = 2
DUPLICATE: Final = 3
INDEX_NOT_READY: Final = 4
ROW_CHANGED: Final = 5
ACCESS_DENIED: Final = 6
REFUSAL_BYTES_MAX: Final = 4 << 10


class RefusedError(PicklableError):
    """A refusal as the host receives it."""

    def __init__(self, code: int, message: str) -> None:
        message = message.encode()[:REFUSAL_BYTES_MAX].decode(errors="ignore")
        super().__init__(message)
        self.code = code
        self.message = message


class DuplicateError(RefusedError):
    """Another row has the same values in a unique index, so nothing was written. Uncaught, it refuses."""

    def __init__(self, table: str, fields: tuple[str, ...], key: Any, title: str, detail: str = "") -> None:
        super().__init__(DUPLICATE, f"the table {table} already has a row with this {title}{detail}")
        self.table = table
        self.fields = fields
        self.key = key
        """The other row's key. The caller does not receive it."""


class IndexNotReadyError(RefusedError):
    """An index or a count is still being built after an upgrade. Uncaught, it refuses."""

    def __init__(self, subject: str) -> None:
        super().__init__(INDEX_NOT_READY, f"{subject} is not ready: see `statehouse table list`")


def bad_request(message: str) -> RefusedError:
    """Refuses bad arguments or an unknown function."""
    return RefusedError(BAD_REQUEST, message)
