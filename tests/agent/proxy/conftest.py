"""Fixtures for tests of the proxy process."""

import asyncio
import shutil
import tempfile
from collections.abc import Iterator

import pytest

from tests.support.agent.proxy_world import Backend, World


@pytest.fixture
def world() -> Iterator[World]:
    directory = tempfile.mkdtemp(prefix="nomadpy-proxy-")
    try:
        world = World(directory)
        asyncio.run(world.client.ensure())
        yield world
    finally:
        # The process exits when its directory is removed.
        shutil.rmtree(directory, ignore_errors=True)


@pytest.fixture
def backends() -> Iterator[list[Backend]]:
    servers = [Backend(name) for name in "abc"]
    yield servers
    for server in servers:
        server.close()
