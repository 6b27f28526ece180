"""Live queries of Python and Go, for callers with only the right `call`, while tokens expire and the leader dies.

A viewer takes ADDRESSES ACCOUNT TOKEN..., and prints `token` when it takes one, and `balance N` for each live answer.
For each line of its input it deposits 1, catches up, and prints `own ANSWER BALANCE`.
"""

import base64
import contextlib
import json
import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from cluster import STATEHOUSE, TIMEOUT_S, Node, cluster, run, wait_for
from failover import VOTERS, Seller

HERE = Path(__file__).resolve().parent
BANK = HERE.parents[1] / "guests/bank/bank.component.wasm"
ISSUER = "https://login.invalid"
# The accounts of each language's viewers.
KINDS = {"python": ["python", "python-asyncio"], "go": ["go"]}


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Issuer:
    def __init__(self, folder: Path) -> None:
        self.key, self.key_set, self.message = folder / "key.pem", folder / "keys.json", folder / "message"
        run("openssl", "genpkey", "-algorithm", "ed25519", "-out", self.key)
        public = subprocess.check_output(["openssl", "pkey", "-in", self.key, "-pubout", "-outform", "der"])
        self.key_set.write_text(
            json.dumps({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "1", "x": encode(public[-32:])}]})
        )

    def token(self, user: str, seconds: int) -> str:
        claims = {"iss": ISSUER, "aud": "bank", "sub": user, "exp": int(time.time()) + seconds}
        signed = ".".join(encode(json.dumps(part).encode()) for part in [{"alg": "EdDSA", "kid": "1"}, claims])
        self.message.write_text(signed)
        sign = ["openssl", "pkeyutl", "-sign", "-rawin", "-inkey", str(self.key), "-in", str(self.message)]
        return f"{signed}.{encode(subprocess.check_output(sign))}"


def secure(nodes: list[Node], issuer: Issuer) -> Callable[..., str]:
    """Lets end users and anonymous callers call two functions. Returns a function that runs commands as root."""
    environment = {**os.environ, "STATEHOUSE_ENDPOINTS": ",".join(node.client for node in nodes)}

    def administer(*arguments: object) -> str:
        command = [STATEHOUSE, "--timeout", *map(str, [TIMEOUT_S, *arguments])]
        return subprocess.check_output(command, input="correct horse", env=environment, text=True)

    administer("auth", "enable")
    environment["STATEHOUSE_TOKEN"] = administer("login", "root").strip()
    administer("role", "add", "customer")
    administer("role", "grant", "customer", "call", "--machine", "bank", "--function", "deposit,balance")
    administer("auth", "anonymous", "customer")
    administer("issuer", "add", "shop", ISSUER, "--audience", "bank", "--role", "customer", "--keys", issuer.key_set)
    return administer


def deposit(viewers: list[Seller], administer: Callable[..., str], before: int) -> None:
    """Each viewer must see another client's deposit, and then its own."""
    for viewer in viewers:
        administer("call", "bank", "deposit", viewer.name, 1)
    wait_for("the live answers", lambda: all(viewer.lines("balance ")[-1] == str(before + 1) for viewer in viewers))
    for viewer in viewers:
        assert viewer.process.stdin
        os.write(viewer.process.stdin.fileno(), b"\n")
    wait_for("the own deposits", lambda: all(len(viewer.lines("own ")) > before // 2 for viewer in viewers))
    for viewer in viewers:
        assert viewer.lines("own ")[-1] == f"{before + 2} {before + 2}", (viewer.name, viewer.lines(""))


def check(folder: Path, languages: list[str]) -> str:
    with cluster(folder, 3) as nodes, contextlib.ExitStack() as stack:
        programs = {}
        for language in KINDS.keys() & languages:
            run(HERE / language / "run", "viewer", folder / language, BANK)
            programs |= dict.fromkeys(KINDS[language], str(folder / language / "viewer"))
        nodes[0].run("machine", "create", "bank", "--module", BANK)
        summary = run(folder / "python/crowd", nodes[0].url).strip() if "python" in languages else ""
        issuer = Issuer(folder)
        administer = secure(nodes, issuer)

        def roles() -> dict[str, str]:
            replicas = json.loads(administer("--json", "machine", "show", "bank"))["replica_logs"]
            return {replica["name"]: replica.get("role", "") for replica in replicas}

        def start(account: str, program: str, *tokens: str) -> Seller:
            viewer = Seller(folder, account, [program, ",".join(node.url for node in nodes), account, *tokens], 0)
            stack.callback(viewer.process.kill)
            wait_for(f"the first answer of {account}", lambda: viewer.lines("balance "))
            return viewer

        def sign_in(user: str, program: str, seconds: int) -> Seller:
            """Starts a viewer whose first token expires soon, but not before its first answer."""
            viewer = start(f"{user}-{seconds}", program, issuer.token(user, seconds), issuer.token(user, 3600))
            return viewer if viewer.lines("")[1] != "token" else sign_in(user, program, 2 * seconds)

        wait_for("three replicas", lambda: sorted(roles().values()) == VOTERS)
        users = [sign_in(name, program, 4) for name, program in programs.items()]
        wait_for("new tokens", lambda: all(len(user.lines("token")) == 2 for user in users))
        deposit(users, administer, 0)

        # These begin at the leader, so that the kill breaks their streams.
        nodes.sort(key=lambda node: roles()[node.name] != "leader")
        viewers = [start(f"anonymous-{name}", program) for name, program in programs.items()]
        viewers += [sign_in(name, program, 3600) for name, program in programs.items()]
        deposit(viewers, administer, 0)
        nodes[0].kill()
        deposit(users + viewers, administer, 2)
        for viewer in users + viewers:
            viewer.process.communicate(timeout=TIMEOUT_S)
            balances = viewer.lines("balance ")
            assert balances == sorted(set(balances)) and not viewer.errors.read_text(), viewer.name
    return summary
