"""The client against mock nodes that share one state and fail on request."""

import base64
import contextlib
import json
import os
import signal
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from statehouse import U32, MismatchError, Refusal, UnknownCase, Variant
from statehouse.client import CallError, Client, DuplicateError, IndexNotReadyError, TypedClient, threads

Fault = Callable[["Handler"], None]
RENEWED = {"ttl-ms": "1000"}


class Failure(Variant, Refusal):
    pass


class TooMuch(Failure):
    value: int


class Event(Variant):
    pass


class Added(Event):
    value: U32


class Counter(TypedClient[Event]):
    _default_machine = "counter"
    _event_type = Event

    def add(self, step: U32, *, key: str | None = None, timeout: float | None = None) -> int:
        return self._command(Counter.add, [step], Failure, key, timeout)

    def total(self, *, min_index: int = 0, timeout: float | None = None) -> int:
        return self._query(Counter.total, [], None, "local", min_index, timeout)


class Cluster:
    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.servers: list[ThreadingHTTPServer] = []
        self.urls: list[str] = []
        self.total = 0
        self.window = 256
        self.last_lease = 0
        self.leases: set[int] = set()
        self.outcomes: dict[object, int] = {}
        self.token: str | None = None
        self.faults: dict[str, list[Fault]] = {}
        """By the last part of the path: replacements for the next requests."""
        self.requests: list[tuple[str, Any]] = []
        self.connections: list[socket.socket] = []
        self.stopped = threading.Event()

    def start(self, tls: ssl.SSLContext | None = None) -> str:
        server = ThreadingHTTPServer(("127.0.0.1", 0), type("Handler", (Handler,), {"cluster": self}))
        server.socket.listen(64)
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        self.servers.append(server)
        return f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"

    def sent(self, name: str) -> list[Any]:
        return [headers for path, headers in self.requests if path.partition("?")[0].endswith(f"/{name}")]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    cluster: Cluster

    def setup(self) -> None:
        super().setup()
        self.cluster.connections.append(self.connection)

    def log_message(self, format: str, *args: Any) -> None:
        pass

    def do_POST(self) -> None:
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.name = self.path.partition("?")[0].rpartition("/")[2]
        with self.cluster.lock:
            self.cluster.requests.append((self.path, self.headers))
            faults = self.cluster.faults.get(self.name)
            fault = faults.pop(0) if faults else None
        if fault:
            fault(self)
        else:
            self.reply(*self.outcome())

    do_GET = do_DELETE = do_POST

    def outcome(self) -> tuple[int, object]:
        cluster, headers = self.cluster, self.headers
        with cluster.lock:
            if self.name == "login":
                is_right = json.loads(self.body)["password"] == "right"
                return (200, {"token": cluster.token}) if is_right else problem("UNAUTHENTICATED")
            if cluster.token and headers["Authorization"] != f"Bearer {cluster.token}":
                return problem("UNAUTHENTICATED")
            if self.name in ("sessions", "leases"):
                cluster.last_lease += 1
                cluster.leases.add(cluster.last_lease)
                return 200, {"id": str(cluster.last_lease), "window": str(cluster.window)}
            if self.name == "renew":
                return (
                    (200, RENEWED)
                    if int(self.path.split("/")[-2]) in cluster.leases
                    else problem("NOT_FOUND")
                )
            if self.command == "DELETE":
                cluster.leases.discard(int(self.name))
                return 204, None
            return self.add() if self.name == "add" else (200, str(cluster.total))

    def add(self) -> tuple[int, object]:
        cluster, key = self.cluster, self.headers["Idempotency-Key"]
        if key is None:
            session, number, acknowledged = (
                int(self.headers[f"Statehouse-{name}"]) for name in ("Session", "Number", "Acknowledged")
            )
            if session not in cluster.leases:
                return problem("SESSION_EXPIRED", applied="unknown")
            if not acknowledged < number <= acknowledged + cluster.window:
                return problem("INVALID")
            key = f"{session} {number}"
        if key not in cluster.outcomes:
            cluster.total += json.loads(self.body)["step"]
            cluster.outcomes[key] = cluster.total
        return 200, str(cluster.outcomes[key])

    def reply(self, status: int, value: object) -> None:
        body = b"" if status == 204 else json.dumps(value).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Statehouse-Index", str(len(self.cluster.outcomes)))
        self.send_header("X-Content-Type-Options", "nosniff")
        self.end_headers()
        self.wfile.write(body)


