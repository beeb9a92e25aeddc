"""Route a request to the server that it names."""

from typing import TYPE_CHECKING, Any

from nomadpy.models.calls import FaultStart, Inspect
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext, Handler
from nomadpy.rpc.method import Method
from nomadpy.server.cluster.peers.named_server import address_of

if TYPE_CHECKING:
    from nomadpy.server.core_server import CoreServer


def routed_to_server[Q: (Inspect, FaultStart)](
    server: CoreServer, method: Method[Q, Answer], handler: Handler[Q, Answer]
) -> Handler[Q, Answer]:
    """Return a handler that serves requests for this server and forwards the rest."""

    async def routed(context: CallContext, request: Q) -> Any:
        address = address_of(server.core, server.members, request.server_id)
        if address == server.settings.rpc_address:
            return await handler(context, request)
        return await server.router.call_at(address, method, request)

    return routed
