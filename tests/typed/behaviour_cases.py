"""Plays behaviour/cases.txt on a node, and behaviour/host.txt in `module run`, whose clock a test can advance.

Each language's folder `behaviour` plays the same files in its test host.
"""

import json
import re
import threading
import time
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from cluster import STATEHOUSE, TIMEOUT_S, Node, cluster, run

CASES = Path(__file__).resolve().parent / "behaviour/cases.txt"
# A command with one event, which marks the end of the events that a case has emitted.
MARKER = '{"take":{"item":"marker","count":"-7"}}'


def send(url: str, request: str) -> str:
    """Returns the result of a call, as cases.txt writes it."""
    try:
        with urllib.request.urlopen(url, request.encode(), TIMEOUT_S) as response:
            return str(response.read().decode())
    except urllib.error.HTTPError as error:
        problem = json.load(error)
    if problem["reason"] in ("REFUSED", "DUPLICATE", "INDEX_NOT_READY"):
        return f"refused {problem['code']} {problem['detail']}"
    assert "trapped" in problem["detail"], problem
    return f"crashed {problem['detail']}"


def count_events(base: str) -> int:
    send(f"{base}/apply", MARKER)
    with urllib.request.urlopen(f"{base}/events?from=1", timeout=TIMEOUT_S) as stream:
        events = (json.loads(line[5:]).get("event") for line in stream if line.startswith(b"data:"))
        # A machine may report the count or the new stock.
        markers = [{"taken": "-7"}, {"taken": "17"}]
        return next(count for count, event in enumerate(filter(None, events)) if event in markers)


def with_cursors(text: str, cursors: dict[str, str]) -> str:
    return re.sub(r"<\w+>", lambda name: cursors.get(name[0], name[0]), text)


def play(node: Node, language: str, component: Path) -> int:
    """Returns the number of cases that it played."""
    module, played = node.run("module", "push", component).strip(), 0
    for case in CASES.read_text().split("\ncase ")[1:]:
        title, *lines = case.splitlines()
        if any(line.startswith(f"except {language}:") for line in lines):
            continue
        played += 1
        node.run("machine", "create", f"{language}-{played}", "--module", module)
        base = f"{node.url}/v1/machines/{language}-{played}/-"
        cursors: dict[str, str] = {}
        for step, pattern in (line.split(" => ") for line in lines if " => " in line):
            kind, _, request = with_cursors(step, cursors).partition(" ")
            found = str(count_events(base)) if kind == "events" else send(f"{base}/{kind}", request)
            if (name := re.search(r'"next":"(<\w+>)', pattern)) and (cursor := re.search(r'"next":"([\w-]+)', found)):
                cursors.setdefault(name[1], cursor[1])
            expected = with_cursors(pattern, cursors)
            has_crashed = expected.startswith("crashed") and found.startswith("crashed")
            is_right = expected.removeprefix("crashed").strip() in found if has_crashed else found == expected
            assert is_right, f"{language}, {title}: {step} gave {found}, not {expected}"
    assert played > 0
    check_request(node, f"{language}-requests", module)
    return played


class Mirror(BaseHTTPRequestHandler):
    """Responds with the parts of the request."""

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"])).decode()
        self.send_response_only(201)
        self.send_header("ETag", self.headers["idempotency-key"])
        self.end_headers()
        self.wfile.write(f"{self.path} {self.headers['content-type']} {body}".encode())


def check_request(node: Node, machine: str, module: str) -> None:
    """Each library sends the same bytes, and reads the response."""
    node.run("machine", "create", machine, "--module", module)
    base, deadline = f"{node.url}/v1/machines/{machine}/-", time.monotonic() + TIMEOUT_S
    with HTTPServer(("127.0.0.1", 0), Mirror) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}/v1"
        node.run("destination", "set", "billing", url, "--machine", machine, "--allow", "POST /charges/*", "--idempotency-keys=true")
        assert send(f"{base}/apply", '{"charge":{"id":"é &*~","ms":"600000"}}') == '"1"'
        while not (notes := json.loads(send(f"{base}/query", '{"noted":{}}'))) and time.monotonic() < deadline:
            time.sleep(0.05)
    sent = "/v1/charges/ID?for=ID application/x-www-form-urlencoded note=ID&cents=5".replace("ID", "%C3%A9%20%26%2A~")
    assert notes == [f"answered|201|k||{sent}"], f"{machine}: {notes}"


def script_lines(step: str, expected: str) -> list[str]:
    """Translates a line of host.txt. `hash` separates the outputs."""
    unit = "ms" * step.startswith(("advance", "grant"))
    return ["! " * (expected in ("crashed", "unknown")) + step + unit, "hash"]


def result_of(step: str, output: str) -> str | None:
    """Returns None if the script has checked all there is, which is whether the step fails."""
    if step.startswith(("advance", "renew", "revoke", "user", "settle")):
        return None
    found = json.loads(output)
    if step == "outbox":
        entries = (f"{each['id']}:{'failed' if each['state'] == 'failed' else each['attempts']}" for each in found)
        return f"[{' '.join(entries)}]"
    if step.startswith("grant"):
        return str(found["id"])
    return "crashed" if found.get("failed") == "trapped" else str(found.get("ok", output))


def play_in_memory(language: str, component: Path) -> str:
    script, steps = ["snapshot", "hash"], []
    for case in CASES.with_name("host.txt").read_text().split("\ncase ")[1:]:
        title, *lines = case.splitlines()
        script += ["restore", "user"]
        for step, expected in (line.split(" => ") for line in lines if " => " in line):
            script += script_lines(step, expected)
            steps.append((title, step, expected))
    # Test hosts do not limit fuel.
    options = ["--json", "--set", "input_fuel=100000000000"]
    printed = run(STATEHOUSE, "module", "run", component, *options, text="\n".join(script))
    outputs = re.split(r'.*"hash":.*\n', printed)[1:-1]
    for (title, step, expected), output in zip(steps, outputs, strict=True):
        found = result_of(step, output)
        assert found in (None, expected), f"{language}, {title}: {step} gave {found}, not {expected}"
    return f"{len(steps)} steps"


def check(folder: Path, components: dict[str, Path]) -> str:
    with cluster(folder, 1) as [node]:
        return ", ".join(f"{play(node, language, file)} in {language}" for language, file in components.items())
