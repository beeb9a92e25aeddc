"""The relay's process, which runs inside an allocation's network namespace.

Its arguments are the namespace's path and inode. It reads a `Begin` from each line of its input, and writes an `Event` on
each line of its output. It removes its rules and exits when its input closes, so also when the agent dies.
"""

import asyncio
import contextlib
import os
import resource
import signal
import socket
import sys

import msgspec

from nomadpy.agent.resets.sockets import abort
from nomadpy.faults.injector.namespaces import enter_namespace, ip_versions
from nomadpy.faults.injector.packet_queue import PacketQueue
from nomadpy.faults.relay import redirect
from nomadpy.faults.relay.connection import Connection, reset_on_close
from nomadpy.faults.relay.messages import Begin, Begun, Event, Ready
from nomadpy.faults.relay.window import Window
from nomadpy.runtime.event_loop.accept import accept_connection

MAX_CONNECTIONS = 1000
MAX_LINE_BYTES = 64 << 10
_CONNECT_S = 60.0


class _Relay:
    def __init__(self) -> None:
        self._queue = PacketQueue(redirect.QUEUE)
        self._window = Window(Begin(window=0), _emit)
        self._connections: dict[asyncio.Task[None], Connection | None] = {}

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        lines = asyncio.StreamReader(MAX_LINE_BYTES)
        pipe, _ = await loop.connect_read_pipe(
            lambda: asyncio.StreamReaderProtocol(lines), sys.stdin
        )
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            loop.add_signal_handler(number, pipe.close)
        loop.add_reader(self._queue, self._mark_packets)
        listeners = {version: _listen(version) for version in ip_versions()}
        try:
            async with asyncio.TaskGroup() as tasks:
                accepting = [
                    tasks.create_task(self._accept(listener, tasks), name="relay-accept")
                    for listener in listeners.values()
                ]
                for version, listener in listeners.items():
                    redirect.install(version, listener.getsockname()[1])
                # The queue has not been read yet, so no established connection passes through the relay.
                bypassing = redirect.outgoing_connections()
                for connection in bypassing:
                    abort(connection)
                _emit(Ready(reset=len(bypassing)))
                async for line in lines:
                    self._begin(msgspec.json.decode(line, type=Begin))
                for task in (*accepting, *self._connections):
                    task.cancel()
        finally:
            for version in listeners:
                redirect.remove(version)

    def _begin(self, begin: Begin) -> None:
        self._window = Window(begin, _emit)
        for task, connection in self._connections.items():
            if connection is not None and connection.is_held:
                task.cancel()
        _emit(Begun(begin.window, len(redirect.listening_ports())))

    def _mark_packets(self) -> None:
        for packet in self._queue.arrived():
            self._queue.decide(packet, accept=True, mark=redirect.REDIRECT_MARK)

    async def _accept(self, listener: socket.socket, tasks: asyncio.TaskGroup) -> None:
        while True:
            caller, _ = await accept_connection(listener)
            if len(self._connections) >= MAX_CONNECTIONS:
                reset_on_close(caller)
                caller.close()
                continue
            task = tasks.create_task(self._relay(caller), name="relay")
            self._connections[task] = None
            task.add_done_callback(self._connections.pop)

    async def _relay(self, caller: socket.socket) -> None:
        with caller, socket.socket(caller.family) as callee:
            try:
                destination = await _connect(caller, callee)
            except OSError:
                reset_on_close(caller)
                return
            connection = Connection(caller, callee, destination, lambda: self._window)
            if task := asyncio.current_task():
                self._connections[task] = connection
            await connection.run()


async def _connect(caller: socket.socket, callee: socket.socket) -> tuple[str, int]:
    """Connect from the allocation's own address, so that its network policy applies. Raises OSError."""
    destination = redirect.original_destination(caller)
    if destination == caller.getsockname()[:2]:
        raise ConnectionRefusedError("a task connected to the relay itself")
    callee.setblocking(False)
    callee.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, redirect.OWN_MARK)
    for end in (caller, callee):
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    async with asyncio.timeout(_CONNECT_S):
        await asyncio.get_running_loop().sock_connect(callee, destination)
    return destination


def _listen(ip_version: int) -> socket.socket:
    if ip_version == 4:
        listener = socket.create_server(("127.0.0.1", 0), backlog=MAX_CONNECTIONS)
    else:
        listener = socket.create_server(("::1", 0), family=socket.AF_INET6, backlog=MAX_CONNECTIONS)
    listener.setblocking(False)
    return listener


def _emit(event: Event) -> None:
    with contextlib.suppress(BrokenPipeError):
        os.write(sys.stdout.fileno(), msgspec.json.encode(event) + b"\n")


def _main() -> None:
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(3 * MAX_CONNECTIONS, hard_limit), hard_limit))
    reason = None
    try:
        enter_namespace(sys.argv[1], int(sys.argv[2]))
        asyncio.run(_Relay().run())
    except* (OSError, ValueError) as errors:
        reason = " ".join(str(errors.exceptions[0]).split())
    sys.exit(reason)


if __name__ == "__main__":
    _main()
