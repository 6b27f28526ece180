"""Calls the client that is generated from awkward.wit, with canned answers."""

import json

import awkward as a
import pytest
from awkward.statehouse.client.transport import Request


class Canned(a.Awkward):
    answer = b"null"
    refusal: bytes | None = None

    async def _send_command(
        self, request: Request, idempotency_key: str | None, timeout: float | None
    ) -> bytes:
        return await self._send_query(request, "linearizable", timeout)

    async def _send_query(self, request: Request, consistency: str, timeout: float | None) -> bytes:
        self.sent = request.path.rpartition("/")[2], json.loads(request.body or b"")
        if self.refusal:
            raise a.CallError("REFUSED", "", body=b'{"error":%s}' % self.refusal)
        return self.answer


client = Canned()
record = a.A(A_=1, mro_=2, int_=3, U8_=4)
client.answer = b'["O-RDONLY"]'
assert client.close_(record, a.HttpRequest([]), a.Level.LOW) == a.Modes.O_RDONLY
fields = {"A": 1, "mro": 2, "int": "3", "U8": 4}
assert client.sent == ("close", {"self": fields, "timeout": {"l": []}, "awkward": "LOW"})
client.answer = b'[{"failure":"none"},"call-error"]'
assert client.list_(a.Empty()) == [a.EventFailure(a.FailureNone()), a.EventCallError()]

client.refusal = b'"BUSY"'
with pytest.raises(a.Busy):
    client.close_(record, a.HttpRequest([record]), a.Level.VALUE)
with pytest.raises(a.ListRefusal, match="value='BUSY'"):
    client.list_(a.Empty())
client.refusal = b"null"
with pytest.raises(a.ImportAllRefusal):
    client.import_all()
client.refusal = b'[1,"2"]'
with pytest.raises(a.WatchRefusal, match=r"value=\(1, 2\)"):
    client.watch_()

with pytest.raises(TypeError, match=r"client\.watch_"):
    client.watch()
with pytest.raises(TypeError, match="`consistency_`"):
    client.watch_(consistency="local")

client.answer, client.refusal = b"7", None
assert client.live(refresh_seconds=1) == 7
assert isinstance(client.live_, a.AwkwardLive) and isinstance(
    a.AsyncAwkwardClient().live_, a.AsyncAwkwardClientLive
)
assert a.EventA(record).entry == record
