"""Mutual TLS between the proxies of two nodes, for services restricted to certain jobs.

The two sides present the task certificates of the caller and the instance. After the handshake, the caller's proxy
sends one line with the allocation and the service. The peer replies `+` if the caller is authorized and the
instance accepts, or `-` otherwise. Data then flows in chunks, each with a four-byte big-endian length. TLS has no
half-close, but a client that has finished sending may still be waiting for a response, so a zero-length chunk
signals end of stream.
"""

import asyncio
import contextlib
import os
import socket
import ssl
from collections.abc import Callable, Mapping
from typing import Any

from nomadpy.agent.alloc_dir.safe_directories import pinned_file
from nomadpy.agent.proxy.listening import ACCEPTED_AT_ONCE, FULL, PAUSE_S
from nomadpy.agent.proxy.relay import End, Relay, prepare
from nomadpy.agent.proxy.secure import SecureEnd, step
from nomadpy.agent.proxy.stats import ServiceStats
from nomadpy.agent.proxy.table import Listener, Resident, ServiceKey, may_connect
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService
from nomadpy.runtime.event_loop.relay_selector import RelaySelector

CERTIFICATE = "secrets/task-cert.pem"
KEY = "secrets/task-key.pem"
BUNDLE = "secrets/task-ca.pem"
HANDSHAKE_S = 5.0
BACKLOG = 1024
_MAX_LINE = 1024
_YES = b"+\n"


class PeerError(OSError):
    """The peer proxy rejected the connection."""


class Certificates:
    """TLS contexts for task certificates, reloaded when a certificate is renewed."""

    def __init__(self) -> None:
        self._contexts: dict[tuple[str, bool], tuple[int, ssl.SSLContext]] = {}

    def context(self, resident: Resident, *, server: bool) -> ssl.SSLContext:
        """Return an allocation's TLS context. Raises OSError if no task has a certificate or its files are corrupt."""
        for directory in resident.secrets:
            path = os.path.join(directory, CERTIFICATE)
            try:
                changed = os.stat(path).st_mtime_ns
            except OSError:
                continue
            known = self._contexts.get((directory, server))
            if known is None or known[0] != changed:
                known = (changed, _context(directory, server=server))
                self._contexts[directory, server] = known
            return known[1]
        raise PeerError(f"no task in allocation {resident.alloc_id} has a certificate")

    def keep(self, residents: Mapping[str, Resident]) -> None:
        """Drop the contexts of removed allocations."""
        directories = {
            directory for resident in residents.values() for directory in resident.secrets
        }
        self._contexts = {
            key: entry for key, entry in self._contexts.items() if key[0] in directories
        }


def _context(directory: str, *, server: bool) -> ssl.SSLContext:
    kind = ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT
    context = ssl.SSLContext(kind)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # The certificate's URI is checked after the handshake instead.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    with (
        pinned_file(os.path.join(directory, BUNDLE), directory) as bundle,
        pinned_file(os.path.join(directory, CERTIFICATE), directory) as certificate,
        pinned_file(os.path.join(directory, KEY), directory) as key,
    ):
        context.load_verify_locations(bundle)
        # Without a password argument, OpenSSL would prompt on the terminal for an encrypted key.
        context.load_cert_chain(certificate, key, password=b"")
    return context


def identity_of(sock: ssl.SSLSocket) -> str:
    """Return the URI that identifies the peer's task."""
    certificate = sock.getpeercert() or {}
    names: Any = certificate.get("subjectAltName", ())
    return next((str(value) for kind, value in names if kind == "URI"), "")


async def call(
    certificates: Certificates,
    caller: Resident,
    service: ProxiedService,
    instance: ProxiedInstance,
    identity: str,
) -> ssl.SSLSocket:
    """Connect to an instance on another node. identity: the required prefix of its URI. Raises OSError or TimeoutError."""
    if not instance.via or not identity:
        raise PeerError("the instance's node does not advertise a proxy address")
    host, _, port = instance.via.rpartition(":")
    context = certificates.context(caller, server=False)
    async with asyncio.timeout(HANDSHAKE_S):
        tcp_socket = await _connect(host.strip("[]"), int(port))
        sock = context.wrap_socket(
            tcp_socket, do_handshake_on_connect=False, server_hostname=instance.alloc_id
        )
        try:
            await step(sock, sock.do_handshake)
            if not identity_of(sock).startswith(identity):
                raise PeerError("the peer is not the expected instance")
            line = f"{instance.alloc_id} {service.name}\n".encode()
            await step(sock, lambda: sock.send(line))
            # Read only the reply; anything after it belongs to the relayed connection.
            if await step(sock, lambda: sock.recv(len(_YES))) != _YES:
                raise PeerError("the instance's node refused the connection")
        except BaseException:
            sock.close()
            raise
    return sock


async def _connect(host: str, port: int) -> socket.socket:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    sock = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        prepare(sock)
        await asyncio.get_running_loop().sock_connect(sock, (host, port))
    except BaseException:
        sock.close()
        raise
    return sock


