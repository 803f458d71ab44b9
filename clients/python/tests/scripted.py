"""A transport that leads to scripted members with a clock of their own."""

import grpc

from mks_client._transport.runtime import Failure, finish
from mks_client._transport.threads import Threads

REFUSED = Failure(grpc.StatusCode.UNAVAILABLE, "refused", is_unsent=True)
SERVING = b"\x08\x01"


class ScriptedMembers:
    """A subclass answers the client's requests in `call`."""

    time = 0.0

    def install(self, monkeypatch):
        """Replaces the transport and the clock of all blocking clients."""
        for name in ("call", "begin", "sleep"):
            monkeypatch.setattr(Threads, name, getattr(self, name))
        monkeypatch.setattr("mks_client._transport.nodes.now", lambda: self.time)
        return self

    @staticmethod
    def answer(method, answers):
        """Passes a health check, or encodes the message that `answers` has for the method."""
        return SERVING if method == "Check" else answers[method].SerializeToString()

    def begin(self, address, path, request, timeout, ended):
        ended(finish(self.call(address, path, request, timeout)), {})
        return lambda: None

    async def sleep(self, seconds):
        self.time += seconds