def problem(reason: str, applied: str = "no", retry: bool = False, **more: object) -> tuple[int, object]:
    return 400, {"reason": reason, "detail": "mock", "applied": applied, "retry": retry, **more}


def fail(reason: str, applied: str = "no", retry: bool = False, **more: object) -> Fault:
    return lambda handler: handler.reply(*problem(reason, applied, retry, **more))


def lose_answer(handler: Handler) -> None:
    handler.outcome()
    handler.close_connection = True


def cut_answer(handler: Handler) -> None:
    lose_answer(handler)
    handler.wfile.write(b'HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n"9')


def hang(handler: Handler) -> None:
    lose_answer(handler)
    handler.cluster.stopped.wait(10)


def proxy_error(handler: Handler) -> None:
    handler.outcome()
    handler.reply(502, "<html>")


def raw(response: bytes) -> Fault:
    def send(handler: Handler) -> None:
        handler.wfile.write(response)
        handler.close_connection = True

    return send


def page(status: int, body: bytes = b"<html>") -> Fault:
    """A proxy's own response."""
    head = b"HTTP/1.1 %d X\r\nConnection: close\r\nContent-Length: %d\r\n\r\n"
    return raw(head % (status, len(body)) + body)


def in_child(run: Callable[[], object]) -> None:
    if (child := os.fork()) == 0:
        try:
            signal.alarm(60)
            run()
            os._exit(0)
        finally:
            os._exit(1)
    assert os.waitpid(child, 0)[1] == 0


def stream(*blocks: str, hangs: bool = False, machine: str | None = None) -> Fault:
    def send(handler: Handler) -> None:
        head = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n"
        head += f"Statehouse-Machine: {machine}\r\n\r\n" if machine else "\r\n"
        chunks = "".join(f"{len(block):x}\r\n{block}\r\n" for block in blocks)
        handler.wfile.write((head + chunks).encode())
        handler.close_connection = True
        if hangs:
            handler.cluster.stopped.wait(10)

    return send


def ready(revision: int) -> str:
    return f"event: ready\nid: {revision}.0\ndata: {{}}\n\n"


def event(revision: int, **members: object) -> str:
    data = {"revision": str(revision), "index": "1", "time-ms": "5", "kind": "put", "key": "k"}
    return f"id: {revision + 1}.0\ndata: {json.dumps(data | (members or {'event': {'added': revision}}))}\n\n"


def ending(reason: str, retry: bool = False) -> str:
    return f"event: problem\ndata: {json.dumps(problem(reason, retry=retry)[1])}\n\n"


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    cluster = Cluster()
    cluster.urls = [cluster.start(), cluster.start()]
    yield cluster
    cluster.stopped.set()
    for server in cluster.servers:
        server.shutdown()
        server.server_close()


@pytest.fixture
def counter(cluster: Cluster) -> Iterator[Counter]:
    with Counter(cluster.urls, timeout=60, attempt_timeout=60) as counter:
        yield counter


def test_calls_share_a_connection_and_a_session_until_the_client_is_closed(cluster: Cluster) -> None:
    with Counter(",".join(cluster.urls)) as counter:
        assert [counter.add(1), counter.add(2), counter.total(min_index=counter.last_index)] == [1, 3, 3]
        assert cluster.requests[-1][0] == "/v1/machines/counter/total?_consistency=local&_min_index=2"
        assert [headers["Statehouse-Acknowledged"] for headers in cluster.sent("add")] == ["0", "1"]
    assert (len(cluster.connections), cluster.last_lease, cluster.leases) == (1, 1, set())
    with pytest.raises(ValueError, match="closed"):
        counter.add(1)


