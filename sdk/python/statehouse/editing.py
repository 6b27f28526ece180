"""The reads and writes of `statehouse table` and the console, which `docs/encoding.md` defines."""

from collections.abc import Callable, Iterable
from typing import Any, Final

from . import indexing, order
from .codec import EDITED, STRING, BytesCodec, Codec, Field, Fields, IntegerCodec, ListCodec, OptionCodec
from .context import Context, imports
from .keys import KEY_BYTES_MAX
from .progress import IndexProgress
from .refusals import ROW_CHANGED, DuplicateError, RefusedError, bad_request
from .syntax import Json, show
from .table import RowError, Table, check_row_size
from .values import MismatchError

OPERATOR: Final = "\x01tables"
"""The user of these functions. Only the host can give a call this name."""


class _UnreadCodec(Codec):
    """A key or a row, whose type depends on the table."""

    wit = "any"

    def read(self, found: Json, mode: int) -> Json:
        return found


def _parameters(**codecs: Codec) -> Fields:
    named = {"table": STRING, **codecs}
    return Fields([Field(name, name, codec, False) for name, codec in named.items()], "argument")


_ITEMS: Final = ListCodec(_UnreadCodec())
_EXPECTED: Final = OptionCodec(BytesCodec())
PARAMETERS: Final = {
    ("command", "$put"): _parameters(rows=_ITEMS, expected=_EXPECTED),
    ("command", "$delete"): _parameters(keys=_ITEMS, expected=_EXPECTED),
    ("command", "$reindex"): _parameters(),
    ("query", "$get"): _parameters(keys=_ITEMS),
}


def run(tables: Iterable[Table[Any, Any]], context: Context, kind: str, name: str, arguments: Json) -> str:
    """Runs one of the functions in `PARAMETERS`. Raises `RefusedError`."""
    if context.user != OPERATOR:
        raise bad_request(f"only the host may send {name}: use `statehouse table`")
    try:
        values = PARAMETERS[kind, name].read(arguments, EDITED)
    except MismatchError as error:
        raise bad_request(f"{name}: {error}") from None
    by_name = {table.name: table for table in tables}
    if (table := by_name.get(values["table"])) is None:
        raise bad_request(f"unknown table {show(values['table'])}; tables: {', '.join(by_name) or 'none'}")
    if name == "$put":
        return _put_rows(table, values["rows"], values["expected"])
    if name == "$delete":
        deleted = _each(table, values["keys"], lambda key: _delete(table, key, values["expected"]))
        return f'{{"deleted":{sum(deleted)}}}'
    if name == "$get":
        return f"[{','.join(_each(table, values['keys'], lambda key: _get(table, key)))}]"
    if table.upkeep is None:
        raise bad_request(f"the table {table.name} has no index or count to build")
    indexing.restart(table.upkeep, context.time_ms)
    return "null"


def _each(table: Table[Any, Any], items: list[Json], handle: Callable[[Json], Any]) -> list[Any]:
    """Handles the items in turn, and adds the position to a refusal."""
    results = []
    for at, item in enumerate(items):
        try:
            results.append(handle(item))
        except MismatchError as error:
            raise bad_request(f"row {at}: {error}") from None
        except RefusedError as error:
            other = f" (key {table.key_codec.write(error.key)})" if isinstance(error, DuplicateError) else ""
            raise RefusedError(error.code, f"row {at}: {error.message}{other}") from None
    return results


def _find(table: Table[Any, Any], found: Json) -> tuple[Any, bytes, bytes | None]:
    """Returns a key, the store's key, and the stored row."""
    try:
        key = table.key_codec.read(found, EDITED)
    except MismatchError as error:
        raise error.inside("key") from None
    if len(stored := table.store_key(key)) > KEY_BYTES_MAX:
        raise MismatchError(f"the key has {len(stored)} bytes, and the limit is {KEY_BYTES_MAX}: shorten it")
    return key, stored, imports().get(stored)


def _check_expected(row: bytes | None, expected: bytes | None) -> None:
    if expected is not None and expected != (row or b""):
        raise RefusedError(ROW_CHANGED, "the row has changed since it was read: read it again")


def _put_rows(table: Table[Any, Any], rows: list[Json], expected: bytes | None) -> str:
    # A failed row keeps a unique index incomplete, and must be correctable.
    build = table.upkeep and IndexProgress.load().of(table.stored_name)
    needs_ready = not (build and build.done)
    counts = dict.fromkeys(("added", "changed", "unchanged"), 0)

    def put(pair: Json) -> Any:
        if type(pair) is not list or len(pair) != 2:
            raise MismatchError(f"expected [KEY, VALUE], found {show(pair)}")
        key, stored, former = _find(table, pair[0])
        value = table.value_codec.read(pair[1], EDITED)
        row = check_row_size(table.row_tag + table.value_codec.write(value).encode())
        if row != former:
            _check_expected(former, expected)
            table.store_encoded(key, stored, value, row, needs_ready)
        counts["added" if former is None else "unchanged" if row == former else "changed"] += 1
        return key

    keys = _each(table, rows, put)
    if keys and isinstance(table.key_codec, IntegerCodec) and max(keys) > table.last_id():
        table.record_id(max(keys))
    return "{" + ",".join(f'"{name}":{count}' for name, count in counts.items()) + "}"


def _delete(table: Table[Any, Any], found: Json, expected: bytes | None) -> bool:
    key, _, row = _find(table, found)
    if row is not None:
        _check_expected(row, expected)
        table.delete(key)
    return row is not None


def _get(table: Table[Any, Any], found: Json) -> str:
    key, stored, row = _find(table, found)
    if row is None:
        return "null"
    try:
        return f'{{"ok":{order.write(table.value_codec, table.read_value(key, stored, row, True))}}}'
    except MismatchError as error:
        reason = error.reason if isinstance(error, RowError) else str(error)
        return f'{{"err":{STRING.write(reason.encode(errors="replace").decode())}}}'
