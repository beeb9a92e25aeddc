"""The relay's process, which runs inside an allocation's network namespace.

Its arguments are the namespace's path and inode. It reads an `Order` from each line of its input, and writes an `Event` on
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
from nomadpy.faults.relay import redirect
from nomadpy.faults.relay.connection import Connection, reset_on_close
from nomadpy.faults.relay.handshakes import Handshakes
from nomadpy.faults.relay.messages import Begin, Confirmed, Event, Flush, Order, Ready
from nomadpy.faults.relay.window import Window
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.event_loop.accept import accept_connection

MAX_CONNECTIONS = 1000
MAX_LINE_BYTES = 64 << 10


class _Relay:
    def __init__(self) -> None:
        self._handshakes = Handshakes(lambda: MAX_CONNECTIONS - len(self._connections))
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
                connecting = tasks.create_task(self._handshakes.run(), name="relay-handshakes")
                async for line in lines:
                    self._obey(msgspec.json.decode(line, type=Order))
                for task in (connecting, *accepting, *self._connections):
                    task.cancel()
        finally:
            for version in listeners:
                redirect.remove(version)

    def _obey(self, order: Order) -> None:
        if isinstance(order, Flush):
            listeners = len(redirect.listening_ports()) if order.with_listeners else None
            _emit(Confirmed(SystemClock.now_ns(), listeners))
            return
        self._window.released.set()
        if isinstance(order, Begin):
            self._window = Window(order, _emit)
            for task, connection in self._connections.items():
                if connection is not None and connection.is_held:
                    task.cancel()
            _emit(Confirmed(SystemClock.now_ns()))

    async def _accept(self, listener: socket.socket, tasks: asyncio.TaskGroup) -> None:
        while True:
            caller, _ = await accept_connection(listener)
            task = tasks.create_task(self._relay(caller), name="relay")
            self._connections[task] = None
            task.add_done_callback(self._connections.pop)

    async def _relay(self, caller: socket.socket) -> None:
        with caller:
            try:
                destination = redirect.original_destination(caller)
            except OSError:
                reset_on_close(caller)
                return
            if (callee := self._handshakes.claim(destination)) is None:
                reset_on_close(caller)
                return
            with callee:
                for end in (caller, callee):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                connection = Connection(caller, callee, destination, lambda: self._window)
                if task := asyncio.current_task():
                    self._connections[task] = connection
                await connection.run()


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
