"""Read other nodes and their allocations from the servers, with this node's credentials."""

from collections.abc import Callable

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import NodeIdentityRequest, Read
from nomadpy.models.envelope import Answer, QueryOptions, longest_wait_s
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import allocs, nodes
from nomadpy.runtime.errors import NotFoundError, PermissionDeniedError
from nomadpy.runtime.units import SECOND

_WAIT_S = 10.0
_CALL_TIMEOUT_S = 15.0


class PeerReads:
    """Linearizable reads, because a stale server may not know that an allocation is stopping. Methods raise NomadError."""

    def __init__(self, caller: Caller, credentials: Callable[[], tuple[str, str]]) -> None:
        """credentials: returns the node's ID and secret."""
        self._caller = caller
        self._credentials = credentials

    async def alloc(self, alloc_id: str) -> Allocation | None:
        """Return an allocation, or None if it was garbage collected."""
        alloc, _ = await self.watch_alloc(alloc_id, 0)
        return alloc

    async def watch_alloc(self, alloc_id: str, index: int) -> tuple[Allocation | None, int]:
        """Like `alloc`, but wait a few seconds for a change after `index`. Also returns the index for the next call."""
        reply = await self._read(allocs.GET, alloc_id, index)
        if reply is None:
            return None, 0
        return msgspec.json.decode(reply.body, type=Allocation), reply.index

    async def is_node_gone(self, node_id: str) -> bool:
        """Whether a node is down, disconnected or deleted."""
        reply = await self._read(nodes.GET, node_id, 0)
        if reply is None:
            return True
        return msgspec.json.decode(reply.body, type=Node).status in ("down", "disconnected")

    async def _read(
        self, method: Method[Read, Answer], key: str, after_index: int
    ) -> Answer | None:
        async def read_with(token: str) -> Answer | None:
            options = QueryOptions(
                token=token, min_index=after_index, wait_ns=int(_WAIT_S * SECOND)
            )
            timeout_s = _CALL_TIMEOUT_S + (longest_wait_s(_WAIT_S) if after_index else 0)
            try:
                return await self._caller.call(
                    method, Read(id=key, options=options), timeout_s=timeout_s
                )
            except NotFoundError:
                return None

        node_id, secret = self._credentials()
        try:
            return await read_with(secret)
        except PermissionDeniedError:
            # Secrets stop working as tokens when a server is revoked, because it knows them.
            request = NodeIdentityRequest(node_id=node_id, secret_id=secret)
            identity = await self._caller.call(
                nodes.SIGN_IDENTITY, request, timeout_s=_CALL_TIMEOUT_S
            )
            return await read_with(identity.jwt)
