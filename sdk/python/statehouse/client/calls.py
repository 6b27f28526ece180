"""The clients of a machine: the base of generated ones, and one for bytes."""

import contextlib
import functools
import inspect
import os
import re
import ssl
import threading
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any, ClassVar, Generic, Literal, Self, TypeAlias, TypeVar
from urllib.parse import quote, urlencode
from weakref import WeakSet

from ..classes import sends_only_fields
from ..codec import LENIENT, CaseCodec, Codec, Field, Fields
from ..context import milliseconds
from ..hints import case_of, codec_of, hints_of, member_name, optional_codec_of
from ..syntax import DEPTH_MAX, parse
from ..values import MismatchError, Refusal, Variant
from . import ambiguity
from .batch import Batches
from .lease import Lease
from .session import Commands
from .transport import Call, CallError, Credentials, Request, Response, Transport, check_seconds
from .watch import Watch

E = TypeVar("E")
T = TypeVar("T")

Consistency: TypeAlias = Literal["linearizable", "lease", "local"]

KEY_BYTES_MAX = 255
CLOSE_SECONDS = 2.0

_BYTES = {"Content-Type": "application/octet-stream"}
_HEADER_VALUE = re.compile(rb"(?! )[^\x00-\x1f\x7f]+(?<! )")


class _Signature:
    """The codecs of a generated method, derived from its type hints."""

    def __init__(self, method: Callable[..., object], error: type[Refusal] | None) -> None:
        place, hints = method.__name__, hints_of(method)
        parameters = list(inspect.signature(method).parameters.values())[1:]
        self.attributes = [each.name for each in parameters if each.kind is not each.KEYWORD_ONLY]
        fields = [
            Field(member_name(name, place), name, codec_of(hints[name], place), False)
            for name in self.attributes
        ]
        self.name = member_name(place, place)
        self.parameters = Fields(fields, "argument")
        self.answer = optional_codec_of(hints["return"], place)
        self.error: Codec | CaseCodec | None = None
        if error is not None:
            # An error type that is no variant is the only field of its exception.
            self.error = codec_of(error, place) if Variant in error.__bases__ else case_of(error)

    def call(self, values: Sequence[object], send: Callable[[str, bytes], bytes], is_command: bool) -> Any:
        token = sends_only_fields.set(True)
        try:
            body = self.parameters.write(dict(zip(self.attributes, values, strict=True)).get).encode()
        finally:
            sends_only_fields.reset(token)
        try:
            answer = send(self.name, body)
        except CallError as error:
            if refusal := self._refusal(error):
                raise refusal from None
            raise
        try:
            return self.answer.decode(answer, LENIENT)
        except MismatchError as error:
            detail = f"the answer of {self.name} does not fit this client ({error}): generate it again"
            raise CallError("BAD_RESPONSE", detail, may_have_applied=is_command) from None

    def _refusal(self, error: CallError) -> Refusal | None:
        if self.error is None or error.reason != "REFUSED":
            return None
        try:
            refusal: Refusal = self.error.read(dict(parse(error.body, 2 * DEPTH_MAX))["error"], LENIENT)
        except (KeyError, MismatchError):
            return None
        return refusal


_signature: Callable[..., _Signature] = functools.cache(_Signature)


class _Process:
    """The part of a client that a forked process must not share: it would repeat the session's numbers."""

    def __init__(self, transport: Transport, path: str, session_ttl: float) -> None:
        self.id = os.getpid()
        self.transport = transport
        self.batches = Batches(transport, path)
        self.commands = Commands(transport, self.batches, path, session_ttl)
        self.leases: WeakSet[Lease] = WeakSet()
        self.watches: WeakSet[Watch[Any]] = WeakSet()
        self.lock = threading.Lock()


