"""Streaming one server's log through another."""

import base64
import json
import logging
from collections.abc import Iterator

import pytest

from nomadpy.models.calls import MonitorRead
from nomadpy.rpc.methods import operator
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError
from tests.support.server.server_world import World, running


@pytest.fixture
def ring() -> Iterator[None]:
    root = logging.getLogger()
    root.addHandler(logs.ring)
    yield
    root.removeHandler(logs.ring)


async def first_text(world: World, server: str) -> str:
    request = MonitorRead(server_id=server)
    async with world.followers[0].server.open(operator.MONITOR, request) as stream:
        while True:
            frame = json.loads(await stream.receive() or b"")
            if frame:
                return base64.b64decode(frame["Data"]).decode()


@pytest.mark.usefixtures("ring")
async def test_a_server_is_named_by_its_id_its_name_or_as_the_leader() -> None:
    async with running(3) as world:
        logs.get("test").warning("something to read")
        settings = world.leader.server.settings
        for server in ("", settings.id, settings.name, settings.member_name, "leader"):
            assert "something to read" in await first_text(world, server)
        with pytest.raises(InvalidRequestError, match="unknown Nomad server none"):
            await first_text(world, "none")
        await world.until(lambda: not logs.ring.listeners, "readers to be gone")
