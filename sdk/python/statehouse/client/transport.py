"""Sends requests to a cluster: connections, logins, retries and failover."""

import contextlib
import http.client
import json
import os
import random
import selectors
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeAlias, TypeVar
from urllib.parse import urlsplit

T = TypeVar("T")

RESPONSE_BYTES_MAX = 16 << 20
IDLE_CONNECTIONS_MAX = 16
"""For each node."""
LOGINS_MAX = 3
"""For each call."""
FIRST_BACKOFF_SECONDS = 0.02
BACKOFF_SECONDS_MAX = 1.0

NETWORK_ERRORS = (OSError, http.client.HTTPException)

_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)
# The program's own sequence of random numbers is left alone.
_jitter = random.SystemRandom()


class CallError(Exception):
    """A call failed for another reason than a typed error of the machine."""

    def __init__(
        self, reason: str, detail: str, may_have_applied: bool = False, retry: bool = False, body: bytes = b""
    ) -> None:
        super().__init__(reason, detail)
        self.reason = reason
        """A name for programs, such as `UNAVAILABLE`."""
        self.detail = detail
        self.may_have_applied = may_have_applied
        """Whether any attempt may have changed the machine."""
        self.retry = retry
        """Whether the same call may succeed later."""
        self.body = body

    @property
    def problem(self) -> dict[str, Any]:
        """The node's whole description, such as `code` or `first-revision`; empty if no node sent one."""
        return dict(json.loads(self.body or b"{}"))

    def __str__(self) -> str:
        return f"{self.reason}: {self.detail}" + (
            " (it may have been applied)" if self.may_have_applied else ""
        )


class DuplicateError(CallError):
    """The command was refused, because a table already has a row with the same unique values."""


class IndexNotReadyError(CallError):
    """The call was refused, because an index or a count is still being built. A new call may succeed."""


REFUSALS = {"REFUSED": CallError, "DUPLICATE": DuplicateError, "INDEX_NOT_READY": IndexNotReadyError}
"""The reasons that come from the machine, with their classes."""


class ForeignResponseError(CallError):
    """The response is a proxy's own, or that of another kind of server. It proves nothing."""


def foreign(body: bytes, status: int, url: str) -> ForeignResponseError:
    """Describes a response that is not a node's."""
    detail = f"{url} answered {status} {body[:100]!r}: is it the HTTP address of a node?"
    return ForeignResponseError("BAD_RESPONSE", detail, True, status in (408, 429, 502, 503, 504))


def problem_of(body: bytes, status: int, url: str) -> CallError:
    """Converts the body of a failed response."""
    with contextlib.suppress(ValueError, RecursionError):
        match problem := json.loads(body):
            case {"reason": str(reason), "detail": str(detail), "applied": "no" | "unknown" as applied}:
                # An expired session applies nothing. Only the caller knows whether earlier attempts did.
                is_certain = applied == "no" or reason == "SESSION_EXPIRED"
                cls = REFUSALS.get(reason, CallError)
                return cls(reason, detail, not is_certain, problem.get("retry") is True, body)
    return foreign(body, status, url)


def check_seconds(name: str, seconds: float) -> float:
    """Returns a time limit if the socket library can wait for it."""
    if not 0 < seconds <= 1e9:
        raise ValueError(f"{name} is {seconds}: give more than 0 and at most 1e9 seconds")
    return seconds


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    body: bytes | None = None
    headers: Mapping[str, str | bytes] = field(default_factory=dict)
    numbers: Sequence[str] = ()
    """The members that a node's answer has, each with a number as text."""


@dataclass(frozen=True)
class Response:
    headers: http.client.HTTPMessage | Mapping[str, Any]
    body: bytes
    sent_at: float

    def is_answer(self) -> bool:
        """Whether it has the header of a node's answer to a command or query."""
        return _is_number(self.headers.get("Statehouse-Index"))

    def member(self, name: str, convert: Callable[[Any], T]) -> T:
        """Returns a member of the body's object."""
        try:
            return convert(json.loads(self.body)[name])
        except (ValueError, KeyError, TypeError, RecursionError):
            detail = f"the response {self.body[:100]!r} has no valid `{name}`: is it from a node?"
            raise ForeignResponseError("BAD_RESPONSE", detail, may_have_applied=True) from None