@pytest.mark.parametrize("key", [None, "4711"])
@pytest.mark.parametrize(
    "fault", [lose_answer, cut_answer, hang, proxy_error, fail("UNAVAILABLE", retry=True)]
)
def test_a_command_is_applied_once_after_a_failover(cluster: Cluster, fault: Fault, key: str | None) -> None:
    cluster.faults["add"] = [fault]
    with Counter(cluster.urls, attempt_timeout=0.5) as counter:
        assert (counter.add(5, key=key), cluster.total) == (5, 5)
    first, second = cluster.sent("add")[:2]
    assert first["Host"] != second["Host"]


def test_a_node_that_is_down_leaves_no_doubt(cluster: Cluster) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        down = f"127.0.0.1:{unused.getsockname()[1]}"
        with Counter([down, cluster.urls[0]]) as counter:
            assert counter.add(1) == 1
        with Counter(down, timeout=0.1) as counter, pytest.raises(CallError) as error:
            counter.add(1, key="a")
    assert (error.value.reason, error.value.may_have_applied) == ("UNAVAILABLE", False)


def test_a_connection_that_the_node_closed_is_not_used(cluster: Cluster, counter: Counter) -> None:
    counter.add(1)
    cluster.connections[0].shutdown(socket.SHUT_RDWR)
    cluster.faults["add"] = [fail("PERMISSION_DENIED")]
    with pytest.raises(CallError) as error:
        counter.add(1)
    assert not error.value.may_have_applied


def test_doubt_covers_all_attempts_but_not_queries(cluster: Cluster, counter: Counter) -> None:
    cluster.faults = {"add": [lose_answer, fail("PERMISSION_DENIED")], "total": [hang]}
    with pytest.raises(CallError, match=r"PERMISSION_DENIED.*may have been applied"):
        counter.add(1)
    with pytest.raises(CallError, match="DEADLINE_EXCEEDED") as error:
        counter.total(timeout=1)
    assert not error.value.may_have_applied


def test_an_expired_session_is_replaced_only_without_doubt(cluster: Cluster, counter: Counter) -> None:
    def lose_answer_and_session(handler: Handler) -> None:
        lose_answer(handler)
        cluster.leases.clear()

    counter.add(1)
    cluster.leases.clear()
    assert counter.add(1) == 2
    cluster.faults["add"] = [lose_answer_and_session]
    with pytest.raises(CallError, match=r"SESSION_EXPIRED.*may have been applied"):
        counter.add(1)
    assert counter.add(1) == 4


def test_the_session_is_renewed_between_retries(cluster: Cluster) -> None:
    cluster.faults["add"] = [fail("UNAVAILABLE", retry=True)] * 5
    with Counter(cluster.urls, session_ttl=0.06) as counter:
        assert counter.add(1) == 1
    assert cluster.sent("renew")


def test_threads_stay_within_the_window(cluster: Cluster, counter: Counter) -> None:
    cluster.window = 3
    cluster.faults["add"] = [lose_answer] * 10
    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(counter.add, [1] * 100)) == list(range(1, 101))
    assert cluster.last_lease == 1


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_process_has_its_own_session(cluster: Cluster, counter: Counter) -> None:
    counter.add(1)
    if (child := os.fork()) == 0:
        try:
            counter.add(10)
            counter.close()
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    assert counter.add(100) == 111


def test_typed_errors_are_raised_as_their_classes(cluster: Cluster, counter: Counter) -> None:
    cluster.faults["add"] = [
        fail("REFUSED", code=1, error={"too-much": "9007199254740993"}),
        fail("REFUSED", code=1, error="newer"),
        lose_answer,
        fail("REFUSED", code=7),
    ]
    with pytest.raises(TooMuch) as known:
        counter.add(1)
    assert known.value.value == 2**53 + 1
    with pytest.raises(Failure) as unknown:
        counter.add(1)
    assert isinstance(unknown.value, UnknownCase)
    with pytest.raises(CallError) as other:
        counter.add(1)
    assert (other.value.problem["code"], other.value.may_have_applied) == (7, False)


