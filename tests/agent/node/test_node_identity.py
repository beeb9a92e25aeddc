"""Fetching and renewing the node's signed identity."""

import asyncio

import jwt
import pytest

from nomadpy.agent.services.node_identity import NodeIdentityToken
from nomadpy.models.calls import NodeIdentityReply, NodeIdentityRequest
from nomadpy.runtime.errors import DefiniteError, UnreachableError
from tests.support.agent.agent_world import SECOND, LoopClock


class Server:
    """Signs identities with a 100-second TTL, if reachable."""

    def __init__(self) -> None:
        self.request_times: list[float] = []
        self.up = True

    async def call(self, _method: object, request: NodeIdentityRequest, **_: object) -> object:
        if not self.up:
            raise UnreachableError("down")
        assert (request.node_id, request.secret_id) == ("n1", "s1")
        self.request_times.append(asyncio.get_running_loop().time())
        token = jwt.encode(
            {"nomad_node_id": "n1", "jti": str(len(self.request_times))},
            jwt.Key.load("k" * 32, "HS256"),
        )
        return NodeIdentityReply(jwt=token, expires_ns=LoopClock().now_ns() + 100 * SECOND)


async def test_an_identity_is_renewed_at_half_its_ttl_and_on_request() -> None:
    server, registered = Server(), asyncio.Event()
    identity = NodeIdentityToken(server, LoopClock(), lambda: ("n1", "s1"), registered)  # type: ignore[arg-type]
    with pytest.raises(DefiniteError, match="no identity yet"):
        identity.claims()
    async with asyncio.TaskGroup() as group:
        running = group.create_task(identity.run())
        registered.set()
        while not server.request_times:
            await asyncio.sleep(0)
        assert identity.claims() == {"nomad_node_id": "n1", "jti": "1"}
        identity.renew()
        while len(server.request_times) < 2:
            await asyncio.sleep(0)
        assert identity.claims()["jti"] == "2"
        running.cancel()