class Peers:
    """Accepts connections from other nodes' proxies and relays them to local instances."""

    def __init__(
        self,
        selector: RelaySelector,
        tasks: asyncio.TaskGroup,
        certificates: Certificates,
        residents: Callable[[], Mapping[str, Resident]],
        services: Callable[[ServiceKey], ProxiedService | None],
        dial: Callable[[Resident, int], socket.socket],
    ) -> None:
        """tasks: for handshakes. dial: connects to a port inside an allocation."""
        self._selector = selector
        self._tasks = tasks
        self._certificates = certificates
        self._residents = residents
        self._services = services
        self._dial = dial
        self._listening: socket.socket | None = None
        self._at: Listener | None = None
        self._context = self._server_context()
        self._stats = ServiceStats()
        self.problem = ""

    @property
    def open(self) -> int:
        """The number of open connections to local instances."""
        return self._stats.open

    def follow(self, wanted: Listener | None) -> None:
        """Switch to this listener. Any error is recorded in `fault`."""
        if wanted == self._at and not self.problem:
            return
        self.close()
        self._at, self.problem = wanted, ""
        if wanted is None:
            return
        try:
            self._listening = _listen(wanted)
        except OSError as error:
            self.problem = str(error)
            return
        self._resume_accepting()

    def close(self) -> None:
        """Stop accepting connections."""
        if self._listening is not None:
            asyncio.get_running_loop().remove_reader(self._listening)
            self._listening.close()
            self._listening = None

    def _server_context(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.verify_mode = ssl.CERT_REQUIRED

        def choose(
            connection: ssl.SSLObject | ssl.SSLSocket, name: str | None, _: ssl.SSLContext
        ) -> int | None:
            resident = self._residents().get(name or "")
            if resident is None:
                return ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME
            try:
                connection.context = self._certificates.context(resident, server=True)
            except OSError:
                return ssl.ALERT_DESCRIPTION_INTERNAL_ERROR
            return None

        context.sni_callback = choose
        return context

    def _resume_accepting(self) -> None:
        if self._listening is not None:
            asyncio.get_running_loop().add_reader(self._listening, self._accept, self._listening)

    def _accept(self, listening: socket.socket) -> None:
        for _ in range(ACCEPTED_AT_ONCE):
            try:
                tcp_socket, _ = listening.accept()
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno in FULL:
                    loop = asyncio.get_running_loop()
                    loop.remove_reader(listening)
                    loop.call_later(PAUSE_S, self._resume_accepting)
                    return
                # The peer has already disconnected.
                continue
            self._tasks.create_task(self._serve(tcp_socket), name="serve a peer")

    async def _serve(self, tcp_socket: socket.socket) -> None:
        upstream: socket.socket | None = None
        sock: socket.socket = tcp_socket
        try:
            prepare(tcp_socket)
            secure = sock = self._context.wrap_socket(
                tcp_socket, server_side=True, do_handshake_on_connect=False
            )
            async with asyncio.timeout(HANDSHAKE_S):
                await step(secure, secure.do_handshake)
                line = await _read_request_line(secure)
                upstream = self._dial_instance(line, identity_of(secure))
                await step(secure, lambda: secure.send(_YES))
        except OSError, ValueError:
            with contextlib.suppress(OSError):
                sock.send(b"-\n")
            for connection in (sock, upstream):
                if connection is not None:
                    connection.close()
            return
        self._stats.open += 1
        Relay(secure, upstream, self._selector, self._stats, self._ended, ends=(SecureEnd, End))

    def _ended(self) -> None:
        self._stats.open -= 1

    def _dial_instance(self, line: str, identity: str) -> socket.socket:
        """Connect to the instance that the peer requested. Raises OSError or ValueError."""
        alloc_id, name = line.split()
        resident = self._residents().get(alloc_id)
        if resident is None or not resident.ports.get(name):
            raise PeerError("instance not found")
        service = self._services((_namespace(resident.identity), name))
        if service is None or not may_connect(service, identity):
            raise PeerError("the caller is not allowed to connect")
        return self._dial(resident.serving(name), resident.ports[name])


async def _read_request_line(sock: ssl.SSLSocket) -> str:
    """The peer sends nothing after this line until it gets a reply. Raises OSError or ValueError."""
    line = b""
    while not line.endswith(b"\n"):
        data = await step(sock, lambda: sock.recv(_MAX_LINE))
        line += data
        if not data or len(line) > _MAX_LINE:
            raise PeerError("the peer did not request an instance")
    return line.decode()


def _listen(listener: Listener) -> socket.socket:
    family = socket.AF_INET6 if ":" in listener.address else socket.AF_INET
    sock = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        # The next process opens it before this one has closed it.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        sock.bind((listener.address, listener.port))
        sock.listen(BACKLOG)
    except BaseException:
        sock.close()
        raise
    return sock


def _namespace(identity: str) -> str:
    # spiffe://REGION.nomad/ns/NAMESPACE/job/JOB/, where the namespace is not escaped.
    return identity.split("/")[4]