def test_refusals_of_tables_are_typed_and_final(cluster: Cluster, counter: Counter) -> None:
    for reason, cls in (("DUPLICATE", DuplicateError), ("INDEX_NOT_READY", IndexNotReadyError)):
        cluster.faults["add"] = [lose_answer, fail(reason)]
        with pytest.raises(cls) as refused:
            counter.add(1)
        assert not refused.value.may_have_applied
        cluster.faults["add"] = [lose_answer, fail(reason)]
        with pytest.raises(cls) as refused:
            counter.add(1, key=reason)
        assert refused.value.may_have_applied == (cls is IndexNotReadyError)


def test_bad_arguments_and_options_send_nothing(cluster: Cluster, counter: Counter) -> None:
    with pytest.raises(MismatchError, match="step: expected u32"):
        counter.add(-1)
    for key in ("", "a\r\nb", " a", "é" * 128):
        with pytest.raises(ValueError, match="no idempotency key"):
            counter.add(1, key=key)
    options: list[dict[str, Any]] = [{"timeout": 0}, {"user": "ann"}, {"token": "a\n"}, {"machine": ""}]
    for given in options:
        with pytest.raises(ValueError):
            Counter(cluster.urls, **given)
    assert cluster.requests == []


def test_the_client_logs_in_again_but_not_with_a_wrong_password(cluster: Cluster) -> None:
    with Counter(cluster.urls, user="ann", password="right") as counter:
        for cluster.token in ("first", "second"):
            counter.add(1)
    with Counter(cluster.urls, user="ann", password="wrong") as counter, pytest.raises(CallError) as error:
        counter.add(1)
    assert (error.value.reason, cluster.total, len(cluster.sent("login"))) == ("UNAUTHENTICATED", 2, 3)


def test_a_password_does_no_harm_in_a_cluster_without_users(cluster: Cluster) -> None:
    cluster.faults["login"] = [fail("FAILED_PRECONDITION")]
    with Counter(cluster.urls, user="ann", password="right") as counter:
        assert counter.add(1) == 1


def start_with_tls(cluster: Cluster, tmp_path: Path) -> str:
    create = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out certificate "
        "-subj /CN=test -addext subjectAltName=IP:127.0.0.1"
    )
    subprocess.run(create.split(), cwd=tmp_path, check=True, capture_output=True)
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(tmp_path / "certificate", tmp_path / "key")
    return cluster.start(server)


def test_tls_needs_a_trusted_certificate(cluster: Cluster, tmp_path: Path) -> None:
    url = start_with_tls(cluster, tmp_path)
    with Counter(url, tls=ssl.create_default_context(cafile=tmp_path / "certificate")) as counter:
        assert [counter.add(1), counter.add(1)] == [1, 2]
    assert len(cluster.connections) == 1
    with Counter(url) as counter, pytest.raises(CallError, match="UNTRUSTED"):
        counter.add(1)


def test_a_lease_is_renewed_and_reports_its_end(
    cluster: Cluster, counter: Counter, monkeypatch: pytest.MonkeyPatch
) -> None:
    errors: list[CallError] = []
    reported = threading.Event()
    cluster.faults["renew"] = [lose_answer, lambda handler: handler.reply(200, RENEWED)]
    cluster.faults["renew"] += [fail("NOT_FOUND")] * 200
    monkeypatch.setattr("statehouse.client.lease.RENEWALS", 200)
    lease = counter.lease(60, on_lost=lambda error: (errors.append(error), reported.set()))  # type: ignore[func-returns-value]
    assert reported.wait(60)
    assert lease.lost.is_set()
    assert [error.reason for error in errors] == ["NOT_FOUND"]


def test_a_lease_is_lost_when_no_node_answers_in_its_time(cluster: Cluster, counter: Counter) -> None:
    cluster.faults["renew"] = [hang] * 1000
    began = time.monotonic()
    assert counter.lease(0.3).lost.wait(60)
    assert time.monotonic() - began >= 0.3


