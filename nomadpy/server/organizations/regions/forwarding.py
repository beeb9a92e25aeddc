"""Region.Forward: forward API requests to other regions, and serve requests from them.

A forwarded request runs with the CLI role, so it can reach only API methods and its token is
checked here. It is never forwarded to a third region.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from nomadpy.models.cluster.regions import Forwarded, ForwardedReply
from nomadpy.pki.roles import FEDERATED, Identity
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.dispatch import CallContext, Dispatcher
from nomadpy.rpc.methods import METHODS, joining, regions
from nomadpy.runtime.errors import (
    DefiniteError,
    IndefiniteError,
    NoLeaderError,
    NotLeaderError,
    PermissionDeniedError,
    UnreachableError,
)
from nomadpy.server.kernel.forward import Splice
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.server.organizations.regions.peers import Peers, no_path

ANSWER_S = 900.0
"""Exceeds the longest blocking query. Calls to a failed server are aborted sooner (peers.py)."""

_LOCAL_ONLY = {
    method.name for method in (joining.SET_AUTHORITY, joining.CREATE_TOKEN, joining.JOIN)
}
"""Methods that issue a certificate for this region."""


class Forwarding:
    """RPC handlers."""

    def __init__(self, settings: ServerSettings, dispatcher: Dispatcher, peers: Peers) -> None:
        self._settings = settings
        self._dispatcher = dispatcher
        self._peers = peers
        dispatcher.register(regions.FORWARD, self.call)
        dispatcher.register_stream(regions.FORWARD_STREAM, self.stream)

    async def call(self, context: CallContext, request: Forwarded) -> ForwardedReply:
        """Serve a call locally, or forward it to its region."""
        if user := self._local_context(context, request):
            body = await self._dispatcher.dispatch(request.method, request.body, user)
            return ForwardedReply(body=body)
        method = METHODS.get(request.method)
        reads = method is not None and method.where == "read"
        with _errors_of(request.region):
            return await self._peers.call(
                request.region, regions.FORWARD, request, timeout_s=ANSWER_S, repeat=reads
            )

    async def stream(self, context: CallContext, request: Forwarded, stream: Stream) -> None:
        """Serve a stream locally, or forward it to its region."""
        if user := self._local_context(context, request):
            await self._dispatcher.dispatch_stream(request.method, request.body, user, stream)
            return
        connection = await anext(self._peers.connections(request.region, for_user=True), None)
        if connection is None:
            raise no_path(request.region)
        with _errors_of(request.region):
            async with connection.open(regions.FORWARD_STREAM, request) as remote:
                await Splice(stream).run(remote)

    def _local_context(self, context: CallContext, request: Forwarded) -> CallContext | None:
        """Return the context for serving the call locally, or None if it is for another region. Raises DefiniteError."""
        settings, peer = self._settings, context.peer
        if request.region != settings.region:
            if peer.role == FEDERATED:
                raise no_path(request.region, "a request can be forwarded only once")
            return None
        if request.method in _LOCAL_ONLY:
            raise PermissionDeniedError(
                "join requests are not forwarded between regions; send the request to an agent "
                f'in "{settings.region}"'
            )
        if request.authoritative and settings.replicates_from:
            raise not_authoritative(settings)
        user = Identity(role="cli", region=peer.region, name=peer.name)
        return CallContext(peer=user, address=context.address)


def not_authoritative(settings: ServerSettings) -> DefiniteError:
    """Return the error for a caller that wrongly treats this region as authoritative."""
    return DefiniteError(
        f'region "{settings.region}" is not authoritative because it replicates from '
        f'"{settings.replicates_from}"; set the same authoritative_region on all servers'
    )


@contextmanager
def _errors_of(region: str) -> Iterator[None]:
    """Add the region to errors and use plain error types, because special types would make callers
    drop a local server.
    """
    try:
        yield
    except (UnreachableError, NoLeaderError, NotLeaderError) as error:
        raise DefiniteError(f'{error.message} (region "{region}")', status=error.status) from error
    except IndefiniteError as error:
        raise IndefiniteError(
            f'no result from region "{region}": {error.message}', status=error.status
        ) from error
