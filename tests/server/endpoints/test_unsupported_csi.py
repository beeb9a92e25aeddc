"""What a cluster has none of: CSI volumes and storage plugins."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import csi
from nomadpy.runtime.errors import DefiniteError, InvalidRequestError, NotFoundError
from tests.support.server.server_world import running


@pytest.mark.parametrize(
    ("method", "empty"),
    [
        (csi.LIST, []),
        (csi.LIST_PLUGINS, []),
        (csi.LIST_EXTERNAL, {"Volumes": [], "NextToken": ""}),
        (csi.LIST_SNAPSHOTS, {"Snapshots": [], "NextToken": ""}),
    ],
)
async def test_lists_are_empty_and_can_be_waited_for(method: Method[Any, Any], empty: Any) -> None:
    async with running() as world:
        answer = await world.read(method, "web")
        assert await world.get(method, "web") == empty
        assert (answer.index, answer.last_contact_ms, answer.known_leader) == (1, 0, True)
        loop = asyncio.get_running_loop()
        before_s = loop.time()
        await world.read(method, "web", min_index=answer.index, wait_ns=60_000_000_000)
        assert loop.time() - before_s >= 60
        with pytest.raises(InvalidRequestError):
            await world.read(method, filter="ID =")


async def test_reads_find_nothing_and_writes_say_what_to_use() -> None:
    async with running() as world:
        for method, text in ((csi.GET, "volume not found"), (csi.GET_PLUGIN, "plugin not found")):
            with pytest.raises(NotFoundError, match=text):
                await world.read(method, "x")
        for write in (csi.REGISTER, csi.UNPUBLISH):
            with pytest.raises(DefiniteError, match="use dynamic host volumes") as caught:
                await world.write(write, "x")
            assert caught.value.status == 501