def test_closing_revokes_leases(cluster: Cluster, counter: Counter) -> None:
    lease = counter.lease(60)
    counter.close()
    assert (cluster.leases, lease.lost.is_set()) == (set(), False)


def test_a_watch_resumes_after_a_cut_silence_and_a_passing_problem(
    cluster: Cluster, counter: Counter
) -> None:
    cluster.faults["events"] = [
        stream(ready(2)),
        stream(ready(2), event(2), event(3)[:-1]),
        stream(ready(3), event(3), ": beat\n\n", "id: 7.0\n\n", hangs=True),
        fail("UNAVAILABLE", retry=True),
        stream(ready(7), ending("UNAVAILABLE", retry=True)),
        stream(ready(7), ending("UNAUTHENTICATED")),
        stream(ready(7), event(7), ending("COMPACTED")),
    ]
    watch = counter.watch(prefix="a b&", from_revision=2, silence=0.3)
    assert [next(watch).event for _ in range(3)] == [Added(2), Added(3), Added(7)]
    with pytest.raises(CallError, match="COMPACTED"):
        next(watch)
    assert cluster.requests[0][0].endswith("/-/events?prefix=a%20b%26&from=2")
    positions = [headers["Last-Event-ID"] for headers in cluster.sent("events")]
    assert positions == [None, "2.0", "3.0", "7.0", "7.0", "7.0", "7.0"]


def test_another_thread_ends_a_watch(cluster: Cluster, counter: Counter) -> None:
    cluster.faults["events"] = [stream(ready(2), event(2), hangs=True)]
    watch = counter.watch()
    threading.Timer(0.1, counter.close).start()
    began = time.monotonic()
    assert len(list(watch)) <= 1
    assert time.monotonic() - began < 5


def test_events_of_other_modules_do_not_end_a_watch(cluster: Cluster, counter: Counter) -> None:
    events = stream(ready(2), event(2, event="newer"), event(3, value="AP8="), hangs=True)
    cluster.faults["events"] = [events, events]
    with counter.watch() as typed:
        assert [vars(next(typed).event) for _ in range(2)] == [{"name": "newer"}, {"name": ""}]
    with Client(cluster.urls, "counter") as client, client.watch() as plain:
        assert [next(plain).event for _ in range(2)] == ["newer", b"\0\xff"]


@pytest.mark.parametrize("key", [None, "4711"])
@pytest.mark.parametrize(
    "fault", [*map(page, (200, 302, 401, 404, 405, 500)), page(200, b"7"), page(204, b""), page(400, b"[]")]
)
def test_a_proxys_page_proves_nothing(
    cluster: Cluster, counter: Counter, fault: Fault, key: str | None
) -> None:
    cluster.faults = {"add": [fault], "apply": [fault]}
    with pytest.raises(CallError, match=r"BAD_RESPONSE.*may have been applied"):
        counter.add(1, key=key)
    with pytest.raises(CallError, match=r"BAD_RESPONSE.*may have been applied"):
        counter.apply(b"", idempotency_key=key)


def test_a_response_that_is_cut_anywhere_is_no_answer(cluster: Cluster, counter: Counter) -> None:
    whole = b"HTTP/1.1 200 OK\r\nStatehouse-Index: 12\r\nContent-Length: 10\r\n\r\n0123456789"
    for length in range(len(whole)):
        cluster.faults["query"] = [raw(whole[:length])]
        assert counter.query(b"") == b'"0"', whole[:length]


def test_a_proxys_page_neither_grants_nor_revokes_a_lease(cluster: Cluster, counter: Counter) -> None:
    cluster.faults = {"leases": [page(200, b'{"id":7}')], "1": [page(200)], "2": [page(204, b"")]}
    with pytest.raises(CallError, match="BAD_RESPONSE"):
        counter.lease(600)
    for _ in range(2):
        with pytest.raises(CallError, match="BAD_RESPONSE"):
            counter.lease(600).revoke()


