"""Tokens for the end users of benchmarks. Needs `openssl`."""

import base64
import json
import subprocess
import time
from pathlib import Path

# The node gets the keys from a file, and never contacts this address.
ISSUER = "https://login.invalid"


def issue_tokens(folder: Path, users: list[str]) -> list[str]:
    """Writes keys.json, and returns a token for each user."""

    def openssl(line: str) -> bytes:
        return subprocess.check_output(["openssl", *line.split()], cwd=folder)

    def encode(content: bytes) -> str:
        return base64.urlsafe_b64encode(content).decode().rstrip("=")

    def token(user: str) -> str:
        claims = {"iss": ISSUER, "aud": "app", "exp": int(time.time()) + 86_400, "sub": user}
        signed = ".".join(
            encode(json.dumps(part).encode()) for part in ({"alg": "EdDSA", "kid": "1"}, claims)
        )
        (folder / "signed").write_text(signed)
        return f"{signed}.{encode(openssl('pkeyutl -sign -rawin -inkey key -in signed'))}"

    openssl("genpkey -algorithm ed25519 -out key")
    key = {
        "kty": "OKP",
        "crv": "Ed25519",
        "kid": "1",
        "x": encode(openssl("pkey -in key -pubout -outform DER")[-32:]),
    }
    (folder / "keys.json").write_text(json.dumps({"keys": [key]}))
    return [token(user) for user in users]
