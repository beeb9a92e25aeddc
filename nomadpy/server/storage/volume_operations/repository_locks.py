"""Let one client at a time create or repair a backup repository, because `restic init` takes no lock.

The locks are short leases in the leader's memory, so they work in every log format. A new leader only renews them until those
of its predecessor have expired.
"""

from nomadpy.models.calls.volume_backups import (
    REPOSITORY_LEASE_S,
    RepositoryLockReply,
    RepositoryLockRequest,
)
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import host_volumes
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.state.engine.snapshot import Snapshot

_MAX_NAME = 256
_MAX_LEASES = 10_000


class RepositoryLocks(Duty):
    """The leases of the current term."""

    name = "backup-repository-locks"
    tables = ()

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._leases: dict[str, tuple[str, float]] = {}
        """Each repository's holder and expiry time."""
        self._grants_from_s: float | None = None
        services.router.register(host_volumes.LOCK_REPOSITORY, self.lock)

    def restore(self, snapshot: Snapshot) -> None:
        """Start a term. In a new cluster, no node can hold a lease yet."""
        wait_s = REPOSITORY_LEASE_S if any(snapshot.nodes()) else 0.0
        self._leases, self._grants_from_s = {}, self._core.clock.monotonic() + wait_s

    async def run(self) -> None:
        """Return, because leases expire when the next request arrives."""

    def stop(self) -> None:
        """Grant nothing until the next term."""
        self._grants_from_s = None

    async def lock(self, _: CallContext, request: RepositoryLockRequest) -> RepositoryLockReply:
        """Acquire, renew or release a lease."""
        if max(len(request.repository), len(request.holder)) > _MAX_NAME:
            raise InvalidRequestError(f"a lock's names are limited to {_MAX_NAME} characters")
        await self._core.raft.read_index()  # A deposed leader must grant nothing.
        known_node(self._core.snapshot(), request.node_id, request.secret_id)
        now_s = self._core.clock.monotonic()
        self._leases = {name: lease for name, lease in self._leases.items() if lease[1] > now_s}
        if lease := self._leases.get(request.repository):
            is_allowed = lease[0] == request.holder
        elif self._grants_from_s is None or len(self._leases) >= _MAX_LEASES:
            is_allowed = False
        else:
            is_allowed = request.action == ("renew" if now_s < self._grants_from_s else "acquire")
        if not is_allowed:
            return RepositoryLockReply()
        if request.action == "release":
            del self._leases[request.repository]
            return RepositoryLockReply()
        self._leases[request.repository] = (request.holder, now_s + REPOSITORY_LEASE_S)
        return RepositoryLockReply(held=True)