def _is_number(text: object) -> bool:
    return isinstance(text, str) and len(text) <= 20 and text.isascii() and text.isdigit()


class Call:
    """The deadline of a call, and what its attempts have shown so far."""

    def __init__(self, seconds: float, attempt_seconds: float, is_background: bool = False) -> None:
        self.deadline = time.monotonic() + seconds
        self.attempt_seconds = attempt_seconds
        self.is_background = is_background
        """Whether it keeps a lease or watch alive. Then the address is right, and a proxy's page passes."""
        self.in_doubt = False
        self.logins = 0

    def left(self) -> float:
        return max(0.0, self.deadline - time.monotonic())

    @contextlib.contextmanager
    def holding(self, lock: threading.Lock, purpose: str) -> Iterator[None]:
        """Takes a lock within the deadline."""
        if not lock.acquire(timeout=self.left()):
            raise CallError("DEADLINE_EXCEEDED", f"another thread is still {purpose}", retry=True)
        try:
            yield
        finally:
            lock.release()


@dataclass
class Exchange:
    """A connection on which a response has begun."""

    node: "Node"
    request: Request
    connection: http.client.HTTPConnection
    sock: socket.socket
    response: http.client.HTTPResponse
    sent_at: float
    deadline: float

    def checked(self) -> "Exchange":
        """Raises the problem in the response, unless it is a success."""
        if self.response.status not in (200, 204):
            raise problem_of(self.read().body, self.response.status, self.node.url)
        return self

    def answer(self) -> Response:
        """Reads a successful response, and checks that it is a node's answer to the request."""
        response, status = self.read(), self.response.status
        if self.request.method == "DELETE":
            is_own = status == 204 and "nosniff" in response.headers.get("X-Content-Type-Options", "")
        elif self.request.numbers:
            is_own = all(response.member(name, _is_number) for name in self.request.numbers)
        else:
            is_own = status == 200 and response.is_answer()
        if not is_own:
            raise foreign(response.body, status, self.node.url)
        return response

    def read(self) -> Response:
        """Reads the whole body."""
        # `http.client` takes the connection's end for that of the headers, and then for that of the body.
        if self.response.length is None and not self.response.chunked:
            self.close()
            raise http.client.HTTPException("the response is cut off, or does not state its length")
        body = bytearray()
        for chunk in self.chunks():
            body += chunk
            if len(body) > RESPONSE_BYTES_MAX:
                self.close()
                detail = f"{self.node.url} sent more than {RESPONSE_BYTES_MAX} bytes"
                raise CallError("BAD_RESPONSE", detail, may_have_applied=True)
        return Response(self.response.headers, bytes(body), self.sent_at)

    def chunks(self) -> Iterator[bytes]:
        """Yields the body as it arrives, then keeps the connection for later requests."""
        try:
            while not self.response.isclosed():
                self.sock.settimeout(_until(self.deadline))
                chunk = self.response.read1(1 << 16)
                if not chunk:
                    break
                yield chunk
            if self.response.length:
                raise http.client.HTTPException(f"the response lacks its last {self.response.length} bytes")
        except BaseException:
            self.close()
            raise
        self.response.close()
        self.node.keep(self.connection)

    def close(self) -> None:
        self.response.close()
        self.connection.close()


def _until(deadline: float) -> float:
    left = deadline - time.monotonic()
    if left <= 0:
        raise TimeoutError("timed out")
    return left


