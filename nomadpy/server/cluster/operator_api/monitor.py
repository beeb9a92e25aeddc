"""Operator.Monitor: stream the logs of this server or another one."""

from nomadpy.models.calls import MonitorRead
from nomadpy.rpc import log_reader
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import operator
from nomadpy.server.cluster.peers.named_server import address_of
from nomadpy.server.kernel.endpoint_base import Services


class Monitor:
    """The RPC handler."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._members = services.members
        self._router = services.router
        services.router.register_stream(operator.MONITOR, self.monitor)

    async def monitor(self, _: CallContext, request: MonitorRead, stream: Stream) -> None:
        """Stream logs until the caller disconnects. Raises InvalidRequestError for an unknown
        server.
        """
        address = address_of(self._core, self._members, request.server_id)
        if address == self._core.settings.rpc_address:
            await log_reader.serve(request, stream)
        async with self._router.open_at(address, operator.MONITOR, request) as remote:
            while (chunk := await remote.receive()) is not None:
                await stream.send(chunk)
