"""The credentials of a client, and checks of its tokens. Verifying them is left to the nodes."""

import base64
import contextlib
import json
import re
from collections.abc import Callable
from dataclasses import dataclass, field

HEADER_VALUE = re.compile(rb"(?! )[^\x00-\x1f\x7f]+(?<! )")


@dataclass(frozen=True)
class Credentials:
    token: str | Callable[[], object] | None = field(repr=False)
    user: str | None
    password: str | None = field(repr=False)

    @property
    def are_renewable(self) -> bool:
        return self.user is not None or callable(self.token)


def check_token(token: object) -> str:
    """Returns a token if it fits into a header. The error does not show it."""
    if not isinstance(token, str):
        raise TypeError(f"the token is a {type(token).__name__}: give a str")
    if not (token.isascii() and HEADER_VALUE.fullmatch(token.encode())):
        raise ValueError("the token is empty or has a line break or another invalid character: remove it")
    return token


def user_of(token: str) -> object:
    """Returns a value that the tokens of one user have in common, or `None` for an unknown format."""
    with contextlib.suppress(ValueError, LookupError, TypeError):
        if not token.startswith("statehouse-"):
            claims = json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))
            return claims["iss"], claims["sub"]
        # A signature and a protobuf message, whose first field is the name. Its length has one or two bytes.
        name = bytes.fromhex(token.removeprefix("statehouse-"))[33:]
        return name[: 1 + name[0]] if name[0] < 128 else name[: 2 + name[0] - 128 + 128 * name[1]]
    return None
