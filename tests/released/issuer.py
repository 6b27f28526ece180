"""Stands in for the identity provider of a release's end users."""

import base64
import json
import subprocess
import tempfile
from pathlib import Path

# Nodes get the keys from a file, and never contact this address.
URL = "https://login.invalid"
AUDIENCE = "shop"
# The start of the year 2200.
EXPIRY_S = 7_258_118_400


def encode(content: bytes) -> str:
    return base64.urlsafe_b64encode(content).decode().rstrip("=")


def write_tokens(folder: Path) -> None:
    """Writes keys.json, ann.jwt and bob.jwt, and discards the private key. Only Ann is `verified`."""
    with tempfile.TemporaryDirectory() as work:

        def openssl(line: str) -> bytes:
            return subprocess.check_output(["openssl", *line.split()], cwd=work)

        openssl("genpkey -algorithm ed25519 -out key")
        public = openssl("pkey -in key -pubout -outform DER")[-32:]
        key = {"kty": "OKP", "crv": "Ed25519", "kid": "first", "x": encode(public)}
        (folder / "keys.json").write_text(json.dumps({"keys": [key]}))
        for user in ("ann", "bob"):
            claims = {"iss": URL, "aud": AUDIENCE, "exp": EXPIRY_S, "sub": user}
            claims |= {"email": f"{user}@example.com", "verified": user == "ann", "unlisted": "hidden"}
            header = {"alg": "EdDSA", "kid": "first"}
            signed = ".".join(encode(json.dumps(part).encode()) for part in (header, claims))
            Path(work, "signed").write_text(signed)
            signature = openssl("pkeyutl -sign -rawin -inkey key -in signed")
            (folder / f"{user}.jwt").write_text(f"{signed}.{encode(signature)}")
