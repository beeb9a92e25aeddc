"""Sockets of a traffic class are served round-robin, and others immediately."""

import asyncio
import contextlib
import socket

import pytest

from nomadpy.runtime.event_loop.fair_selector import TrafficClass, assign

pytestmark = pytest.mark.real_time

BATCH_SIZE = TrafficClass.CLIENTS.value


@pytest.fixture
def readable():
    """A factory for sockets that stay readable."""
    with contextlib.ExitStack() as stack:

        def make():
            near, far = map(stack.enter_context, socket.socketpair())
            far.send(b"x")
            return near

        yield make


async def served(sockets, iterations, *, before_serving=lambda: None):
    """The sockets that each iteration of the event loop reports."""
    loop, batches = asyncio.get_running_loop(), [[]]
    for sock in sockets:
        loop.add_reader(sock, lambda ready_socket=sock: batches[-1].append(ready_socket))
    before_serving()
    for _ in range(iterations + 1):
        await asyncio.sleep(0)
        batches.append([])
    for sock in sockets:
        loop.remove_reader(sock)
    return batches[1:-1]


async def test_each_socket_of_a_busy_class_gets_its_turn_and_others_do_not_wait(readable):
    burst, other = [readable() for _ in range(3 * BATCH_SIZE)], readable()
    for sock in burst:
        assign(sock, TrafficClass.CLIENTS)
    batches = await served([*burst, other], 3)
    assert [(batch[0], len(batch)) for batch in batches] == [(other, 1 + BATCH_SIZE)] * 3
    assert {sock for batch in batches for sock in batch} == {*burst, other}


@pytest.mark.parametrize(
    ("traffic", "batch_size"), [(TrafficClass.CLIENTS, BATCH_SIZE), (None, 50)]
)
async def test_a_socket_changes_its_class_while_it_is_watched(readable, traffic, batch_size):
    burst = [readable() for _ in range(50)]
    for sock in burst:
        assign(sock, TrafficClass.HANDSHAKES)
    (batches,) = await served(
        burst, 1, before_serving=lambda: [assign(sock, traffic) for sock in burst]
    )
    assert len(batches) == batch_size


async def test_closed_descriptor_has_no_class(readable):
    closed = [socket.socket() for _ in range(20)]
    for sock in closed:
        assign(sock, TrafficClass.HANDSHAKES)
    for sock in closed:
        sock.close()
        assign(sock, TrafficClass.HANDSHAKES)
    (batches,) = await served([readable() for _ in range(10)], 1)
    assert len(batches) == 10


async def test_a_socket_of_a_class_reads_and_writes_more_than_its_buffers_hold():
    near, far = socket.socketpair()
    assign(near, TrafficClass.CLIENTS)
    reader, writer = await asyncio.open_connection(sock=near)
    far_reader, far_writer = await asyncio.open_connection(sock=far)
    data = bytes(range(256)) * 20_000
    for endpoint in (writer, far_writer):
        endpoint.write(data)
        endpoint.write_eof()
    assert await asyncio.gather(reader.read(), far_reader.read()) == [data, data]
    for endpoint in (writer, far_writer):
        endpoint.close()
        await endpoint.wait_closed()


async def test_stop_iteration_in_a_thread_reaches_the_caller_as_an_error():
    async with asyncio.timeout(30):
        with pytest.raises(RuntimeError, match="StopIteration"):
            await asyncio.to_thread(next, iter(()))


async def test_a_file_that_cannot_be_polled_is_rejected_and_leaves_its_descriptor_usable(readable):
    with open(__file__) as file, pytest.raises(PermissionError):
        asyncio.get_running_loop().add_reader(file, print)
    reusing = readable()
    assert await served([reusing], 1) == [[reusing]]