class Node:
    """The address of a node, with its idle connections."""

    def __init__(self, address: str, tls: ssl.SSLContext | None) -> None:
        self.url = address if "://" in address else f"{'https' if tls else 'http'}://{address}"
        parts = urlsplit(self.url)
        if "@" in parts.netloc:
            raise ValueError("an address has a user's name: pass `user` and `password` instead")
        if parts.scheme not in ("http", "https") or not parts.hostname or parts.query or parts.fragment:
            raise ValueError(f"{address!r} is not an address such as http://127.0.0.1:7072")
        if tls and parts.scheme == "http":
            raise ValueError(f"{address!r} would not use `tls`: write https://")
        self._tls = (tls or ssl.create_default_context()) if parts.scheme == "https" else None
        self._host, self._port = parts.hostname, parts.port or (443 if self._tls else 80)
        self._base = parts.path.rstrip("/")
        self._lock = threading.Lock()
        self._idle: list[http.client.HTTPConnection] = []
        self._is_closed = False

    def send(self, request: Request, token: str | None, deadline: float) -> Exchange:
        """Sends a request and waits for the head of the response."""
        sent_at = time.monotonic()
        connection = self._take_idle() or self._connect(deadline)
        headers = {"Content-Type": "application/json"} if request.body is not None else {}
        if token:
            headers["Authorization"] = f"Bearer {token}"
        try:
            sock = connection.sock
            sock.settimeout(_until(deadline))
            path = self._base + request.path
            connection.request(request.method, path, request.body, {**headers, **request.headers})
        except ConnectionError:
            pass  # A node that refuses a large body may have answered before it closed the connection.
        except BaseException:
            connection.close()
            raise
        try:
            sock.settimeout(_until(deadline))
            return Exchange(self, request, connection, sock, connection.getresponse(), sent_at, deadline)
        except BaseException:
            connection.close()
            raise

    def _connect(self, deadline: float) -> http.client.HTTPConnection:
        connection = (
            http.client.HTTPSConnection(self._host, self._port, context=self._tls)
            if self._tls
            else http.client.HTTPConnection(self._host, self._port)
        )
        try:
            connection.timeout = _until(deadline)
            connection.connect()
        except OSError as error:
            connection.close()
            reason = "UNTRUSTED" if isinstance(error, ssl.SSLCertVerificationError) else "UNAVAILABLE"
            raise CallError(reason, f"cannot connect to {self.url}: {error}", retry=True) from error
        return connection

    def _take_idle(self) -> http.client.HTTPConnection | None:
        while True:
            with self._lock:
                if not self._idle:
                    return None
                connection = self._idle.pop()
            # An idle connection is readable only if the node has closed it.
            with _Selector() as selector:
                selector.register(connection.sock, selectors.EVENT_READ)
                if not selector.select(0):
                    return connection
            connection.close()

    def keep(self, connection: http.client.HTTPConnection) -> None:
        with self._lock:
            if connection.sock and not self._is_closed and len(self._idle) < IDLE_CONNECTIONS_MAX:
                self._idle.append(connection)
                return
        connection.close()

    def close(self) -> None:
        with self._lock:
            idle, self._idle, self._is_closed = self._idle, [], True
        for connection in idle:
            connection.close()


Send: TypeAlias = Callable[[Node, str | None, float], T]
"""Makes one attempt at a node, with a token and a deadline."""


def _alone(request: Request, finish: Callable[[Exchange], T]) -> Send[T]:
    return lambda node, token, deadline: finish(node.send(request, token, deadline).checked())


@dataclass(frozen=True)
class Credentials:
    token: str | None = field(repr=False)
    user: str | None
    password: str | None = field(repr=False)


