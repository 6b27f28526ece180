"""Passes a folder's cases through a generated client and an echo machine: `examples.py PACKAGE DIR`.

Prints the echo machine's own description of its interface.
"""

import importlib
import json
import sys
import typing
from pathlib import Path
from types import ModuleType
from typing import Any

package_name, folder = sys.argv[1:]
cases = json.loads((Path(folder) / "cases.json").read_bytes())
package = importlib.import_module(package_name)
library, codec, hints, keys, testing = (
    importlib.import_module(f"{package_name}.statehouse{name}")
    for name in ("", ".codec", ".hints", ".keys", ".testing")
)
client_class = next(member for member in vars(package).values() if getattr(member, "_default_machine", None))
types = {
    name: typing.get_type_hints(method, include_extras=True)["value"]
    for name, method in vars(client_class).items()
    if name.startswith("echo_")
}


def echo_command(name: str) -> Any:
    def echo(value: Any) -> Any:
        return value

    echo.__name__, echo.__annotations__ = name, {"value": types[name], "return": types[name]}
    return library.command(echo)


machine = ModuleType("machine")
vars(machine).update({name: echo_command(name) for name in types})
host = testing.Host(machine)
sent: list[bytes] = []


def apply(function: str, arguments: bytes) -> bytes:
    answer: bytes = host.apply(b'{"%s":%s}' % (function.encode(), arguments))
    return answer


async def send_command(request: Any, *_: object) -> bytes:
    sent.append(request.body)
    return apply(request.path.rpartition("/")[2], request.body)


client = client_class()
client._send_command = send_command

for kind, case in [(part, each) for part in ("valid", "invalid", "keys") for each in cases[part]]:
    name, text = case["function"].replace("-", "_"), case["input"].encode()
    of_value, arguments = hints.codec_of(types[name], name), b'{"value":%s}' % text
    if kind == "valid":
        output = case["output"].encode()
        assert apply(case["function"], arguments) == output, case
        answer = getattr(client, name)(of_value.decode(text, codec.LENIENT))
        assert sent.pop() == (b"{}" if output == b"null" else b'{"value":%s}' % output), case
        assert of_value.write(answer).encode() == output, case
    elif kind == "invalid":
        try:
            apply(case["function"], arguments)
        except testing.RefusedError as refused:
            assert refused.code == 2, case
            assert all(word in refused.message for word in case["mentions"]), (case, refused.message)
        else:
            raise AssertionError(f"accepted: {case}")
    else:
        assert keys.encode_key(of_value, of_value.decode(text, codec.STRICT)).hex() == case["hex"], case

assert cases["valid"]
print(host.interface)
