"""Deploys the auction with a second machine to three nodes with TLS and users: `make test-applications`."""

import base64
import contextlib
import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from cluster import STATEHOUSE, TIMEOUT_S, Node, run

PROJECT = Path(__file__).resolve().parents[2]
# The public key of the example in RFC 8037. With fixed keys, no node asks the issuer.
KEY = {"kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}
LEDGER = '[machines.ledger]\nmodule = "ledger.wasm"\nsettings = { leases_max = 10 }\n'
STAGING = """
[env.staging]
issuers.login.audience = "staging"
destinations.payments = { url = "https://sandbox.invalid", headers.Authorization.env = "STAGING_SECRET" }
hooks.payment-events.secret.env = "STAGING_SECRET"
site.hosts = ["staging.invalid"]
"""
SECRETS = [base64.b64encode(os.urandom(24)).decode() for _ in range(3)]


def edit(file: Path, old: str, new: str) -> None:
    assert old in file.read_text(), f"{file} lacks {old}"
    file.write_text(file.read_text().replace(old, new, 1))


def check_out(folder: Path) -> Path:
    ignored = shutil.ignore_patterns("node_modules", "build", "web", "statehouse", "wit", ".*")
    shutil.copytree(PROJECT / "examples/auction", folder, ignore=ignored, copy_function=shutil.copy)
    shutil.copy(PROJECT / "guests/bank/bank.component.wasm", folder / "ledger.wasm")
    (folder / "web/dist/assets").mkdir(parents=True)
    for name in ["index.html", "assets/page.js"]:
        (folder / "web/dist" / name).write_text("first")
    (folder / "keys.json").write_text(json.dumps({"keys": [KEY]}))
    edit(folder / "statehouse.toml", "[issuers.login]", LEDGER + '[issuers.login]\nkeys = { file = "keys.json" }')
    for binding in ["[hooks.payment-events]", "[schedules.reconcile]"]:
        edit(folder / "statehouse.toml", binding, f'{binding}\nmachine = "auction"')
    run(STATEHOUSE, "module", "update", folder)
    return folder


def start_cluster(folder: Path, stack: contextlib.ExitStack) -> None:
    nodes: list[Node] = []
    for name in "abc":
        role = f"--join={nodes[0].client}" if nodes else "--bootstrap"
        nodes.append(Node(folder, name, role, closed=not nodes))
        stack.callback(nodes[-1].kill)
        os.environ["STATEHOUSE_TOKEN"] = (folder / "a/admin-token").read_text().strip()
    os.environ["STATEHOUSE_CA"] = str(folder / "a/tls/ca.pem")
    os.environ["STATEHOUSE_ENDPOINTS"] = ",".join(node.client for node in reversed(nodes))


def deploy(folder: Path, *options: str, refusal: str = "") -> list[str]:
    """Returns the kinds of the steps that were taken."""
    command = [STATEHOUSE, "deploy", "--json", *options]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False, timeout=TIMEOUT_S)
    assert done.returncode == (1 if refusal else 0) and refusal in done.stderr, done
    assert not any(secret in done.stdout + done.stderr for secret in SECRETS), "a secret was shown"
    return [step["kind"] for step in json.loads(done.stdout)["steps"] if step["done"]]


def kill_after_a_step(folder: Path) -> str | None:
    """Returns the step, or `None` if the deployment has ended without one."""
    command = [STATEHOUSE, "deploy", "--replace-secrets"]
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        assert process.stdout
        printed = ""
        for line in process.stdout:
            printed += line
            if line.startswith("done: "):
                process.kill()
                return line.removeprefix("done: ").strip()
    assert process.returncode == 0 and "nothing to change" in printed, printed
    return None


def change_everything(folder: Path) -> None:
    os.environ.update(PAYMENTS_AUTHORIZATION=SECRETS[1], PAYMENTS_HOOK_SECRET=SECRETS[1])
    edit(folder / "web/dist/index.html", "first", "second")
    edit(folder / "statehouse.toml", "*/6", "*/4")
    edit(folder / "machine/machine.ts", "limit: 5", "limit: 6")
    with (folder / "ledger.wasm").open("ab") as ledger:
        # An empty custom section.
        ledger.write(b"\0\x05\x04copy")
    edit(folder / "statehouse.toml", "leases_max = 10", "leases_max = 20")
    edit(folder / "statehouse.toml", '"results"]', '"results", "my-bids"]')
    edit(folder / "statehouse.toml", '["name"]', '["name", "email"]')


def upgrades() -> list[int]:
    histories = [run(STATEHOUSE, "machine", "history", name, "--json") for name in ["auction", "ledger"]]
    return [history.count('"upgrade"') for history in histories]


def check(work: Path) -> None:
    os.environ.update(ISSUER_URL="https://login.invalid", PAYMENTS_URL="https://pay.invalid", STAGING_SECRET=SECRETS[2])
    os.environ.update(PAYMENTS_AUTHORIZATION=SECRETS[0], PAYMENTS_HOOK_SECRET=SECRETS[0])
    steps = deploy(check_out(work / "first"))
    kinds = {"destination", "machine", "role", "anonymous role", "issuer", "hook", "schedule", "site", "client"}
    assert set(steps) == kinds, steps
    # The lot does not close during the test, so no request is sent.
    run(STATEHOUSE, "call", "auction", "offer", "lamp", 10, 86400)
    run(STATEHOUSE, "call", "ledger", "deposit", "ann", 7)
    clone = check_out(work / "clone")
    assert deploy(clone) == ["client"] and upgrades() == [0, 0]
    print("ok deployed, and unchanged from a fresh clone", flush=True)

    with (clone / "statehouse.toml").open("a") as file:
        file.write(STAGING)
    assert deploy(clone, "--env=staging") == [kind for kind in steps if kind != "client"]
    run(STATEHOUSE, "call", "auction@staging", "offer", "sample", 10, 86400)
    run(STATEHOUSE, "machine", "verify", "auction@staging")
    assert deploy(clone) == []
    print("ok staging was deployed beside it", flush=True)

    change_everything(clone)
    taken = []
    while step := kill_after_a_step(clone):
        assert step not in taken, f"{step} was repeated"
        taken.append(step)
    assert taken and upgrades() == [1, 1]
    print("ok killed after:", ", ".join(taken), flush=True)

    run(STATEHOUSE, "call", "auction", "offer", "vase", 10, 86400)
    edit(clone / "machine/machine.ts", "const ends =", 'if (price) throw new Error("a fault");\nconst ends =')
    edit(clone / "statehouse.toml", "leases_max = 20", "leases_max = 30")
    assert deploy(clone, refusal="`offer` fails in the rehearsal") == [] and upgrades() == [1, 1]
    lots = json.loads(run(STATEHOUSE, "call", "auction", "ending-soon"))["rows"]
    assert [lot["title"] for lot in lots] == ["lamp", "vase"]
    assert run(STATEHOUSE, "call", "ledger", "balance", "ann").strip() == "7"
    for name in ["auction", "ledger"]:
        run(STATEHOUSE, "machine", "verify", name)
    assert not any(secret in log.read_text() for log in work.glob("*.log") for secret in SECRETS)
    print("ok a faulty version was refused", flush=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary, contextlib.ExitStack() as running:
        os.environ["NPM_CONFIG_UPDATE_NOTIFIER"] = "false"
        start_cluster(Path(temporary), running)
        check(Path(temporary))
