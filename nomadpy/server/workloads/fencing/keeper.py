"""Grant, renew and expire allocation leases on the leader.

A client counts its lease from before it sent the request, and the leader from after a quorum confirmed its leadership.
Renewals are not logged, so a new leader counts every lease from the start of its term. Only monotonic clocks are used,
and a node's status plays no part: marking a node down early cannot shorten a lease.
"""

import asyncio
import math

from msgspec.structs import replace

from nomadpy.fsm.commands import LeaseSet
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.lease import Lease, lease_s
from nomadpy.models.allocations.terminal_status import client_terminal, terminal
from nomadpy.models.calls import LeaseReply, LeaseRequest
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import allocs
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError, NomadError
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.workloads.fencing import rules
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import LEASES

log = logs.get(__name__)

_SWEEP_INTERVAL_S = 1.0


class LeaseKeeper(Duty):
    """Serves Alloc.RenewLease, and logs the expiry of leases that are not renewed."""

    name = "leases"
    tables = (LEASES.name,)

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._renewed_s: dict[str, float] = {}
        self._expiring: dict[str, int] = {}
        """The modify index of each lease whose expiry was proposed, and may commit even after a timeout."""
        self._wake = asyncio.Event()
        services.router.register(allocs.RENEW_LEASE, self._renew)

    def restore(self, snapshot: Snapshot) -> None:  # noqa: ARG002
        """Restart every timer, because another leader may have renewed the lease."""
        self._renewed_s.clear()

    def changed(self, changes: ChangeSet) -> None:
        """Restart the timers of the leases that an entry changed."""
        for change in changes.changes:
            if change.table == LEASES.name:
                self._renewed_s.pop(change.key, None)
                self._expiring.pop(change.key, None)
        self._wake.set()

    async def run(self) -> None:
        """Sweep the leases for as long as there are any."""
        while True:
            self._wake.clear()
            if len(self._core.snapshot().rows(LEASES)):
                await self._sweep()
                await asyncio.sleep(_SWEEP_INTERVAL_S)
            else:
                await self._wake.wait()

    async def _renew(self, _: CallContext, request: LeaseRequest) -> LeaseReply:
        if not 0 < request.stops_within_s < math.inf:
            raise InvalidRequestError(f"invalid lease duration {request.stops_within_s}")
        # A deposed leader must not extend a lease that its successor is counting down.
        await self._core.raft.read_index()
        snapshot = self._core.snapshot()
        known_node(snapshot, request.node_id, request.secret_id)
        alloc = snapshot.alloc(request.alloc_id)
        if alloc is None or alloc.node_id != request.node_id or client_terminal(alloc):
            return LeaseReply()
        if lease_s(alloc) is None:
            return LeaseReply(granted=True)
        if rules.held_lease(snapshot, alloc.id) is None:
            if terminal(alloc):
                return LeaseReply()
            if blocker := rules.blocking_lease(snapshot, alloc):
                return LeaseReply(waiting_for=_describe(snapshot, blocker))
        await self._grant(alloc, snapshot.rows(LEASES).get(alloc.id), request)
        return LeaseReply(granted=True)

    async def _grant(self, alloc: Allocation, current: Lease | None, request: LeaseRequest) -> None:
        index = current.modify_index if current else 0
        lease = Lease(
            alloc_id=alloc.id,
            namespace=alloc.namespace,
            node_id=alloc.node_id,
            # It never shrinks, because requests can arrive out of order.
            stops_within_s=max(request.stops_within_s, current.stops_within_s if current else 0),
            guards=rules.guards_of(alloc),
            enforced=request.enforced,
            modify_index=index,
        )
        self._renewed_s[alloc.id] = self._core.clock.monotonic()
        # Of a renewal and an expiry with the same index, only the first in the log takes effect.
        if lease != current or self._expiring.get(alloc.id) == index:
            await self._core.propose(LeaseSet(alloc_id=alloc.id, lease=lease, cas=index))

    @counted
    async def _sweep(self) -> None:
        for alloc_id in list(self._core.snapshot().rows(LEASES).keys()):
            try:
                await self._check(alloc_id)
            except NomadError as error:
                log.warning("failed to end lease", alloc_id=alloc_id, error=error.message)

    async def _check(self, alloc_id: str) -> None:
        core = self._core
        snapshot, now_s = core.snapshot(), core.clock.monotonic()
        lease = snapshot.rows(LEASES).get(alloc_id)
        if lease is None:
            return
        age_s = now_s - self._renewed_s.setdefault(alloc_id, now_s)
        if rules.is_obsolete(snapshot, lease):
            await core.propose(LeaseSet(alloc_id=alloc_id, lease=None, cas=lease.modify_index))
        elif not lease.expired and age_s >= rules.expiry_wait_s(lease):
            self._expiring[alloc_id] = lease.modify_index
            expired = replace(lease, expired=True)
            await core.propose(LeaseSet(alloc_id=alloc_id, lease=expired, cas=lease.modify_index))
            log.warning("allocation lease expired", alloc_id=alloc_id, node_id=lease.node_id)


def _describe(snapshot: Snapshot, lease: Lease) -> str:
    node = snapshot.node(lease.node_id)
    return (
        f"allocation {lease.alloc_id[:8]} on node {node.name if node else lease.node_id[:8]} to stop, "
        f"or for its lease to expire (up to {math.ceil(rules.expiry_wait_s(lease))}s)"
    )
