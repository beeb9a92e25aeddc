"""Fetch this node's allocations from the servers, run them, and report their status.

Pull: a blocking query lists the node's allocations and their modify indexes, and only changed allocations are
fetched. Push: the latest status of each changed allocation is sent in batches and kept until a server acknowledges
it. Stored allocations are restored before the first query.

A snapshot restore or a loss of quorum can roll back the servers' state and drop earlier reports. When that happens,
the client resends everything.
"""

import asyncio
import contextlib
from collections.abc import Callable

from nomadpy.agent.runner.alloc_runner import AllocRunner
from nomadpy.agent.runner.context import RunnerContext
from nomadpy.agent.runner.predecessors import PredecessorChains
from nomadpy.agent.runner.volume_turns import waits_for_volume
from nomadpy.agent.servers.peer_reads import PeerReads
from nomadpy.agent.services.certificates import NodeProof
from nomadpy.agent.state.local_state import AllocRecord
from nomadpy.agent.state.orphaned_tasks import end_strays
from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.exclusive_resources import clash, followed
from nomadpy.models.allocations.lease import lease_s
from nomadpy.models.calls import (
    AllocsGetReply,
    AllocsGetRequest,
    ClientAllocsReply,
    ClientAllocsRequest,
    LeaseReply,
    LeaseRequest,
    UpdateAllocsRequest,
)
from nomadpy.models.envelope import QueryOptions, longest_wait_s
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import allocs, nodes
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.errors import NomadError, NotFoundError
from nomadpy.runtime.units import SECOND

log = logs.get(__name__)

BATCH_S = 0.2
"""Updates within this window are sent as one batch."""
GATHER_S = 0.005
"""The shorter window for a start or stop after an idle period, since a user may be waiting for it."""
PAUSE_S = 0.025
"""How long each sent update delays the next start or stop, up to BATCH_S in total."""
BATCH_MOST = 256
FETCH_MOST = 64
WAIT_S = 300.0
REMOVE_MOST_S = 60.0
"""The maximum backoff between attempts to remove an allocation that the servers have purged."""
MAX_COLLECTED = 10_000
"""How many removed allocations have their removal time remembered."""

_CALL_TIMEOUT_S = 15.0
_LEASE_TIMEOUT_S = 3.0


class Outbox:
    """Holds the latest status of each allocation until a server acknowledges it."""

    def __init__(self, caller: Caller, proof: Callable[[], NodeProof], backoff: Backoff) -> None:
        self._caller = caller
        self._proof = proof
        self._backoff = backoff
        self._waiting: dict[str, Allocation] = {}
        self._acknowledged: dict[str, Allocation] = {}
        self._filled = asyncio.Event()
        self._urgent = asyncio.Event()

    def put(self, update: Allocation) -> None:
        """Queue an update, unless the servers already have it."""
        if update.id not in self._waiting and self._acknowledged.get(update.id) == update:
            return
        self._waiting[update.id] = update
        self._filled.set()
        known = self._acknowledged.get(update.id)
        if update.client_status != (known.client_status if known else "pending"):
            self._urgent.set()

    def resend(self, update: Allocation) -> None:
        """Queue an update even if the servers may already have it."""
        self._acknowledged.pop(update.id, None)
        self.put(update)

    def forget(self, alloc_id: str) -> None:
        """Stop tracking an allocation that the servers have purged."""
        self._waiting.pop(alloc_id, None)
        self._acknowledged.pop(alloc_id, None)

    def has_arrived(self, alloc_id: str) -> bool:
        """Whether the servers have the latest status."""
        return alloc_id not in self._waiting and alloc_id in self._acknowledged

    async def run(self) -> None:
        """Send batches forever. Batches grow as the node gets busier."""
        loop = asyncio.get_running_loop()
        next_s = loop.time()
        while True:
            await self._filled.wait()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(BATCH_S):
                    await self._urgent.wait()
                    await asyncio.sleep(max(next_s - loop.time(), GATHER_S))
            self._urgent.clear()
            started_s = loop.time()
            next_s = started_s + min(BATCH_S, PAUSE_S * await self._send())

    async def _send(self) -> int:
        """Send the queued updates and return how many there were."""
        batch = dict(list(self._waiting.items())[:BATCH_MOST])
        proof = self._proof()
        try:
            await self._caller.call(
                nodes.UPDATE_ALLOCS,
                UpdateAllocsRequest(
                    node_id=proof.node_id, secret_id=proof.secret_id, allocs=list(batch.values())
                ),
                timeout_s=_CALL_TIMEOUT_S,
            )
        except NomadError as cause:
            log.warning("failed to send allocation updates", count=len(batch), error=cause.message)
            await asyncio.sleep(self._backoff.next_s())
            return len(batch)
        self._backoff.reset()
        for alloc_id, update in batch.items():
            self._acknowledged[alloc_id] = update
            # A newer update may have been queued while this one was in flight.
            if self._waiting.get(alloc_id) is update:
                del self._waiting[alloc_id]
        if not self._waiting:
            self._filled.clear()
        return len(batch)


