"""Enforce the cluster's trust bundle: reject peers that TLS alone would accept, and close their open connections.

Revoked certificates are always rejected. While the CA key may be in the wrong hands, a valid signature proves nothing,
so the bundle then lists the only keys that may open RPC and Raft connections.
"""

import asyncio
import weakref
from collections.abc import Callable

import msgspec
from cryptography import x509

from nomadpy.models.cluster.trust import TrustBundle
from nomadpy.pki.certificate_authority import UNREADABLE
from nomadpy.pki.certificate_ids import ids_of
from nomadpy.pki.roles import FEDERATED, Identity
from nomadpy.rpc.network import Accept, ByteStream, Listening, Network
from nomadpy.rpc.rejection_log import Refusals
from nomadpy.runtime import logs
from nomadpy.runtime.errors import UnreachableError

log = logs.get(__name__)

REVOKED = "its certificate has been revoked"
UNKNOWN_KEY = (
    "only agents that the cluster already knows may connect until the CA has been rotated; "
    "add new ones with `nomadpy cluster join`"
)


class PeerGate:
    """The newest trust bundle that this agent has seen."""

    def __init__(self) -> None:
        self.bundle = TrustBundle()
        self._listeners: list[Callable[[], None]] = []

    def subscribe(self, listener: Callable[[], None]) -> None:
        """Call `listener` after each change. It must not raise."""
        self._listeners.append(listener)

    def update(self, offered: TrustBundle) -> None:
        """Adopt a bundle if it is newer. Revocations accumulate, so no stale or restored server can undo one."""
        held = self.bundle
        merged = msgspec.structs.replace(
            offered if offered.version > held.version else held,
            revoked_keys=held.revoked_keys | offered.revoked_keys,
            revoked_serials=held.revoked_serials | offered.revoked_serials,
        )
        if merged != held:
            self.bundle = merged
            for listener in self._listeners:
                listener()

    def rejection(self, peer: Identity) -> str:
        """Return why an RPC peer is rejected, or "". Peers without TLS have no key to check."""
        bundle = self.bundle
        if not peer.key:
            return ""
        if peer.key in bundle.revoked_keys or peer.serial in bundle.revoked_serials:
            return REVOKED
        if bundle.server_keys is None or peer.role == FEDERATED or peer.key in bundle.server_keys:
            return ""
        return (
            "" if peer.role == "client" and peer.key in (bundle.client_keys or ()) else UNKNOWN_KEY
        )

    def is_revoked(self, der: bytes) -> bool:
        """Whether the certificate of an HTTPS client is revoked."""
        bundle = self.bundle
        if not bundle.revoked_keys and not bundle.revoked_serials:
            return False
        try:
            ids = ids_of(x509.load_der_x509_certificate(der))
        except UNREADABLE:
            return True
        return ids.key in bundle.revoked_keys or ids.serial in bundle.revoked_serials


class GatedNetwork:
    """A Network whose streams, incoming and outgoing, last only as long as the gate accepts their peers."""

    def __init__(self, network: Network, gate: PeerGate) -> None:
        self._network = network
        self._gate = gate
        self._streams: weakref.WeakKeyDictionary[ByteStream, None] = weakref.WeakKeyDictionary()
        self._rejections = Refusals()
        gate.subscribe(self._close_rejected)

    async def dial(self, address: str, *, role: str) -> ByteStream:
        """See Network. A rejected peer counts as unreachable, so that callers try the next server."""
        stream = await self._network.dial(address, role=role)
        if reason := self._gate.rejection(stream.peer):
            stream.abort()
            raise UnreachableError(f"{address} is rejected: {reason}")
        self._streams[stream] = None
        return stream

    async def listen(self, address: str, accept: Accept) -> Listening:
        """See Network."""

        async def gated(stream: ByteStream) -> None:
            if reason := self._gate.rejection(stream.peer):
                self._rejections.report(
                    stream.peer_address, reason, asyncio.get_running_loop().time()
                )
                stream.abort()
                return
            self._streams[stream] = None
            try:
                await accept(stream)
            finally:
                self._streams.pop(stream, None)

        return await self._network.listen(address, gated)

    def _close_rejected(self) -> None:
        for stream in list(self._streams):
            if reason := self._gate.rejection(stream.peer):
                log.warning("connection closed", address=stream.peer_address, reason=reason)
                del self._streams[stream]
                stream.abort()