def test_a_proxys_page_neither_renews_nor_ends_a_lease(cluster: Cluster, counter: Counter) -> None:
    cluster.faults["renew"] = [page(200), page(405)]
    threads.run(counter.lease(600)._keeper._renew(time.monotonic() + 60, 60))
    assert len(cluster.sent("renew")) == 3


@pytest.mark.parametrize(("machine", "query"), [(None, ""), ("7 a", "?_machine=7%20a")])
def test_a_watch_outlasts_a_proxys_pages_and_names_its_machine(
    cluster: Cluster, counter: Counter, machine: str | None, query: str
) -> None:
    cluster.faults["events"] = [stream(ready(2), machine=machine), page(200), page(404), fail("NOT_FOUND")]
    with pytest.raises(CallError, match="NOT_FOUND"):
        next(counter.watch())
    assert [path.partition("/events")[2] for path, _ in cluster.requests] == ["", query, query, query]


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_process_revokes_its_parents_lease_only_on_purpose(
    cluster: Cluster, counter: Counter
) -> None:
    with counter.lease(600) as lease:
        in_child(lease.__exit__)
        assert cluster.leases == {lease.id}
        in_child(lease.revoke)
        assert (cluster.leases, len(cluster.connections)) == (set(), 2)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_process_leaves_the_stream_to_its_parent(cluster: Cluster, counter: Counter) -> None:
    children_ended = threading.Event()

    def delayed(handler: Handler) -> None:
        stream(ready(2))(handler)
        children_ended.wait(60)
        handler.wfile.write(f"{len(event(2)):x}\r\n{event(2)}\r\n".encode())

    cluster.faults["events"] = [delayed, stream(ready(2), event(2)), fail("NOT_FOUND")]
    with counter.watch(silence=60) as watch:
        in_child(watch.__next__)
        in_child(watch.close)
        children_ended.set()
        assert next(watch).event == Added(2)


class Doors(TypedClient[object]):
    _default_machine = "doors"

    def hold(self, timeout_: U32 | None = None, *, timeout: float | None = None) -> int:
        return self._command(Doors.hold, [timeout_], None, None, timeout)

    def close_(self, *, timeout: float | None = None) -> int:
        return self._command(Doors.close_, [], None, None, timeout)

    def query_(self, text: str) -> int:
        return self._command(Doors.query_, [text], None, None, None)


def test_a_call_that_may_mean_the_client_or_the_machine_is_refused(cluster: Cluster) -> None:
    with Doors(cluster.urls) as doors:
        with pytest.raises(TypeError, match="the argument of hold is `timeout_`"):
            doors.hold(timeout=600)
        with pytest.raises(TypeError, match=r"client\.close_"):
            doors.close()
        with pytest.raises(TypeError, match=r"client\.query_"):
            doors.query("text")  # type: ignore[arg-type]
        assert cluster.requests == []
        assert [doors.hold(600, timeout=60), doors.hold(timeout_=None, timeout=60), doors.close_()] == [0] * 3
        assert doors.query(b"bytes") == b'"0"'
    assert cluster.leases == set()


def test_a_caller_without_sessions_gets_a_key_for_each_command(cluster: Cluster, counter: Counter) -> None:
    cluster.faults = {"sessions": [fail("PERMISSION_DENIED")], "add": [lose_answer]}
    assert [counter.add(1), counter.add(1), len(cluster.sent("sessions"))] == [1, 2, 1]


@pytest.mark.parametrize("is_of_cluster", [False, True])
def test_a_token_function_is_asked_after_each_refusal_and_must_keep_its_user(
    cluster: Cluster, is_of_cluster: bool
) -> None:
    def token(user: bytes, number: int) -> str:
        claims = base64.urlsafe_b64encode(b'{"iss":"i","sub":"%s","exp":%d}' % (user, number)).decode()
        return f"statehouse-{number:064}0a03{user.hex()}10{number:02}" if is_of_cluster else f"a.{claims}.c"

    tokens = [token(b"ann", 1), token(b"ann", 2), token(b"bob", 3)]
    with Counter(cluster.urls, token=tokens[::-1].pop) as counter:
        for cluster.token in (tokens[0], tokens[0], tokens[1]):
            counter.add(1)
        cluster.token, cluster.faults["add"] = tokens[2], [lose_answer]
        with pytest.raises(CallError, match=r"USER_CHANGED.*may have been applied"):
            counter.add(1)
        with pytest.raises(CallError, match="the token function failed: IndexError"):
            counter.add(1)
    assert cluster.total == 3


