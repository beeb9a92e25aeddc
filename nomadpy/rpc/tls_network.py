"""The real network: mutual TLS over TCP, or plain TCP on loopback for development.

A peer without a certificate from our CA is rejected by the TLS layer and logged, before any of our parsers sees its data.
`reload` replaces certificates without a restart. Without TLS, each side states its identity in a first line, and only loopback
addresses are allowed.
"""

import asyncio
import contextlib
import functools
import ipaddress
import os
import socket
import ssl
from collections.abc import Callable, Collection, Coroutine, Iterator
from typing import Any

from nomadpy.pki.roles import FEDERATED, Identity, admitted, common_name, parse_common_name
from nomadpy.pki.tls import (
    RPC_MINIMUM,
    TLSMaterial,
    peer_identity,
    rpc_client_context,
    rpc_server_context,
)
from nomadpy.rpc.network import Accept
from nomadpy.rpc.rejection_log import Refusals
from nomadpy.rpc.tls_stream import TransportStream
from nomadpy.runtime import logs
from nomadpy.runtime.errors import (
    AddressError,
    ConfigError,
    NomadError,
    PermissionDeniedError,
    UnreachableError,
)
from nomadpy.runtime.event_loop import fair_selector
from nomadpy.runtime.event_loop.accept import accept_connection
from nomadpy.runtime.event_loop.first_success import first_success
from nomadpy.runtime.event_loop.paced_socket import paced
from nomadpy.runtime.event_loop.resolver import Addresses, Lookups
from nomadpy.runtime.event_loop.task_owner import Tasks
from nomadpy.runtime.network.peer_user import is_peer_among

log = logs.get(__name__)

HANDSHAKE_TIMEOUT_S = 5.0
HEAD_START_S = 0.25
"""The delay before also trying a host's next address."""
SHUTDOWN_TIMEOUT_S = 2.0
BACKLOG = 1024

# Limits on concurrent unauthenticated handshakes. One host cannot use every slot.
MAX_HANDSHAKES = 512
MAX_HANDSHAKES_PER_HOST = 128

_CLAIM = b"nomadpy without tls: "
_CLAIM_LIMIT = 128

Prove = Callable[[socket.socket, str], Coroutine[Any, Any, TransportStream | None]]
"""Turns an accepted socket and its address into an authenticated stream, or None if it is rejected."""


