"""The part that the blocking and the asyncio client have in common: their options and their calls."""

import contextlib
import ssl
import threading
from collections.abc import Awaitable, Callable, Sequence
from datetime import timedelta
from typing import Any, ClassVar, Generic, Literal, TypeAlias, TypeVar
from urllib.parse import quote, urlencode
from weakref import WeakSet

from ..context import milliseconds
from ..hints import codec_of
from ..values import Refusal
from .batch import Batches
from .feed import Feeds
from .lease import LeaseKeeper
from .runtime import Runtime
from .session import Commands
from .signature import signature
from .tokens import HEADER_VALUE, Credentials, check_token
from .transport import Call, CallError, Request, Response, Transport, check_seconds
from .watch import Watcher

E = TypeVar("E")
T = TypeVar("T")

Consistency: TypeAlias = Literal["linearizable", "lease", "local"]

KEY_BYTES_MAX = 255
CLOSE_SECONDS = 2.0

_BYTES = {"Content-Type": "application/octet-stream"}


class Core:
    """The part of a client that belongs to one process or event loop, such as the session's numbers."""

    def __init__(
        self, transport: Transport, path: str, session_ttl: float, new_call: Callable[[], Call]
    ) -> None:
        self.transport = transport
        self.batches = Batches(transport, path)
        self.commands = Commands(transport, self.batches, path, session_ttl)
        self.feeds = Feeds(transport, path, new_call)
        self.leases: WeakSet[LeaseKeeper] = WeakSet()
        self.watches: WeakSet[Watcher[Any]] = WeakSet()
        self.lock = threading.Lock()

    async def close(self, call: Call) -> None:
        with self.lock:
            watches, leases = list(self.watches), list(self.leases)
        self.feeds.close()
        for watch in watches:
            watch.close()
        try:
            for lease in leases:
                with contextlib.suppress(CallError):
                    await lease.revoke(call.left())
            await self.commands.close(call)
        finally:
            for lease in leases:
                lease.abandon()
            self.transport.close()


