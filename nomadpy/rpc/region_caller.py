"""Call API methods in another region through the local servers."""

from contextlib import AbstractAsyncContextManager

import msgspec

from nomadpy.models.cluster.regions import Forwarded
from nomadpy.rpc.caller import Caller, Stream
from nomadpy.rpc.dispatch import decode_reply
from nomadpy.rpc.method import AnyMethod, Method, StreamMethod
from nomadpy.rpc.methods import regions


class RegionCaller:
    """A Caller for one region. It wraps each request, so that methods do not need to know about regions."""

    def __init__(self, servers: Caller, region: str, *, authoritative: bool = False) -> None:
        """authoritative: fail unless the target is the authoritative region."""
        self._servers = servers
        self._region = region
        self._authoritative = authoritative

    async def call[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q, *, timeout_s: float | None = None
    ) -> R:
        """See Caller. Raises DefiniteError when no server of the region can be reached."""
        wrapped = self._wrapped(method, request)
        reply = await self._servers.call(regions.FORWARD, wrapped, timeout_s=timeout_s)
        return decode_reply(method, reply.body)

    def open[Q: msgspec.Struct](
        self, method: StreamMethod[Q], request: Q
    ) -> AbstractAsyncContextManager[Stream]:
        """See Caller."""
        return self._servers.open(regions.FORWARD_STREAM, self._wrapped(method, request))

    def _wrapped[Q: msgspec.Struct](self, method: AnyMethod[Q], request: Q) -> Forwarded:
        return Forwarded(
            region=self._region,
            method=method.name,
            body=msgspec.msgpack.encode(request),
            authoritative=self._authoritative,
        )
