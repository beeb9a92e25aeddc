"""The proxy avoids instances whose host is gone, and tells a dead peer from one that is only slow."""

import contextlib
import ctypes
import socket
import struct

import pytest

from nomadpy.agent.proxy.cooldowns import Cooldowns
from nomadpy.agent.proxy.relay import prepare
from nomadpy.agent.proxy.sockets.dead_peers import is_dead
from nomadpy.demo.client import until

SO_ATTACH_FILTER = 26


def test_one_connection_at_a_time_tests_an_instance_that_timed_out():
    now_s, attempts = 0.0, []
    cooldowns = Cooldowns(lambda: now_s)
    cooldowns.failed("lost", timed_out=True)
    for tick in range(1200):
        now_s = tick / 10
        if attempts and now_s == attempts[-1] + 3:
            cooldowns.failed("lost", timed_out=True)
        if "lost" not in cooldowns:
            cooldowns.chosen("lost")
            attempts.append(now_s)
    assert attempts == [5, 18, 41, 74, 107]
    cooldowns.connected("lost")
    assert "lost" not in cooldowns


def test_a_refused_connection_shows_that_the_host_is_up():
    now_s = 0.0
    cooldowns = Cooldowns(lambda: now_s)
    cooldowns.failed("a", timed_out=True)
    cooldowns.failed("a", timed_out=False)
    assert "a" in cooldowns
    now_s = 1.0
    cooldowns.chosen("a")
    assert "a" not in cooldowns


@pytest.fixture
def connection():
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as local,
    ):
        prepare(local)
        with server.accept()[0] as peer:
            yield local, peer


def fill(sock):
    with contextlib.suppress(BlockingIOError):
        while True:
            sock.send(bytes(1 << 16))


def drop_all_packets(sock):
    accept_nothing = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))
    program = struct.pack("HP", 1, ctypes.addressof(accept_nothing))
    sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, program)


@pytest.mark.real_time
def test_a_peer_that_does_not_read_is_alive_until_it_ignores_window_probes(connection):
    local, peer = connection
    assert local.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 0
    fill(local)

    def is_probing():
        fill(local)
        backoff = local.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 8)[4]
        return backoff >= 2

    until(is_probing, seconds=30, what="window probes")
    assert not is_dead(local, silent_s=0)
    drop_all_packets(peer)
    until(lambda: is_dead(local, silent_s=0), seconds=60, what="unanswered probes")


@pytest.mark.real_time
def test_a_peer_that_ignores_retransmissions_is_dead_after_the_limit(connection):
    local, peer = connection
    drop_all_packets(peer)
    local.send(b"x")
    until(lambda: is_dead(local, silent_s=0.5), seconds=30, what="retransmissions")
    assert not is_dead(local, silent_s=60)