class Transport:
    """Sends each request to the node that answered last, and to the next one after a failure."""

    def __init__(
        self, addresses: Sequence[str], tls: ssl.SSLContext | None, credentials: Credentials
    ) -> None:
        self._nodes = [Node(address, tls) for address in addresses]
        self._current = self._nodes[0]
        self._tls = tls
        self._process_id = os.getpid()
        self._credentials = credentials
        self._token = credentials.token
        self._login_lock = threading.Lock()

    def close(self) -> None:
        for node in self._nodes:
            node.close()

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked process, which must leave the connections to its parent."""
        return self._process_id != os.getpid()

    def separate(self) -> "Transport":
        """Returns a transport to the same nodes, with its own connections."""
        return Transport([node.url for node in self._nodes], self._tls, self._credentials)

    def avoid(self, node: Node) -> None:
        """Moves on from a node that failed, unless another thread already has."""
        if self._current is node:
            self._current = self._nodes[(self._nodes.index(node) + 1) % len(self._nodes)]

    def request(self, request: Request, call: Call) -> Response:
        """Sends a request that is safe to repeat, until it is answered."""
        in_doubt = False

        def attempt() -> Response:
            nonlocal in_doubt
            try:
                return self.attempt(request, call, Exchange.answer)
            except CallError as error:
                in_doubt = error.may_have_applied = in_doubt or error.may_have_applied
                raise

        return self.retry(call, attempt)

    def retry(self, call: Call, attempt: Callable[[], T], stop: threading.Event | None = None) -> T:
        """Repeats an attempt until it succeeds, fails for good, the deadline passes, or `stop` is set."""
        backoff, failures, untrusted = FIRST_BACKOFF_SECONDS, 0, 0
        stop = stop or threading.Event()
        while True:
            try:
                return attempt()
            except CallError as error:
                error.retry |= call.is_background and isinstance(error, ForeignResponseError)
                failures += 1
                untrusted = untrusted + 1 if error.reason == "UNTRUSTED" else 0
                if not error.retry or untrusted >= len(self._nodes):
                    raise
                # Each node is tried once before the first pause.
                if failures >= len(self._nodes):
                    stop.wait(min(call.left(), backoff * _jitter.uniform(0.5, 1)))
                    backoff = min(backoff * 2, BACKOFF_SECONDS_MAX)
                if stop.is_set() or not call.left():
                    raise

    def attempt(self, request: Request, call: Call, finish: Callable[[Exchange], T]) -> T:
        """Sends a request to one node, and passes a successful response to `finish`."""
        return self.attempt_with(call, _alone(request, finish))

    def attempt_with(self, call: Call, send: Send[T]) -> T:
        """Logs in if necessary, and lets `send` make one attempt."""
        token = self._log_in(call)
        try:
            return self._exchange(token, call, send)
        except CallError as error:
            if error.reason == "UNAUTHENTICATED" and self._credentials.user is not None:
                call.logins += 1
                error.retry = call.logins < LOGINS_MAX
                if self._token is token:
                    self._token = None
            raise

    def _log_in(self, call: Call) -> str | None:
        if (token := self._token) is not None or self._credentials.user is None:
            return token
        with call.holding(self._login_lock, "logging in"):
            if (token := self._token) is not None:
                return token
            body = json.dumps({"user": self._credentials.user, "password": self._credentials.password})
            try:
                request = Request("POST", "/v1/login", body.encode())
                token = self._exchange(None, call, _alone(request, Exchange.read)).member("token", str)
            except CallError as error:
                error.may_have_applied = False
                if error.reason != "FAILED_PRECONDITION":
                    raise
                token = ""  # The cluster has no users yet.
            self._token = token
            return token

    def _exchange(self, token: str | None, call: Call, send: Send[T]) -> T:
        node = self._current
        try:
            try:
                return send(node, token, min(call.deadline, time.monotonic() + call.attempt_seconds))
            except TimeoutError as error:
                raise CallError(
                    "DEADLINE_EXCEEDED", f"no answer from {node.url} in time", True, True
                ) from error
            except NETWORK_ERRORS as error:
                detail = f"the connection to {node.url} failed: {error}"
                raise CallError("FATE_UNKNOWN", detail, True, True) from error
        except CallError as error:
            if error.retry or isinstance(error, ForeignResponseError):
                self.avoid(node)
            raise
