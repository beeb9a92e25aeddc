"""A burst of connections is accepted one at a time. Time is virtual, so only loop iterations end a pause."""

import asyncio
import contextlib
import socket

from nomadpy.runtime.event_loop.paced_socket import ITERATIONS_BETWEEN, LONGEST_PAUSE_S, paced


@contextlib.contextmanager
def pending_connections(size):
    with contextlib.ExitStack() as stack:
        listening = stack.enter_context(paced(socket.create_server(("127.0.0.1", 0))))
        for _ in range(size):
            stack.enter_context(socket.create_connection(listening.getsockname()))
        yield listening


async def test_other_tasks_run_many_times_between_two_connections():
    accepted, turns = [], 0

    def refuse(_reader, writer):
        accepted.append(turns)
        writer.close()

    with pending_connections(5) as listening:
        async with await asyncio.start_server(refuse, sock=listening):
            while len(accepted) < 5:
                turns += 1
                await asyncio.sleep(0)
    assert accepted[-1] - accepted[0] == 4 * ITERATIONS_BETWEEN


async def test_slow_iterations_do_not_prolong_the_pause():
    with pending_connections(2) as listening:
        listening.accept()[0].close()
        await asyncio.sleep(LONGEST_PAUSE_S)
        with listening.accept()[0] as second:
            assert second.getsockname() == listening.getsockname()
