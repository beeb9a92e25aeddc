"""Closing a listener while a connection arrives logs no error and leaks no socket."""

import asyncio
import contextlib
import socket

import pytest

from nomadpy.rpc.tls_network import TLSNetwork, split_address

pytestmark = pytest.mark.real_time


@pytest.mark.parametrize("iterations", range(4))
async def test_a_listener_closes_cleanly_while_a_connection_arrives(iterations):
    loop, errors = asyncio.get_running_loop(), []
    loop.set_exception_handler(lambda _, context: errors.append(context))

    async def serve(stream):
        raise AssertionError("the peer never authenticates")

    listening = await TLSNetwork(None).listen("127.0.0.1:0", serve)
    await asyncio.sleep(0)
    with socket.create_connection(split_address(listening.address), timeout=60) as peer:
        for _ in range(iterations):
            await asyncio.sleep(0)
        await listening.close()
        peer.setblocking(False)
        async with asyncio.timeout(60):
            with contextlib.suppress(ConnectionResetError):
                while await loop.sock_recv(peer, 1024):
                    pass
    assert errors == []