class TLSNetwork:
    """Opens and accepts this agent's streams (rpc.network.Network)."""

    def __init__(
        self,
        tls: TLSMaterial | None,
        *,
        role: str = "server",
        region: str = "global",
        federated: Collection[str] = (),
        minimum: str = RPC_MINIMUM,
        handshake_timeout_s: float = HANDSHAKE_TIMEOUT_S,
        prepare: Callable[[socket.socket, str], None] | None = None,
        local_users: Collection[int] = (),
    ) -> None:
        """If `tls` is None, use plain TCP on loopback and claim `role` and `region`. Otherwise, they come from the
        certificate.

        minimum: tls12 | tls13. prepare: called with each outgoing socket and the peer's host before connecting.
        federated: the other regions whose servers may connect and be dialed. Raises ConfigError if the TLS files are
        unusable. local_users: if there are any, plain connections must come from these UIDs.
        """
        self._local_users = local_users
        self._minimum = minimum
        self._federated = federated
        self._prepare = prepare
        self._timeout_s = handshake_timeout_s
        self._rejections = Refusals()
        self._handshakes: dict[str, int] = {}
        self._lookups = Lookups()
        self._tls = tls
        self._server_context: ssl.SSLContext | None = None
        self._client_context: ssl.SSLContext | None = None
        self._federated_context: ssl.SSLContext | None = None
        self.identity = Identity(role=role, region=region, name=common_name(role, region))
        if tls is not None:
            self.reload(tls)

    @property
    def refused(self) -> int:
        """The number of connections rejected since startup."""
        return self._rejections.count

    def reload(self, tls: TLSMaterial | None = None) -> None:
        """Use new certificates for future connections. Existing connections stay open.

        If `tls` is None, reread the same files. Raises ConfigError, in which case the old certificates stay in use.
        """
        if self._tls is None and tls is None:
            return
        material = tls if tls is not None else self._require_tls().read_again()
        server = rpc_server_context(material, self._minimum)
        client = rpc_client_context(material, self._minimum)
        federated = rpc_client_context(material, self._minimum)
        # The region at an address is not known before the handshake; `_check_peer` checks the name after it.
        federated.check_hostname = False
        self._federated_context = federated
        self._tls, self._server_context, self._client_context = material, server, client
        self.identity = material.identity

    async def dial(self, address: str, *, role: str) -> TransportStream:
        """Connect to host:port, and require the peer to prove `role` and our region, or to be FEDERATED.

        Raises UnreachableError if the connection fails, or PermissionDeniedError if the peer has the wrong identity.
        """
        host, port = split_address(address)
        try:
            async with asyncio.timeout(self._timeout_s):
                resolved = await self._resolve(host, port, passive=False)
                return await self._dial(address, resolved, role)
        except TimeoutError as cause:
            reason = (
                "its name could not be resolved"
                if self._lookups.is_under_way(host, port)
                else "no response"
            )
            raise UnreachableError(
                f"{address}: {reason} within {self._timeout_s:g} seconds"
            ) from cause
        except OSError as cause:
            raise UnreachableError(f"{address}: {_reason(cause)}") from cause

    async def listen(self, address: str, accept: Accept) -> ListeningSocket:
        """Serve host:port (port 0: any); `accept` runs once for each authenticated stream.

        Raises ConfigError when the address cannot be bound, or is not loopback and there is no TLS.
        """
        host, port = split_address(address)
        try:
            resolved = await self._resolve(host, port, passive=True)
        except OSError as cause:
            raise ConfigError(f"cannot listen on {address}: {_reason(cause)}") from cause
        family, sockaddr = resolved[0]
        # Accepted sockets inherit the protocol, without which asyncio does not set TCP_NODELAY.
        sock = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
        try:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.bind(sockaddr)
            sock.listen(BACKLOG)
            sock.setblocking(False)
        except OSError as cause:
            sock.close()
            raise ConfigError(
                f"cannot listen on {address}: {_reason(cause)}; "
                "choose another address or port (ports.rpc, addresses.rpc)"
            ) from cause
        return ListeningSocket(sock, self._admit, accept)

    async def _admit(self, connection: socket.socket, address: str) -> TransportStream | None:
        users = self._local_users
        if self._tls is None and users and not is_peer_among(connection, users):
            connection.close()
            return None
        return await self._authenticate(connection, address)

    # -- outgoing ------------------------------------------------------------------------------------------

    async def _dial(self, address: str, resolved: Addresses, role: str) -> TransportStream:
        """Connect to the first address that proves `role`. A host that is down must not block the others."""
        if len(resolved) == 1:
            return await self._open(address, resolved[0][1], role)
        attempts = [
            functools.partial(self._open, address, sockaddr, role) for _family, sockaddr in resolved
        ]
        head_start_s = min(HEAD_START_S, self._timeout_s / 2 / len(attempts))
        opened = await first_success(
            attempts, head_start_s=head_start_s, discard=TransportStream.abort
        )
        if isinstance(opened, TransportStream):
            return opened
        reasons = "; ".join(
            f"{_address_text(sockaddr)}: {error.message.removeprefix(f'{address}: ')}"
            for (_family, sockaddr), error in zip(resolved, opened, strict=True)
        )
        rejected = any(isinstance(error, PermissionDeniedError) for error in opened)
        kind = PermissionDeniedError if rejected else UnreachableError
        raise kind(f"{address}: cannot connect to any of its addresses ({reasons})")

    async def _open(self, address: str, target: tuple[str, int], role: str) -> TransportStream:
        """Connect to one address and verify the peer's role. Raises the same errors as `dial`."""
        stream = TransportStream(address, paused=self._client_context is not None)
        context, name = self._federated_context, "server.nomad"
        if role != FEDERATED:
            context, name = self._client_context, common_name(role, self.identity.region)
        proven = False
        try:
            await self._connect(stream, target)
            if context is not None:
                await self._secure(stream, context, server_hostname=name)
            else:
                await self._introduce(stream)
            self._check_peer(stream, role)
            proven = True
        except ssl.SSLCertVerificationError as cause:
            expected = "a server" if role == FEDERATED else name
            raise PermissionDeniedError(
                f"{address} failed verification as {expected}: {cause.verify_message}"
            ) from cause
        except OSError as cause:
            raise UnreachableError(f"{address}: {_reason(cause)}") from cause
        except ValueError as cause:
            # Python raises this for certificate names that are not valid text.
            raise PermissionDeniedError(f"{address}: unreadable certificate: {cause}") from cause
        finally:
            if not proven:
                stream.abort()
        return stream

    async def _connect(self, stream: TransportStream, target: tuple[str, int]) -> None:
        loop = asyncio.get_running_loop()
        if self._prepare is None:
            await loop.create_connection(lambda: stream, *target)
            return
        family = socket.AF_INET6 if ":" in target[0] else socket.AF_INET
        # asyncio sets TCP_NODELAY only on sockets that name their protocol.
        connection = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
        try:
            connection.setblocking(False)
            self._prepare(connection, target[0])
            await loop.sock_connect(connection, target)
        except BaseException:
            connection.close()
            raise
        await loop.create_connection(lambda: stream, sock=connection)

    def _check_peer(self, stream: TransportStream, role: str | None) -> None:
        peer = stream.peer = admitted(stream.peer, self.identity.region, self._federated)
        if role is not None and peer.role != role:
            raise PermissionDeniedError(f"the peer is {peer.name}, not a {role}")

    # -- incoming ------------------------------------------------------------------------------------------

    async def _authenticate(
        self, connection: socket.socket, address: str
    ) -> TransportStream | None:
        """Authenticate an incoming connection. If it is rejected, log the reason and return None."""
        stream = TransportStream(address, paused=self._server_context is not None)
        try:
            with self._handshake_slot(address):
                async with asyncio.timeout(self._timeout_s):
                    await self._handshake(stream, connection)
            self._check_peer(stream, None)
        except (OSError, ValueError, NomadError) as error:
            stream.abort()
            self._rejections.report(address, _reason(error), asyncio.get_running_loop().time())
            return None
        except BaseException:
            stream.abort()
            raise
        finally:
            if not stream.connected:
                connection.close()
        return stream

    async def _handshake(self, stream: TransportStream, connection: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        context = self._server_context
        await loop.connect_accepted_socket(lambda: stream, connection)
        if context is not None:
            await self._secure(stream, context)
        else:
            await self._introduce(stream)

    @contextlib.contextmanager
    def _handshake_slot(self, address: str) -> Iterator[None]:
        host = address.rpartition(":")[0]
        host_handshakes = self._handshakes.get(host, 0)
        if (
            host_handshakes >= MAX_HANDSHAKES_PER_HOST
            or sum(self._handshakes.values()) >= MAX_HANDSHAKES
        ):
            raise PermissionDeniedError("too many concurrent handshakes")
        self._handshakes[host] = host_handshakes + 1
        try:
            yield
        finally:
            self._handshakes[host] -= 1
            if not self._handshakes[host]:
                del self._handshakes[host]

    # -- shared --------------------------------------------------------------------------------------------

    async def _secure(
        self,
        stream: TransportStream,
        context: ssl.SSLContext,
        *,
        server_hostname: str | None = None,
    ) -> None:
        loop = asyncio.get_running_loop()
        transport = await loop.start_tls(
            stream.raw,
            stream,
            context,
            server_side=server_hostname is None,
            server_hostname=server_hostname,
            ssl_handshake_timeout=self._timeout_s,
            ssl_shutdown_timeout=SHUTDOWN_TIMEOUT_S,
        )
        if transport is None:
            raise ConnectionResetError("the connection closed during the handshake")
        stream.secured(transport)
        stream.peer = peer_identity(transport.get_extra_info("ssl_object"))

    async def _introduce(self, stream: TransportStream) -> None:
        """Exchange self-reported identities, one line each. Used without TLS."""
        stream.write(_CLAIM + self.identity.name.encode() + b"\n")
        line = bytearray()
        while not line.endswith(b"\n"):
            byte = await stream.read(1)
            line += byte
            if not byte or len(line) > _CLAIM_LIMIT or not _CLAIM.startswith(line[: len(_CLAIM)]):
                raise PermissionDeniedError(
                    "unexpected data on a plaintext connection; check whether the peer has TLS enabled"
                )
        stream.peer = parse_common_name(line[len(_CLAIM) : -1].decode("ascii", "replace"))

    async def _resolve(self, host: str, port: int, *, passive: bool) -> Addresses:
        """Addresses of a host, as (family, sockaddr). Without TLS all of them must be loopback."""
        if (family := _literal_family(host)) is not None:
            addresses: Addresses = [(family, (host, port))]
        else:
            try:
                addresses = await self._lookups.find(host, port, passive=passive)
            except ValueError as cause:
                raise AddressError(
                    f"{host}:{port}: {host!r} is not a valid host name ({cause}); correct the address"
                ) from cause
        if self._tls is None:
            for _family, (address, _port) in addresses:
                if not ipaddress.ip_address(address.partition("%")[0]).is_loopback:
                    raise ConfigError(
                        f"{host}:{port} is not a loopback address, and TLS is not configured: set ca_file, "
                        "cert_file and key_file in the tls block"
                    )
        return addresses

    def _require_tls(self) -> TLSMaterial:
        assert self._tls is not None
        return self._tls


class ListeningSocket:
    """An open port (rpc.network.Listening)."""

    def __init__(self, sock: socket.socket, prove: Prove, accept: Accept) -> None:
        self._socket = paced(sock)
        self._authenticate = prove
        self._serve = accept
        self._streams = Tasks()
        self._handshake_tasks = Tasks()
        self.address = _address_text(self._socket.getsockname())
        self._handshake_tasks.start(self._accept(), name=f"accept {self.address}")

    async def close(self) -> None:
        """Stop accepting connections and cancel pending handshakes. Existing streams stay open."""
        await self._handshake_tasks.close()
        self._socket.close()

    async def _accept(self) -> None:
        while True:
            try:
                connection, peer = await accept_connection(self._socket)
            except OSError as error:
                # Usually out of file descriptors. Pending connections stay in the backlog until the retry.
                log.error(
                    "failed to accept a connection", address=self.address, error=_reason(error)
                )
                await asyncio.sleep(0.5)
                continue
            address = _address_text(peer)
            admission = self._handshake_tasks.start(
                self._admit(connection, address), name=f"handshake {address}"
            )
            # A task that is canceled before it starts runs none of its code, so it would not close the socket.
            admission.add_done_callback(functools.partial(_close_if_cancelled, connection))

    async def _admit(self, connection: socket.socket, address: str) -> None:
        stream = await self._authenticate(connection, address)
        if stream is not None:
            fair_selector.assign(connection, None)
            self._streams.start(self._run(stream), name=f"serve {address}")

    async def _run(self, stream: TransportStream) -> None:
        try:
            await self._serve(stream)
        except Exception:
            log.exception(
                "failed to serve a connection", address=stream.peer_address, peer=stream.peer.name
            )
            stream.abort()
        finally:
            stream.close()


def _close_if_cancelled(connection: socket.socket, admission: asyncio.Task[None]) -> None:
    if admission.cancelled():
        connection.close()


def split_address(address: str) -> tuple[str, int]:
    """Split `host:port` or `[v6]:port`. Raises AddressError."""
    host, colon, port = address.rpartition(":")
    if not colon or not port.isascii() or not port.isdigit() or int(port) > 65535:
        raise AddressError(f"{address!r} is not host:port")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise AddressError(f"{address!r} is not host:port; write an IPv6 address as [host]:port")
    return host, int(port)


def _literal_family(host: str) -> int | None:
    """Return the address family of an IP address, or None for a name that needs a DNS lookup."""
    try:
        version = ipaddress.ip_address(host).version
    except ValueError:
        return None
    return int(socket.AF_INET if version == 4 else socket.AF_INET6)


def _address_text(sockaddr: tuple[str, int]) -> str:
    host, port = sockaddr[:2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _reason(error: BaseException) -> str:
    """Return the OpenSSL or OS error message, without its file and line."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"certificate refused: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        return (error.reason or str(error)).replace("_", " ").lower()
    if isinstance(error, TimeoutError):
        return "the handshake timed out"
    if isinstance(error, ConnectionResetError):
        return "connection closed by the peer"
    if isinstance(error, OSError) and error.strerror:
        # asyncio replaces the reason with "Connect call failed" and the address.
        number = error.errno or 0
        return os.strerror(number) if number > 0 else error.strerror
    return str(error) or type(error).__name__