class TypedClient(Generic[E]):
    """The base of generated clients. Threads may share a client. All times are in seconds."""

    _default_machine: ClassVar[str | None] = None
    _event_type: ClassVar[type | None] = None
    _refuses_ambiguous_calls: ClassVar[bool] = False
    """Otherwise they cause a warning: programs for earlier releases may mean the client."""

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        if TypedClient in cls.__bases__:
            ambiguity.guard(cls, TypedClient)

    def __init__(
        self,
        addresses: str | Sequence[str] = "http://127.0.0.1:7072",
        machine: str | None = None,
        *,
        token: str | None = None,
        user: str | None = None,
        password: str | None = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 30,
        attempt_timeout: float = 5,
        session_ttl: float = 60,
    ) -> None:
        """Connects at the first call. `addresses` are HTTP URLs, in a list or separated by commas."""
        urls = [url.strip() for url in (addresses.split(",") if isinstance(addresses, str) else addresses)]
        machine = self._default_machine if machine is None else machine
        if not urls or not machine:
            raise ValueError("give at least one address, and the name of a machine")
        if (user is None) != (password is None) or (token is not None and user is not None):
            raise ValueError("give either `token`, or `user` and `password`")
        if token is not None and not (token.isascii() and _HEADER_VALUE.fullmatch(token.encode())):
            raise ValueError("the token is empty or has a line break or another invalid character: remove it")
        self.machine = machine
        self.last_index = 0
        """The highest log index of any answer. A local query with this `min_index` sees its effects."""
        self.last_revision = 0
        """The highest revision of any answer."""
        self._path = path = f"/v1/machines/{quote(machine, safe='')}"
        self._timeout = check_seconds("timeout", timeout)
        self._attempt_timeout = check_seconds("attempt_timeout", attempt_timeout)
        credentials, ttl = Credentials(token, user, password), check_seconds("session_ttl", session_ttl)
        self._start: Callable[[], _Process] = lambda: _Process(Transport(urls, tls, credentials), path, ttl)
        self._started = self._start()
        self._is_closed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if hasattr(self.close, "guards_ambiguity"):
            TypedClient.close(self)
        else:
            self.close()

    def close(self) -> None:
        """Ends the client's watches, leases, session and connections. Whatever no node confirms, expires."""
        if self._is_closed:
            return
        process, self._is_closed = self._process(), True
        with process.lock:
            watches, leases = list(process.watches), list(process.leases)
        for watch in watches:
            watch.close()
        call = self._call(min(self._timeout, CLOSE_SECONDS))
        for lease in leases:
            with contextlib.suppress(CallError):
                lease.revoke(call.left())
        process.commands.close(call)
        process.transport.close()

    def apply(
        self, command: bytes, *, idempotency_key: str | None = None, timeout: float | None = None
    ) -> bytes:
        """Applies the bytes of a command exactly once."""
        return self._send_command(
            Request("POST", f"{self._path}/-/apply", command, _BYTES), idempotency_key, timeout
        )

    def query(
        self,
        request: bytes,
        *,
        consistency: Consistency = "linearizable",
        min_index: int = 0,
        timeout: float | None = None,
    ) -> bytes:
        """Sends the bytes of a query."""
        path = f"{self._path}/-/query{_query_string(consistency, min_index)}"
        return self._send_query(Request("POST", path, request, _BYTES), timeout)

    def lease(
        self, seconds: float | timedelta, on_lost: Callable[[CallError], object] | None = None
    ) -> Lease:
        """Grants a lease with this time to live, and renews it in a thread, which also calls `on_lost`."""
        process, ttl_ms = self._process(), milliseconds(seconds)
        # A retry may grant a second lease, which expires by itself.
        request = Request("POST", f"{self._path}/-/leases", b'{"ttl-ms":"%d"}' % ttl_ms, numbers=("id",))
        granted = process.transport.request(request, self._call())
        lease = Lease(process.transport, self._path, granted, ttl_ms / 1000, self._call, on_lost)
        with process.lock:
            process.leases.add(lease)
        return lease

    def watch(
        self,
        *,
        key: str | None = None,
        prefix: str | None = None,
        from_revision: int | None = None,
        silence: float = 15,
    ) -> Watch[E]:
        """Starts to watch events, by default all future ones, and returns once a node has confirmed it.

        A node sends a heartbeat every 5 s. After `silence`, the watch continues at another node.
        """
        if key is not None and prefix is not None:
            raise ValueError("give `key` or `prefix`, not both")
        given = {"key": key, "prefix": prefix, "from": from_revision}
        query = urlencode(
            {name: value for name, value in given.items() if value is not None}, quote_via=quote
        )
        process, path = self._process(), f"{self._path}/-/events" + (f"?{query}" if query else "")
        codec = codec_of(self._event_type, "the event") if self._event_type else None
        watch: Watch[E] = Watch(
            process.transport, path, codec, self._call(), check_seconds("silence", silence)
        )
        with process.lock:
            process.watches.add(watch)
        return watch

    def _command(
        self,
        method: Callable[..., T],
        values: Sequence[object],
        error: type[Refusal] | None,
        idempotency_key: str | None,
        timeout: float | None,
    ) -> T:
        def send(name: str, body: bytes) -> bytes:
            return self._send_command(Request("POST", f"{self._path}/{name}", body), idempotency_key, timeout)

        answer: T = _signature(method, error).call(values, send, is_command=True)
        return answer

    def _query(
        self,
        method: Callable[..., T],
        values: Sequence[object],
        error: type[Refusal] | None,
        consistency: Consistency,
        min_index: int,
        timeout: float | None,
    ) -> T:
        def send(name: str, body: bytes) -> bytes:
            path = f"{self._path}/{name}{_query_string(consistency, min_index)}"
            return self._send_query(Request("POST", path, body), timeout)

        answer: T = _signature(method, error).call(values, send, is_command=False)
        return answer

    def _send_command(self, request: Request, idempotency_key: str | None, timeout: float | None) -> bytes:
        if idempotency_key is not None:
            key = idempotency_key.encode()
            if len(key) > KEY_BYTES_MAX or not _HEADER_VALUE.fullmatch(key):
                raise ValueError(
                    f"{idempotency_key!r:.60} is no idempotency key: give 1 to {KEY_BYTES_MAX} bytes, "
                    "without control characters and without spaces at the ends"
                )
            request = Request("POST", request.path, request.body, {**request.headers, "Idempotency-Key": key})
        return self._answer(self._process().commands.send(request, self._call(timeout)))

    def _send_query(self, request: Request, timeout: float | None) -> bytes:
        process, call = self._process(), self._call(timeout)
        try:
            return self._answer(process.transport.retry(call, lambda: process.batches.attempt(request, call)))
        except CallError as error:
            error.may_have_applied = False
            raise

    def _answer(self, response: Response) -> bytes:
        index, revision = (
            int(response.headers.get(f"Statehouse-{name}", 0)) for name in ("Index", "Revision")
        )
        with self._started.lock:
            self.last_index = max(self.last_index, index)
            self.last_revision = max(self.last_revision, revision)
        return response.body

    def _call(self, timeout: float | None = None) -> Call:
        return Call(
            self._timeout if timeout is None else check_seconds("timeout", timeout), self._attempt_timeout
        )

    def _process(self) -> _Process:
        if self._is_closed:
            raise ValueError("the client is closed")
        if self._started.id != os.getpid():
            self._started = self._start()
        return self._started


class Client(TypedClient[object]):
    """A client of any machine, with commands and queries as bytes. Events are bytes, or plain JSON values."""


def _query_string(consistency: Consistency, min_index: int) -> str:
    return "?" + urlencode({"_consistency": consistency, **({"_min_index": min_index} if min_index else {})})
