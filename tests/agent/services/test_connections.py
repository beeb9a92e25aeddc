"""A task's outgoing connections, from the kernel's tables."""

import contextlib
import os
import socket

import pytest

from nomadpy.agent.services.listeners import peers_of

pytestmark = pytest.mark.real_time


def test_outgoing_connections_are_counted_by_peer_and_incoming_ones_are_not():
    with contextlib.ExitStack() as sockets:
        before = peers_of([os.getpid()])
        server = sockets.enter_context(socket.create_server(("127.0.0.1", 0)))
        for _ in range(3):
            sockets.enter_context(socket.create_connection(server.getsockname()))
            sockets.enter_context(server.accept()[0])
        assert peers_of([os.getpid()]) - before == {f"127.0.0.1:{server.getsockname()[1]}": 3}
