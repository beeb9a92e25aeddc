"""A release's probes read the status of real servers, whatever they do with HEAD."""

import asyncio
from types import SimpleNamespace

import pytest

from nomadpy.agent.ingress.url_probes import probe_urls
from nomadpy.models.stacks.calls import UrlProbe

pytestmark = pytest.mark.real_time


async def test_a_server_that_sends_a_body_in_response_to_head_has_a_status():
    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 500 Error\r\nConnection: close\r\n\r\n<p>Error</p>")
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        url = f"http://localhost:{server.sockets[0].getsockname()[1]}/"
        reply = await probe_urls(
            lambda: SimpleNamespace(routes=[], http=[]), UrlProbe(node_id="n", urls=(url,))
        )
    assert set(reply.statuses[url]) == {500}
