"""Fixtures for tests of the proxy process."""

from __future__ import annotations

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
        made = World(directory)
        asyncio.run(made.client.ensure())
        yield made
    finally:
        # It ends with its directory.
        shutil.rmtree(directory, ignore_errors=True)


@pytest.fixture
def backends() -> Iterator[list[Backend]]:
    made = [Backend(name) for name in "abc"]
    yield made
    for one in made:
        one.close()
