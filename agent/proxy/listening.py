"""Open service listeners, hand them over to a new process, and report the ones that failed to open."""

import asyncio
import contextlib
import errno
import os
import socket
from collections.abc import Callable, Mapping
from typing import Protocol

from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.agent.proxy.table import Listener, ServiceKey, changes
from nomadpy.runtime.descriptors import open_fd
from nomadpy.runtime.network.interface_filter import accept_only_from

BACKLOG = 4096
ACCEPTED_AT_ONCE = 64
PAUSE_S = 0.1
"""How long to stop accepting connections after running out of file descriptors."""
_NO_IPV6 = (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL)
FULL = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)
"""The errors that `accept` raises when resources are exhausted."""

Accept = Callable[[ServiceKey, socket.socket, Listener, str], None]


class Datagrams(Protocol):
    """The reader of a UDP socket."""

    def close(self) -> None:
        """Stop reading. The socket stays open."""
        ...


ServeDatagrams = Callable[[socket.socket, Callable[[], ServiceKey], Listener], Datagrams]
"""Serves a UDP socket. The port may later be reassigned to another service."""


class Listening:
    """The listeners of the process."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, accept: Accept, datagrams: ServeDatagrams
    ) -> None:
        """accept: called with each connection, its service key, its listener and its source address."""
        self._serve_datagrams = datagrams
        self._datagrams: dict[Listener, Datagrams] = {}
        self._loop = loop
        self._accept = accept
        self._desired: Mapping[Listener, ServiceKey] = {}
        self._sockets: dict[Listener, socket.socket] = {}
        self._handed_over: dict[Listener, socket.socket] = {}
        self._gateways: tuple[str, ...] = ()
        self._interfaces: tuple[int, ...] = ()
        self.problems: dict[Listener, str] = {}

    def confine(self, gateways: tuple[str, ...], interfaces: tuple[int, ...]) -> None:
        """Keep other hosts from routing to the listeners on these addresses; see Table. Call `follow` next."""
        if (gateways, interfaces) == (self._gateways, self._interfaces):
            return
        self._gateways, self._interfaces = gateways, interfaces
        for listener, sock in list(self._sockets.items()):
            try:
                self._filter(listener, sock)
            except OSError:
                # `follow` reopens it or reports the error.
                self._close(listener)

    def _filter(self, listener: Listener, sock: socket.socket) -> None:
        if not listener.inside and listener.address in self._gateways:
            accept_only_from(sock, self._interfaces)

    def adopt(
        self, sockets: Mapping[Listener, socket.socket], wanted: Mapping[Listener, ServiceKey]
    ) -> None:
        """Take over sockets that another process has opened for these services."""
        self._desired = wanted
        for listener, sock in sockets.items():
            self._serve(listener, sock)

    def follow(self, wanted: Mapping[Listener, ServiceKey]) -> None:
        """Open and close listeners to match `wanted`. Failures are recorded in `faults` and retried by the next call."""
        self._desired = wanted
        closed, opened = changes(self._sockets, wanted)
        for listener in closed:
            self._close(listener)
        self.problems = {}
        for listener in opened:
            try:
                self._serve(listener, _listen(listener, self._filter))
            except OSError as error:
                if ":" not in listener.address or error.errno not in _NO_IPV6:
                    self.problems[listener] = _reason(error)

    def open(self) -> list[Listener]:
        """The listeners that are currently open."""
        return list(self._sockets)

    def hand_over(self) -> dict[Listener, socket.socket]:
        """Stop accepting, and return the sockets so that another process can continue serving them."""
        for listener, sock in self._sockets.items():
            self._stop_reading(listener, sock)
        self._handed_over, self._sockets = self._sockets, {}
        return self._handed_over

    def resume(self) -> None:
        """Resume accepting after a failed handover."""
        self.adopt(self._handed_over, self._desired)

    def _serve(self, listener: Listener, sock: socket.socket) -> None:
        sock.setblocking(False)
        self._sockets[listener] = sock
        if listener.protocol == "udp":
            self._datagrams[listener] = self._serve_datagrams(
                sock, lambda: self._desired[listener], listener
            )
            return
        self._loop.add_reader(sock, self._accept_from, listener, sock)

    def _accept_from(self, listener: Listener, sock: socket.socket) -> None:
        for _ in range(ACCEPTED_AT_ONCE):
            try:
                client, address = sock.accept()
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno in FULL:
                    self._loop.remove_reader(sock)
                    self._loop.call_later(PAUSE_S, self._resume, listener, sock)
                    return
                # The client has already disconnected.
                continue
            self._accept(self._desired[listener], client, listener, address[0] if address else "")

    def _resume(self, listener: Listener, sock: socket.socket) -> None:
        if self._sockets.get(listener) is sock:
            self._loop.add_reader(sock, self._accept_from, listener, sock)

    def _close(self, listener: Listener) -> None:
        sock = self._sockets.pop(listener)
        self._stop_reading(listener, sock)
        sock.close()
        if listener.protocol == "unix":
            with contextlib.suppress(OSError):
                os.unlink(listener.address)

    def _stop_reading(self, listener: Listener, sock: socket.socket) -> None:
        if listener.protocol == "udp":
            self._datagrams.pop(listener).close()
        else:
            self._loop.remove_reader(sock)


def _listen(
    listener: Listener, before_bind: Callable[[Listener, socket.socket], None]
) -> socket.socket:
    if listener.protocol == "unix":
        return _listen_unix(listener.address)
    family = socket.AF_INET6 if ":" in listener.address else socket.AF_INET
    stream = listener.protocol == "tcp"
    kind = socket.SOCK_STREAM if stream else socket.SOCK_DGRAM
    sock = socket_in(listener.inside, family, kind | socket.SOCK_NONBLOCK)
    try:
        if stream:
            # Ignore connections in TIME_WAIT.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        before_bind(listener, sock)
        sock.bind((listener.address, listener.port))
        if stream:
            sock.listen(BACKLOG)
    except BaseException:
        sock.close()
        raise
    return sock


def _listen_unix(path: str) -> socket.socket:
    """Listen for HAProxy's unprivileged workers. A directory above `path` keeps other users out."""
    directory, name = os.path.split(path)
    with open_fd(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC) as dir_fd:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
        # A socket path is limited to 107 bytes, and the data directory's path may be longer.
        sock = socket.create_server(
            f"/proc/self/fd/{dir_fd}/{name}", family=socket.AF_UNIX, backlog=BACKLOG
        )
    os.chmod(path, 0o666)  # noqa: S103
    return sock


def _reason(error: OSError) -> str:
    if error.errno == errno.EADDRINUSE:
        return "another process on the node is using this port"
    return os.strerror(error.errno or 0)