class AllocSync:
    """Keeps this node's allocation runners in sync with the servers."""

    def __init__(
        self,
        context: RunnerContext,
        caller: Caller,
        proof: Callable[[], NodeProof],
        registered: asyncio.Event,
        reregister: Callable[[], None],
        heartbeat: Callable[[], None] = lambda: None,
        on_orphan: Callable[[str, str], None] = lambda *_: None,
    ) -> None:
        """registered: set once the node is registered; nothing is fetched before then.

        reregister: re-registers the node when the servers may have lost its latest state.
        heartbeat: sends the next heartbeat now. on_orphan: see stop_orphan.
        """
        self.runners: dict[str, AllocRunner] = {}
        self.outbox = Outbox(caller, proof, Backoff(context.entropy, first_s=1.0))
        self.restored = asyncio.Event()
        reads = PeerReads(caller, lambda: (proof().node_id, proof().secret_id))
        self.chains = PredecessorChains(self.runners, reads, context.entropy, context.node)
        self._context = context
        self._caller = caller
        self._proof = proof
        self._registered = registered
        self._reregister = reregister
        self._heartbeat = heartbeat
        self._on_orphan = on_orphan
        self._known: dict[str, int] = {}
        self._listed = -1  # the number of allocations in the servers' last response
        self._restored = 0  # index of the last restore that was handled
        self._removing: set[str] = set()
        self._collected: dict[str, int] = {}
        self._orphaned_records: set[str] = set()

    async def run(self) -> None:
        """Restore stored allocations, then serve forever. Canceling leaves workloads running."""
        async with asyncio.TaskGroup() as group:
            self._group = group
            await self._restore()
            group.create_task(self.outbox.run(), name="alloc-updates")
            group.create_task(self._pull(), name="alloc-pull")

    def runner(self, alloc_id: str) -> AllocRunner:
        """Return an allocation's runner. Raises NotFoundError if it is not on this node."""
        runner = self.runners.get(alloc_id)
        if runner is None:
            since_ns = self._collected.get(alloc_id)
            removal_note = ""
            if since_ns is not None:
                removal_note = (
                    f": it was garbage collected from this node at {gotime.from_ns(since_ns)}; "
                    "use `nomadpy job logs` to read its retained logs"
                )
            raise NotFoundError(f'Unknown allocation "{alloc_id}"{removal_note}')
        return runner

    async def remove(self, alloc_id: str) -> bool:
        """Stop an allocation and remove its files and local state. Servers may still list it.

        Returns False if cleanup is incomplete and should be retried.
        """
        runner = self.runners.get(alloc_id)
        if runner is None:
            return True
        if alloc_id in self._removing:
            return False
        self._removing.add(alloc_id)
        try:
            if not await runner.destroy():
                return False
            del self.runners[alloc_id]
            self._collected[alloc_id] = self._context.clock.now_ns()
            while len(self._collected) > MAX_COLLECTED:
                del self._collected[next(iter(self._collected))]
            if runner.has_record:
                self._orphaned_records.add(alloc_id)
        finally:
            self._removing.discard(alloc_id)
        return True

    async def remove_orphaned_records(self) -> None:
        """Remove the records that could not be removed with their allocations, e.g. because the disk was full."""
        for alloc_id in sorted(self._orphaned_records):
            if alloc_id not in self.runners:
                try:
                    await self._context.state.delete_alloc(alloc_id)
                except OSError as cause:
                    log.warning(
                        "failed to remove orphaned record", alloc_id=alloc_id, error=str(cause)
                    )
                    return
            self._orphaned_records.discard(alloc_id)

    # -- startup -----------------------------------------------------------------------------------

    async def _restore(self) -> None:
        records = await self._context.state.allocs()
        for record in records:
            self._known[record.alloc.id] = record.alloc.alloc_modify_index
            self._start(record)
        for runner in list(self.runners.values()):
            await runner.restored.wait()
        if records:
            log.info("allocations restored", count=len(records))
        # Restore before reporting to any server, and before anything could be started twice.
        hooks = {hook.name: hook for hook in self._context.hooks.allocs}
        capable = {**self._context.drivers, **hooks}
        await end_strays(capable, self._context.directories, self.runners, self._on_orphan)
        self._retire_watchdogs()
        self.restored.set()

    # -- pull -------------------------------------------------------------------------------------

    async def _pull(self) -> None:
        await self._registered.wait()
        backoff = Backoff(self._context.entropy)
        index = 0
        while True:
            try:
                reply = await self._query_allocs(index)
                if reply.index < index:
                    # A loss of quorum truncated the log, so fetch everything again.
                    log.warning("allocation index went backward", was=index, is_now=reply.index)
                    index = 0
                    self._invalidate_removed()
                    self._resend_all()
                    await asyncio.sleep(backoff.next_s())
                    continue
                was_restored = reply.restored > self._restored
                if was_restored:
                    self._invalidate_removed()
                complete = await self._apply_reply(reply)
                if was_restored:
                    log.warning(
                        "server state was restored; resending allocation status", at=reply.restored
                    )
                    self._resend_all()
                    self._restored = reply.restored
            except NomadError as cause:
                log.warning("failed to fetch allocations", error=cause.message)
                await asyncio.sleep(backoff.next_s())
                continue
            self._context.contacted.set()
            if complete:
                index, self._listed = reply.index, len(reply.allocs)
                backoff.reset()
            else:
                await asyncio.sleep(backoff.next_s())

    def _invalidate_removed(self) -> None:
        """Make the next pull fetch removed allocations, which rolled-back servers may still list as running."""
        self._known = {i: n for i, n in self._known.items() if i in self.runners}

    def _resend_all(self) -> None:
        """Resend the node and every allocation, even if the servers acknowledged them."""
        self._reregister()
        for runner in self.runners.values():
            self.outbox.resend(runner.client_update())

    async def _query_allocs(self, index: int) -> ClientAllocsReply:
        proof = self._proof()
        reply: ClientAllocsReply = await self._caller.call(
            nodes.CLIENT_ALLOCS,
            ClientAllocsRequest(
                node_id=proof.node_id,
                secret_id=proof.secret_id,
                options=QueryOptions(min_index=index, wait_ns=int(WAIT_S * SECOND)),
                held=self._listed,
            ),
            timeout_s=longest_wait_s(WAIT_S) + _CALL_TIMEOUT_S,
        )
        return reply

    async def _apply_reply(self, reply: ClientAllocsReply) -> bool:
        """Apply the servers' desired state. Returns False if some allocations must be fetched again."""
        outdated = [i for i, index in sorted(reply.allocs.items()) if self._known.get(i) != index]
        fetched = await self._fetch(outdated, reply.index)
        for alloc_id in sorted({*self.runners, *self._known} - set(reply.allocs)):
            self._forget(alloc_id)
        # Apply stops before starts, so that a replacement sees that its predecessor is stopping.
        for alloc in sorted(fetched, key=lambda a: a.id not in self.runners):
            await self._apply(alloc)
            self._known[alloc.id] = alloc.alloc_modify_index
        return all(self._known.get(i) == reply.allocs[i] for i in outdated)

    async def _fetch(self, ids: list[str], index: int) -> list[Allocation]:
        fetched: list[Allocation] = []
        proof = self._proof()
        for first in range(0, len(ids), FETCH_MOST):
            reply: AllocsGetReply = await self._caller.call(
                allocs.GET_MANY,
                AllocsGetRequest(
                    node_id=proof.node_id,
                    secret_id=proof.secret_id,
                    ids=ids[first : first + FETCH_MOST],
                    min_index=index,
                ),
                timeout_s=_CALL_TIMEOUT_S,
            )
            fetched.extend(reply.allocs)
        return fetched

    async def _apply(self, alloc: Allocation) -> None:
        runner = self.runners.get(alloc.id)
        if runner is not None:
            was_unknown = alloc.client_status == "unknown"
            try:
                await runner.update(alloc)
            except (LookupError, OSError) as cause:
                log.error("failed to update allocation", alloc_id=alloc.id, error=str(cause))
            if was_unknown:
                # The servers marked this node disconnected, so resend the status even if it is unchanged. They keep
                # marking the allocation unknown until a heartbeat makes the node ready.
                self._heartbeat()
                self.outbox.resend(runner.client_update())
        elif alloc.client_status in CLIENT_TERMINAL:
            log.debug("allocation is already terminal", alloc_id=alloc.id)
        elif alloc.desired_status != "run":
            # It never ran here, or the node lost its state. The servers are waiting for a terminal status.
            self.outbox.resend(_ended(alloc, "complete", "Allocation is not on this node"))
        else:
            await self._begin(alloc)

    async def _begin(self, alloc: Allocation) -> None:
        since_ns = self._context.clock.now_ns()
        try:
            await self._context.state.put_alloc(alloc, since_ns=since_ns)
        except OSError as cause:
            log.error("failed to store allocation", alloc_id=alloc.id, error=str(cause))
        self._start(AllocRecord(alloc=alloc, since_ns=since_ns))

    def _start(self, record: AllocRecord) -> None:
        alloc = record.alloc
        try:
            runner = AllocRunner(
                self._context,
                record,
                report=self._report,
                predecessors=self._ended,
                renew_lease=self._renew_lease,
            )
        except LookupError as cause:
            log.error("allocation cannot run", alloc_id=alloc.id, error=str(cause))
            self.outbox.resend(_ended(alloc, "failed", str(cause)))
            return
        log.info("allocation added", alloc_id=alloc.id, name=alloc.name)
        self.runners[alloc.id] = runner
        self._group.create_task(runner.run(), name=f"alloc {alloc.id}")

    def _forget(self, alloc_id: str) -> None:
        """Remove an allocation that the servers no longer have."""
        self._known.pop(alloc_id, None)
        self.outbox.forget(alloc_id)
        if alloc_id in self.runners:
            self._group.create_task(self._remove_purged(alloc_id), name=f"remove {alloc_id}")

    async def _remove_purged(self, alloc_id: str) -> None:
        backoff = Backoff(self._context.entropy, first_s=1.0, most_s=REMOVE_MOST_S)
        while True:
            if await self.remove(alloc_id):
                break
            await asyncio.sleep(backoff.next_s())
        self.outbox.forget(alloc_id)

    async def _ended(self, alloc: Allocation) -> list[str]:
        """Wait for stopping allocations that this one replaces or that hold its resources. Returns predecessors still running."""
        successor = self.runners[alloc.id]
        successor.handover.predecessors = await self.chains.wait(successor)
        follows = followed(alloc)
        alive: list[str] = []
        for runner in list(self.runners.values()):
            other = runner.alloc
            if other.id == alloc.id or runner.is_terminal:
                continue
            if runner.is_ending and (
                (other.id in follows and not self._overlaps(alloc, other))
                or clash(other, alloc)
                or waits_for_volume(alloc, other, successor.handover.predecessors)
            ):
                await runner.finished.wait()
            elif other.id in follows:
                alive.append(other.id)
        return alive

    def _overlaps(self, alloc: Allocation, other: Allocation) -> bool:
        return other.id == alloc.previous_allocation and self.chains.can_overlap(other)

    # -- leases -----------------------------------------------------------------------------------

    async def _renew_lease(
        self, alloc_id: str, stops_within_s: float, enforced: bool
    ) -> LeaseReply:
        proof = self._proof()
        request = LeaseRequest(
            node_id=proof.node_id,
            secret_id=proof.secret_id,
            alloc_id=alloc_id,
            stops_within_s=stops_within_s,
            enforced=enforced,
        )
        return await self._caller.call(allocs.RENEW_LEASE, request, timeout_s=_LEASE_TIMEOUT_S)

    def _report(self, update: Allocation) -> None:
        self.outbox.put(update)
        runner = self.runners.get(update.id)
        if runner is not None and runner.is_terminal and lease_s(runner.alloc):
            self._retire_watchdogs()

    def _retire_watchdogs(self) -> None:
        if self._context.watchdogs is not None:
            live = {alloc_id for alloc_id, runner in self.runners.items() if not runner.is_terminal}
            self._context.watchdogs.retire(keep=live)


def _ended(alloc: Allocation, status: str, description: str) -> Allocation:
    return Allocation(
        id=alloc.id,
        namespace=alloc.namespace,
        node_id=alloc.node_id,
        job_id=alloc.job_id,
        task_group=alloc.task_group,
        deployment_id=alloc.deployment_id,
        client_status=status,
        client_description=description,
        task_states=alloc.task_states,
        deployment_status=alloc.deployment_status,
    )
