"""Tests `statehouse simulate` with faulty and correct machines. STATEHOUSE names the program.

simulate.py kinds              one small machine with each kind of fault, also in deployments
simulate.py faults [NAME...]   the faults listed in simulation/, or those whose names begin so
simulate.py seeds [COUNT]      the correct auction and checkout with 20 seeds, the help desk with a tenth
simulate.py speed              the auction's steps a second
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import tomllib
from collections.abc import Callable
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

from cluster import STATEHOUSE, TIMEOUT_S, Node, cluster, run, wait_for

HERE = Path(__file__).resolve().parent
PROJECT = HERE.parents[1]
SCRIPT_LINES_MAX = 15
# For each file of faults: how many the default steps must find.
FOUND_MIN = {
    "faults.toml": 17,
    "desk/tuning-faults.toml": 9,
    "desk/faults.toml": 8,
    "desk/more-faults.toml": 8,
}
# Their scripts need no movement of the clock, so a real node can play them.
ON_A_NODE = [
    "checkout.duplicate-reserves-again",
    "checkout.declined-keeps-stock",
    "checkout.doubt-charges-again",
]
# The files of the project in which a fault may be planted. Its text occurs once in one of them.
SOURCES = {
    "auction": ["machine.ts", "payments.ts", "tables.ts"],
    "checkout": ["src/lib.rs"],
    "desk": ["machine.ts", "tables.ts", "views.ts"],
}


def replaced(text: str, old: str, new: str) -> str:
    assert text.count(old) == 1, f"the text has this {text.count(old)} times: {old}"
    return text.replace(old, new)


def attempt(*arguments: object) -> tuple[int, Any]:
    """The exit code and the JSON of a command that may fail."""
    command = [STATEHOUSE, "--json", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, check=False, text=True, timeout=TIMEOUT_S)
    assert done.stdout, f"{command} exited with {done.returncode}: {done.stderr}"
    return done.returncode, json.loads(done.stdout)


def finding_of(folder: Path, *options: object) -> Any:
    code, report = attempt("simulate", folder, *options)
    assert code == int(not report["passed"])
    return report["finding"] and {**report["finding"], "steps": report["steps"]}


class Application:
    """A copy of one of the applications, with the project `machine` and its component."""

    def __init__(self, work: Path, name: str) -> None:
        self.folder, self.component = work / name, work / name / f"{name}.component.wasm"
        self.project, file = self.folder / "machine", self.folder / "statehouse.toml"
        if name == "auction":
            ignored = shutil.ignore_patterns("node_modules", "build", "web", "statehouse", "wit", ".*")
            shutil.copytree(PROJECT / "examples/auction", self.folder, ignore=ignored)
            run(STATEHOUSE, "module", "update", self.folder)
            run(STATEHOUSE, "module", "build", "stand-in", "--out", "stand-in.wasm", cwd=self.folder)
            text = replaced(file.read_text(), 'path = "machine"', f'module = "{self.component}"')
            file.write_text(replaced(text, 'path = "stand-in"', 'module = "stand-in.wasm"'))
        elif name == "desk":
            self.folder.mkdir()
            run(STATEHOUSE, "module", "new", "machine", "--typed", "--lang", "ts", cwd=self.folder)
            shutil.copytree(HERE / "simulation/desk", self.folder, dirs_exist_ok=True)
            file.write_text(replaced(file.read_text(), 'path = "machine"', f'module = "{self.component}"'))
        else:
            self.folder.mkdir()
            run(STATEHOUSE, "module", "new", "machine", "--typed", "--lang", "rust", cwd=self.folder)
            shutil.copy(PROJECT / "guests/checkout/src/lib.rs", self.project / "src")
            text = (PROJECT / "guests/checkout/statehouse.toml").read_text()
            file.write_text(replaced(text, "../", f"{PROJECT}/guests/"))
        self.correct = {path: (self.project / path).read_text() for path in SOURCES[name]}

    def build(self, fault: dict[str, str] | None = None) -> None:
        sources = dict(self.correct)
        if fault:
            paths = [path for path, text in sources.items() if fault["find"] in text]
            assert len(paths) == 1, f"{len(paths)} files have this: {fault['find']}"
            sources[paths[0]] = replaced(sources[paths[0]], fault["find"], fault["replace"])
        for path, text in sources.items():
            (self.project / path).write_text(text)
        run(STATEHOUSE, "module", "build", self.project, "--out", self.component)


def check_faults(work: Path, *prefixes: str) -> None:
    counts = {file: count_found(work / Path(file).with_suffix(""), file, prefixes) for file in FOUND_MIN}
    if prefixes:
        assert any(counts.values())
    else:
        assert all(counts[file] >= least for file, least in FOUND_MIN.items()), counts


def count_found(work: Path, file: str, prefixes: tuple[str, ...]) -> int:
    found = 0
    work.mkdir(parents=True)
    for name, listed in tomllib.loads((HERE / "simulation" / file).read_text()).items():
        faults = {
            f"{name}.{key}": it for key, it in listed.items() if f"{name}.{key}".startswith(prefixes or "")
        }
        if not faults:
            continue
        application, scripts = Application(work, name), []
        for title, fault in faults.items():
            application.build(fault)
            if not (finding := finding_of(application.folder)):
                assert title not in ON_A_NODE, title
                print(f"missed {title}: {fault['story']}", flush=True)
                continue
            lines = [*finding["script"], finding["title"], *finding["details"]]
            print(f"found {title} after {finding['steps']} steps", *lines, sep="\n    ", flush=True)
            found += len(finding["script"]) <= SCRIPT_LINES_MAX
            code, report = attempt("simulate", application.folder, "--replay", finding["file"])
            assert (code, report["replays"][0]["title"]) == (1, finding["title"])
            if title in ON_A_NODE:
                assert (
                    play_on_a_node(work / title, application.folder, finding["script"]) == finding["details"]
                )
                print("    a real node has the same violations", flush=True)
            scripts.append(finding["file"])
        if scripts:
            application.build()
            run(STATEHOUSE, "simulate", application.folder, "--replay", *scripts)
    print(f"{file}: {found} found in at most {SCRIPT_LINES_MAX} lines, which pass with the correct code")
    return found


def play_on_a_node(folder: Path, application: Path, script: list[str]) -> Any:
    """Plays a script of the checkout that has one order, and returns the violations."""
    steps = [shlex.split(line, comments=True)[1:] for line in script]
    payments, unexpected = [], []
    # A node reports a redirect as `unknown`.
    outcomes = [step[-1] for step in steps if step[0] == "settle" and "payments" in step]
    statuses = [{"refused": 400, "unknown": 303}.get(outcome, 200) for outcome in outcomes]

    class Service(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["content-length"]))
            if not statuses:
                unexpected.append(body)
            status = statuses.pop(0) if statuses else HTTPStatus.BAD_REQUEST
            if status != HTTPStatus.BAD_REQUEST:
                payments.append(json.loads(body))
            self.send_response_only(status)
            self.end_headers()

    with cluster(folder, 1) as [node], HTTPServer(("127.0.0.1", 0), Service) as service:
        threading.Thread(target=service.serve_forever, daemon=True).start()
        node.run("deploy", application)
        node.run(
            "destination",
            "set",
            "payments",
            f"http://127.0.0.1:{service.server_port}",
            "--machine",
            "checkout",
        )
        node.run("outbox", "pause", "checkout")
        sent = {"message", "webhook", "reply"}
        for verb, *words in steps:
            assert verb in ("call", "deliver", "settle"), f"a node cannot play {verb}"
            if verb == "call":
                node.run("call", *words[:-2])
                continue
            if "stock" in words and words[-1] == "unknown":
                drop_first_message(node)
            node.run("outbox", "resume", "checkout")
            wait_for(
                "an idle outbox", lambda: sent.isdisjoint(node.run("outbox", "list", "checkout").split())
            )
        service.shutdown()
        assert not unexpected, f"the script lacks these webhooks: {unexpected}"
        reservations = node.run("call", "stock", "reservations")
        return json.loads(node.run("call", "checkout", "audit", json.dumps(payments), reservations))


def drop_first_message(node: Node) -> None:
    """The sender of a dropped message gets the outcome `unknown`."""
    entries = json.loads(node.run("--json", "outbox", "list", "checkout"))["entries"]
    messages = [entry["id"] for entry in entries if entry["kind"] == "message"]
    assert messages, "the node has delivered the message that the script loses"
    node.run("outbox", "drop", "checkout", min(messages))


def correct(work: Path, name: str) -> Path:
    application = Application(work, name)
    application.build()
    return application.folder


def check_seeds(work: Path, count: str = "20") -> None:
    applications = [
        (correct(work, "auction"), 1),
        (PROJECT / "guests/checkout", 1),
        (correct(work, "desk"), 10),
    ]
    for folder, stride in applications:
        for seed in range(1, int(count) + 1, stride):
            print(
                folder.name, run(STATEHOUSE, "simulate", folder, "--seed", seed).splitlines()[-1], flush=True
            )


def measure_speed(work: Path) -> None:
    folder = correct(work, "auction")
    # Leaves the compiled code in the cache.
    attempt("simulate", folder, "--steps", 1)
    for seed in range(1, 4):
        begun, before = time.monotonic(), os.times()
        steps = json.loads(run(STATEHOUSE, "simulate", folder, "--json", "--seed", seed))["steps"]
        seconds, used = time.monotonic() - begun, sum(os.times()[2:4]) - sum(before[2:4])
        print(f"{steps / seconds:.0f} steps a second, {steps / used:.0f} a second of processor time")


def check_deployments(work: Path) -> None:
    """The module `old` lets a ticket be used twice, and `new` does not."""
    with cluster(work / "node", 1) as [node]:

        def deploy(module: str, options: str, code: int, part: str) -> None:
            (work / "statehouse.toml").write_text(
                f'[machines.m]\nmodule = "{module}.wasm"\ninvariants = ["audit"]'
            )
            done = attempt(
                "deploy", work, "--endpoints", node.client, "--accept-differences", *options.split()
            )
            assert done[0] == code and part in str(done[1]), done
            print("ok", part, flush=True)

        deploy("old", "", 0, "create")
        ticket = node.run("call", "m", "issue").strip()
        deploy(
            "new", "--argument spoil=x", 1, "after the upgrade (violations: 1; before: 0): x was used twice"
        )
        deploy("new", "", 0, "`audit` holds")
        for _ in range(2):
            node.run("call", "m", "redeem", ticket)
        deploy("old", "--accept-data-loss", 1, "is violated after the recent commands")


def check_former_faults(work: Path) -> None:
    """The module `new` mends a violation of `old`, and `refuse` never succeeds."""
    functions = re.findall(r"const (\w+) = (?:command|query)", (HERE / "simulation/machine.js").read_text())
    for used, has_data in [(["issue", "redeem"], True), (["refuse"], False)]:
        excluded = [f"m {name}" for name in functions if name not in used]
        machine = '[machines.m]\nmodule = "new.wasm"\ninvariants = ["audit"]\n'
        (work / "statehouse.toml").write_text(f"{machine}[simulate]\nexclude = {excluded}\n")
        _, report = attempt("simulate", work, "--from", work / "old.wasm", "--steps", 500)
        assert not report["finding"] and ("accepted no command" not in str(report)) == has_data, report


def check_kinds(work: Path) -> None:
    run(STATEHOUSE, "module", "new", "m", "--typed", "--lang", "js", cwd=work)
    assert "invariant" in run(STATEHOUSE, "simulate", work / "m", "--steps", 300)
    source = (HERE / "simulation/machine.js").read_text()
    mended = replaced(source, "uses + 1", "1")
    conversion = "t.u64).withVersion(2, t.u64, (mark) => mark.seconds.total);"
    for name, text in [("old", source), ("new", replaced(mended, "t.u64);", conversion))]:
        (work / "m/machine.js").write_text(text)
        run(STATEHOUSE, "module", "build", work / "m", "--out", work / f"{name}.wasm")
    functions = re.findall(r"const (\w+) = (?:command|query)", source)

    def expect(used: str, rest: str, lines: int, *parts: str, upgrades: bool = False) -> None:
        excluded = [f"m {name}" for name in functions if name not in used.split()]
        if "stand_ins" in rest:
            excluded += [f"shop {name}" for name in functions if f"shop:{name}" not in used.split()]
        machine = f'[machines.m]\nmodule = "{"new" if upgrades else "old"}.wasm"\ninvariants = ["audit"]\n'
        (work / "statehouse.toml").write_text(f"{machine}[simulate]\nexclude = {excluded}\n{rest}")
        options = ["--from", work / "old.wasm"] if upgrades else []
        finding = finding_of(work, *options)
        assert finding and len(finding["script"]) == lines and all(part in str(finding) for part in parts), (
            finding
        )
        assert attempt("simulate", work, *options, "--replay", finding["file"])[0] == 1
        print("ok", finding["title"], flush=True)

    check_deployments(work)
    expect("issue redeem", "", 3, 'ticket="$1"', "was used twice")
    expect("start poke", "", 3, "2 wait", "a planted fault", "machine.js:11")
    expect("hold", "", 2, "`m lease-ended` crashes")
    expect("ask", 'responses.rates = ["1.5", "closed"]', 2, "response 2")
    expect("unlock", 'examples = ["m unlock sesame"]\nusers.dora.roles = ["staff"]', 1, "as dora")
    hook = '[hooks.bank]\ncommand = "report"\nscheme = "standard"\nsecret = { env = "UNSET" }'
    events = 'examples = ["m report sent", "m report returned"]\n'
    expect("report", events + hook, 2, '1 call m report body="returned"', 'body="sent" as hook:bank')
    expect("sweep", '[schedules.daily]\ncommand = "sweep"\ncron = "0 3 * * *"', 2, "2 schedule daily")
    expect("fetch", "", 2, "from 1 cut", "SyntaxError")
    shop = 'stand_ins.shop.module = "old.wasm"\n'
    keyed = '[destinations.shop]\nurl = "unused"\nmachines = "m"\nallow = "POST /**"\nidempotency_keys = true'
    expect("order", shop + keyed, 4, "2 deliver m to shop", "3 deliver m to shop", "POST /orders: 404")
    expect("shop:ship", shop + hook, 3, "2 deliver shop to bank from 1.2", "`m report` crashes")
    spin_line = source[: source.index("const spin")].count("\n") + 1
    expect("spin", "", 1, "runs out of fuel", f"machine.js:{spin_line}")
    check_former_faults(work)
    expect("start", "", 3, "`m marks` has rows that cannot be converted", upgrades=True)


if __name__ == "__main__":
    PARTS: dict[str, Callable[..., None]] = {
        "kinds": check_kinds,
        "faults": check_faults,
        "seeds": check_seeds,
        "speed": measure_speed,
    }
    if len(sys.argv) == 1 or sys.argv[1] not in PARTS:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as temporary:
        PARTS[sys.argv[1]](Path(temporary), *sys.argv[2:])
