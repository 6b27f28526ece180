"""Sellers in all languages call a node with TLS, as users with different rights."""

import json
import os
import subprocess
from pathlib import Path

from cluster import STATEHOUSE, TIMEOUT_S, cluster

SEATS = 3
PASSWORD = "correct horse é"
# Each user has one role, with these rights on these machines.
USERS = {"clerk": ("command watch", "hall-*"), "viewer": ("query watch", "hall-*"), "stranger": ("command watch", "x")}


def check(folder: Path, component: Path, programs: dict[str, Path]) -> None:
    with cluster(folder, 1, closed=True) as [node]:
        authority = str(folder / node.name / "tls/ca.pem")
        environment = {**os.environ, "STATEHOUSE_TOKEN_FILE": str(folder / node.name / "admin-token")}

        def administer(*arguments: object) -> str:
            command = [STATEHOUSE, "--endpoints", node.client, "--timeout", *map(str, [TIMEOUT_S, *arguments])]
            return subprocess.run(
                command, input=PASSWORD, env=environment, stdout=subprocess.PIPE, text=True, check=True
            ).stdout

        def sell(language: str, user: str, password: str = PASSWORD) -> subprocess.CompletedProcess[str]:
            address = node.client if language == "rust" else node.url.replace("http:", "https:")
            command = [str(programs[language]), address, f"hall-{language}", user, str(SEATS)]
            env = {**os.environ, "SELLER_CA": authority, "SELLER_USER": user, "SELLER_PASSWORD": password}
            return subprocess.run(
                command, input="go\n", env=env, capture_output=True, text=True, check=False, timeout=TIMEOUT_S
            )

        for user, (rights, machines) in USERS.items():
            administer("role", "add", user)
            administer("role", "grant", user, *rights.split(), "--machine", machines)
            administer("user", "add", user, "--role", user)
        for language in programs:
            machine = f"hall-{language}"
            administer("machine", "create", machine, "--module", component, "--init", json.dumps({"seats": SEATS}))
            for refused, reason in [
                (sell(language, "viewer"), "denied"),
                (sell(language, "stranger"), "denied"),
                (sell(language, "clerk", "wrong"), "unauthenticated"),
            ]:
                assert refused.returncode != 0 and reason in refused.stderr.lower(), f"{language}: {refused}"
            sale = sell(language, "clerk")
            assert sale.returncode == 0 and sale.stdout.count("won ") == SEATS, f"{language}: {sale}"
            bookings = json.loads(administer("call", machine, "bookings", "limit=10"))
            assert [booking["customer"] for booking in bookings] == ["clerk"] * SEATS
