"""The volume and plugin lists support blocking queries and filters."""

import asyncio

import pytest

from nomadpy.rpc.methods import csi
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from tests.support.server.csi_world import csi_world
from tests.support.server.server_world import body, running


@pytest.mark.parametrize("method", [csi.LIST, csi.LIST_PLUGINS])
async def test_an_empty_list_blocks_and_rejects_an_invalid_filter(method):
    async with running() as world:
        response = await world.read(method)
        assert body(response) == []
        assert (response.index, response.last_contact_ms, response.known_leader) == (1, 0, True)
        loop = asyncio.get_running_loop()
        before_s = loop.time()
        await world.read(method, min_index=response.index, wait_ns=60_000_000_000)
        assert loop.time() - before_s >= 60
        with pytest.raises(InvalidRequestError):
            await world.read(method, filter="ID =")


async def test_a_new_volume_ends_a_blocking_query():
    async with csi_world(1) as w:
        index = (await w.world.read(csi.LIST)).index
        waiting = w.world.read(csi.LIST, min_index=index, wait_ns=300_000_000_000)
        response, _ = await asyncio.wait_for(asyncio.gather(waiting, w.create("db")), 60)
        assert [row["ID"] for row in body(response)] == ["db"]


async def test_unknown_volumes_and_plugins_are_not_found():
    async with running() as world:
        for method, text in ((csi.GET, "volume not found"), (csi.GET_PLUGIN, "plugin not found")):
            with pytest.raises(NotFoundError, match=text):
                await world.read(method, "x")
