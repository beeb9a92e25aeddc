"""How a server collects the requests in progress for the nodes whose allocations are stopping."""

import asyncio
import contextlib

import pytest

from nomadpy.models.network.requests import (
    InProgress,
    InProgressRequest,
    InstanceRequests,
    NodeInProgress,
)
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import requests
from nomadpy.runtime.errors import DefiniteError, NomadError
from tests.support.server.server_world import running

BUSY = InstanceRequests(unfinished=1)


async def test_callers_share_rounds_and_learn_which_nodes_are_busy_or_unreachable():
    rounds = []

    async def busy(_context, request):
        rounds.append(request.alloc_ids)
        await asyncio.sleep(0.1)
        return NodeInProgress(allocs={"a0": BUSY} if "a0" in request.alloc_ids else {})

    async def idle(_context, _request):
        return NodeInProgress()

    async def broken(_context, _request):
        raise DefiniteError("HAProxy is not responding")

    async with running(3) as world, contextlib.AsyncExitStack() as stack:
        nodes = {}
        for name, handler in {"busy": busy, "broken": broken, "idle": idle}.items():
            node = nodes[name] = await world.node(f"n{len(nodes)}")
            await node.register()
            await world.caught_up()
            dispatcher = Dispatcher()
            dispatcher.register(requests.CLIENT_IN_PROGRESS, handler)
            addresses = [server.address for server in world.servers]
            await stack.enter_async_context(node.attached(dispatcher, *addresses))

        async def query(alloc_id, secret_id=nodes["idle"].node.secret_id, **fields):
            request = InProgressRequest(
                node_id=nodes["idle"].id, secret_id=secret_id, alloc_id=alloc_id, **fields
            )
            return await world.call(requests.IN_PROGRESS, request, at=world.followers[0])

        first, *others = await asyncio.gather(*(query(f"a{number}") for number in range(20)))
        unreachable = (nodes["broken"].id,)
        assert first == InProgress(nodes={nodes["busy"].id: BUSY}, unreachable=unreachable)
        assert others == [InProgress(unreachable=unreachable)] * 19
        assert len(rounds) == 2

        assert await query("a0", node_ids=(nodes["idle"].id,)) == InProgress()
        with pytest.raises(NomadError, match=r"(?i)secret|denied"):
            await query("a0", secret_id="wrong")