def test_the_last_index_follows_a_new_history(cluster: Cluster, counter: Counter) -> None:
    for _ in range(5):
        counter.add(1)
    cluster.outcomes.clear()
    counter.add(1, key="may be repeated")
    counter.total()
    assert counter.last_index == 5
    counter.add(1)
    assert counter.last_index == 2


def later(reason: str, retry: bool = False, seconds: str = "0.01") -> Fault:
    return fail(reason, "no", retry, **{"retry-after": seconds})


def test_calls_wait_for_an_index_and_for_the_rate_at_the_same_node(
    cluster: Cluster, counter: Counter
) -> None:
    cluster.faults["add"] = [later("LIMIT_REACHED"), later("INDEX_NOT_READY")]
    assert counter.add(1) == 1
    assert [headers["Statehouse-Number"] for headers in cluster.sent("add")] == ["1", "1", "2"]
    for name in ("add", "total"):
        cluster.faults[name] = [later("INDEX_NOT_READY", True), later("LIMIT_REACHED")]
    assert (counter.add(1, key="k"), counter.total()) == (2, 2)
    assert len({headers["Host"] for _, headers in cluster.requests}) == 1


@pytest.mark.parametrize("reason", ["INDEX_NOT_READY", "LIMIT_REACHED"])
def test_a_call_without_time_for_the_pause_fails_with_the_problem(
    cluster: Cluster, counter: Counter, reason: str
) -> None:
    cluster.faults["add"] = [later(reason), later(reason, seconds="3600")]
    with pytest.raises(CallError, match=reason) as refused:
        counter.add(1)
    assert (refused.value.retry_after, refused.value.may_have_applied) == (3600, False)


def test_an_answer_that_keeps_arriving_outlasts_the_limit_of_an_attempt(cluster: Cluster) -> None:
    def trickle(handler: Handler) -> None:
        handler.wfile.write(b"HTTP/1.1 200 OK\r\nStatehouse-Index: 1\r\nContent-Length: 30\r\n\r\n")
        for byte in b'"7"'.rjust(30):
            handler.wfile.write(bytes([byte]))
            time.sleep(0.02)

    # A busy computer may need several attempts.
    cluster.faults["total"] = [trickle] * 20
    with Counter(cluster.urls, attempt_timeout=0.3) as counter:
        assert counter.total() == 7


def test_a_command_takes_a_renewed_token_but_none_of_another_organization(cluster: Cluster) -> None:
    claims = [b'"org":1,"groups":[1,2]', b'"groups":[2,1],"org":1,"jti":"2"', b'"org":2,"groups":[1,2]']
    parts = [base64.urlsafe_b64encode(b'{"iss":"i","sub":"ann",%s}' % each) for each in claims]
    tokens = [f"a.{part.decode()}.c" for part in parts]
    with Counter(cluster.urls, token=tokens[::-1].pop) as counter:
        for cluster.token in tokens[:2]:
            counter.add(1)
        cluster.token = tokens[2]
        with pytest.raises(CallError, match="USER_CHANGED: the claim 'org'"):
            counter.add(1)
        assert counter.add(1) == 3


def test_a_long_request_gets_time_for_a_slow_upload(cluster: Cluster) -> None:
    def late(handler: Handler) -> None:
        time.sleep(0.4)
        with contextlib.suppress(OSError):
            handler.wfile.write(b"HTTP/1.1 413 Large\r\nContent-Length: 0\r\n\r\n")

    cluster.faults["query"] = [late] * 200
    with (
        Counter(cluster.urls, attempt_timeout=0.2) as counter,
        pytest.raises(CallError, match="too large for a proxy"),
    ):
        counter.query(b"{}".rjust(367_000))