class BaseClient(Generic[E]):
    _runtime_type: ClassVar[Callable[[], Runtime]]
    _default_machine: ClassVar[str | None] = None
    _event_type: ClassVar[type | None] = None

    def __init__(
        self,
        addresses: str | Sequence[str] = "http://127.0.0.1:7072",
        machine: str | None = None,
        *,
        token: str | Callable[[], str | Awaitable[str]] | None = None,
        user: str | None = None,
        password: str | None = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 30,
        attempt_timeout: float = 5,
        session_ttl: float = 60,
    ) -> None:
        """Connects at the first call. `addresses` are HTTP URLs, in a list or separated by commas.

        The result of a function as `token` serves all calls until it ends, so create a client for each user.
        """
        urls = [url.strip() for url in (addresses.split(",") if isinstance(addresses, str) else addresses)]
        machine = self._default_machine if machine is None else machine
        if not urls or not machine:
            raise ValueError("give at least one address, and the name of a machine")
        if (user is None) != (password is None) or (token is not None and user is not None):
            raise ValueError("give either `token`, or `user` and `password`")
        if token is not None and not callable(token):
            check_token(token)
        self.machine = machine
        self.last_index = 0
        """The highest log index of any answer. A local query with this `min_index` sees its effects."""
        self.last_revision = 0
        """The highest revision of any answer. Both begin anew with a replaced or restored machine."""
        self._low_answers = 0
        """Counts the answers whose index was below one that the client had seen before their call."""
        self._path = f"/v1/machines/{quote(machine, safe='')}"
        self._timeout = check_seconds("timeout", timeout)
        self._attempt_timeout = check_seconds("attempt_timeout", attempt_timeout)
        credentials, ttl = Credentials(token, user, password), check_seconds("session_ttl", session_ttl)
        # Without a reference to the client, so that dropping it closes its connections at once.
        path, runtime, new_call = self._path, type(self)._runtime_type, lambda: Call(timeout, attempt_timeout)
        self._start: Callable[[], Core] = lambda: Core(
            Transport(runtime(), urls, tls, credentials), path, ttl, new_call
        )
        self._started = self._start()
        self._is_closed = False

    def _own_core(self) -> Core:
        """Returns the core of the calling process or event loop."""
        raise NotImplementedError

    def _core(self) -> Core:
        if self._is_closed:
            raise ValueError("the client is closed")
        return self._own_core()

    def _call(self, timeout: float | None = None) -> Call:
        return Call(
            self._timeout if timeout is None else check_seconds("timeout", timeout), self._attempt_timeout
        )

    async def _close_core(self) -> None:
        if not self._is_closed:
            core, self._is_closed = self._core(), True
            await core.close(self._call(min(self._timeout, CLOSE_SECONDS)))

    async def _grant_lease(self, seconds: float | timedelta) -> LeaseKeeper:
        core, ttl_ms = self._core(), milliseconds(seconds)
        # A retry may grant a second lease, which expires by itself.
        request = Request("POST", f"{self._path}/-/leases", b'{"ttl-ms":"%d"}' % ttl_ms, numbers=("id",))
        granted = await core.transport.request(request, self._call())
        lease = LeaseKeeper(core.transport, self._path, granted, ttl_ms / 1000, self._call)
        with core.lock:
            core.leases.add(lease)
        return lease

    def _new_watcher(
        self, key: str | None, prefix: str | None, from_revision: int | None, silence: float
    ) -> Watcher[E]:
        if key is not None and prefix is not None:
            raise ValueError("give `key` or `prefix`, not both")
        given = {"key": key, "prefix": prefix, "from": from_revision}
        query = urlencode(
            {name: value for name, value in given.items() if value is not None}, quote_via=quote
        )
        core, path = self._core(), f"{self._path}/-/events" + (f"?{query}" if query else "")
        codec = codec_of(self._event_type, "the event") if self._event_type else None
        watch: Watcher[E] = Watcher(
            core.transport, path, codec, self._call, check_seconds("silence", silence)
        )
        with core.lock:
            core.watches.add(watch)
        return watch

    async def _apply_bytes(self, command: bytes, idempotency_key: str | None, timeout: float | None) -> bytes:
        request = Request("POST", f"{self._path}/-/apply", command, _BYTES)
        return await self._send_command(request, idempotency_key, timeout)

    async def _query_bytes(
        self, request: bytes, consistency: Consistency, min_index: int, timeout: float | None
    ) -> bytes:
        path = f"{self._path}/-/query{_query_string(consistency, min_index)}"
        return await self._send_query(Request("POST", path, request, _BYTES), consistency, timeout)

    async def _typed_command(
        self,
        method: Callable[..., T],
        values: Sequence[object],
        error: type[Refusal] | None,
        idempotency_key: str | None,
        timeout: float | None,
    ) -> T:
        function = signature(method, error)
        request = Request("POST", f"{self._path}/{function.name}", function.arguments(values))
        answer: T = await function.finish(self._send_command(request, idempotency_key, timeout), True)
        return answer

    async def _typed_query(
        self,
        method: Callable[..., T],
        values: Sequence[object],
        error: type[Refusal] | None,
        consistency: Consistency,
        min_index: int,
        timeout: float | None,
    ) -> T:
        function = signature(method, error)
        path = f"{self._path}/{function.name}{_query_string(consistency, min_index)}"
        request = Request("POST", path, function.arguments(values))
        answer: T = await function.finish(self._send_query(request, consistency, timeout), False)
        return answer

    async def _send_command(
        self, request: Request, idempotency_key: str | None, timeout: float | None
    ) -> bytes:
        if idempotency_key is not None:
            key = idempotency_key.encode()
            if len(key) > KEY_BYTES_MAX or not HEADER_VALUE.fullmatch(key):
                raise ValueError(
                    f"{idempotency_key!r:.60} is no idempotency key: give 1 to {KEY_BYTES_MAX} bytes, "
                    "without control characters and without spaces at the ends"
                )
            request = Request("POST", request.path, request.body, {**request.headers, "Idempotency-Key": key})
        core, call = self._core(), self._call(timeout)
        core.transport.keep_claims(call)
        sending = core.commands.send(request, call)
        return await self._answer(sending, is_current=idempotency_key is None)

    async def _send_query(self, request: Request, consistency: Consistency, timeout: float | None) -> bytes:
        core, call = self._core(), self._call(timeout)
        try:
            sending = core.transport.retry(call, lambda: core.batches.attempt(request, call))
            return await self._answer(sending, is_current=consistency == "linearizable")
        except CallError as error:
            error.may_have_applied = False
            raise

    async def _answer(self, sending: Awaitable[Response], is_current: bool) -> bytes:
        """`is_current` says that the answer cannot be older than the call, as a repeated key's can."""
        low_answers, seen = self._low_answers, self.last_index
        response = await sending
        index, revision = (
            int(response.headers.get(f"Statehouse-{name}", 0)) for name in ("Index", "Revision")
        )
        with self._started.lock:
            if 0 < index < seen:
                # A new history. A concurrent answer may have a higher index of it.
                if is_current and low_answers == self._low_answers:
                    self.last_index = self.last_revision = 0
                self._low_answers += 1
            self.last_index = max(self.last_index, index)
            self.last_revision = max(self.last_revision, revision)
        return response.body


def _query_string(consistency: Consistency, min_index: int) -> str:
    return "?" + urlencode({"_consistency": consistency, **({"_min_index": min_index} if min_index else {})})
