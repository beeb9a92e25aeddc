"""The leader loop that extends service faults to new allocations, and records their effect."""

import asyncio
import weakref

from msgspec.structs import replace

from nomadpy.feature_state.service_faults import SERVICE_FAULTS, ServiceFaultSet
from nomadpy.models.calls.service_faults import ServiceFaultOrder, ServiceFaultProgress
from nomadpy.models.faults import (
    SERVICE_START_S,
    FaultKey,
    ServiceFault,
    StoredFault,
)
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import faults as methods
from nomadpy.runtime import logs
from nomadpy.runtime.errors import (
    ConflictError,
    DeadlineError,
    IndefiniteError,
    InvalidRequestError,
    NomadError,
    NotFoundError,
)
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.faults.targets import (
    destination_of,
    member_destinations,
    nodes_of,
)
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.state.engine.changes import ChangeSet

log = logs.get(__name__)

INTERVAL_S = 0.25
_MAX_ERRORS = 10

_NodeMethod = Method[ServiceFaultOrder, ServiceFaultProgress]


class FaultKeeper(Duty):
    """Nodes keep the timers and counters, so a new leader needs only the stored rows."""

    name = "service-faults"
    tables = (SERVICE_FAULTS.name,)
    waits_for_restore = True

    def __init__(self, services: Services) -> None:
        self._core, self._router = services.core, services.router
        self._changed = asyncio.Event()
        self._locks = weakref.WeakValueDictionary[FaultKey, asyncio.Lock]()

    def changed(self, _: ChangeSet) -> None:
        """See Duty."""
        self._changed.set()

    async def run(self) -> None:
        """See Duty. Each fault has its own task, so that a silent node delays no other fault."""
        followers: dict[FaultKey, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                self._changed.clear()
                followers = {key: task for key, task in followers.items() if not task.done()}
                for key in self._core.snapshot().rows(SERVICE_FAULTS).members("active", True):
                    if key not in followers:
                        followers[key] = tasks.create_task(self._follow(key), name="service-fault")
                await self._changed.wait()

    async def check(self, row: StoredFault) -> None:
        """Raise InvalidRequestError unless every node can inject the fault."""
        row = replace(row, node_ids=nodes_of(self._core.snapshot(), row))
        status, _ = await self._call_nodes(methods.CHECK_ON_NODE, row, 0)
        if status.errors:
            raise _start_error(status)

    async def begin(self, row: StoredFault) -> ServiceFault:
        """Inject a fault everywhere. Its duration counts from then.

        If that fails, undo it. Raises IndefiniteError if a node did not respond, and otherwise InvalidRequestError.
        """
        await self.check(row)
        async with self._lock(row.key):
            if self._core.snapshot().rows(SERVICE_FAULTS).get(row.key):
                # A retry overlapped with its first attempt.
                return _require_started(await self._sync(row.key))
            now_ns, duration = self._core.clock.now_ns(), row.status.duration
            end_time = now_ns + duration + int(SERVICE_START_S * SECOND)
            row = replace(row, node_ids=nodes_of(self._core.snapshot(), row))
            row = replace(row, status=replace(row.status, end_time=end_time))
            await self._store(row, row.status)
            status, is_confirmed = await self._call_nodes(
                methods.APPLY, row, (end_time - now_ns) / SECOND
            )
            if status.errors or not status.allocations:
                await self._store(row, status)
                await self._sync(row.key)
                if not is_confirmed:
                    raise _unconfirmed_error(status, "; ".join(status.errors))
                raise _start_error(status)
            now_ns = self._core.clock.now_ns()
            end_time = now_ns if status.is_instant else now_ns + duration
            await self._store(row, replace(status, start_time=now_ns, end_time=end_time))
            return await self._sync(row.key)

    async def repeat(self, key: FaultKey) -> ServiceFault:
        """Answer a retry of `begin` without injecting again. Raises NomadError unless the first attempt succeeded."""
        return _require_started(await self.status(key))

    async def status(self, key: FaultKey) -> ServiceFault:
        """Bring the nodes up to date, and return what they have measured. Raises NotFoundError."""
        async with self._lock(key):
            return await self._sync(key)

    async def end(self, key: FaultKey) -> ServiceFault:
        """Undo a fault. Raises NotFoundError, or DeadlineError if it may still be in effect."""
        async with self._lock(key):
            row, now_ns = self._row(key), self._core.clock.now_ns()
            if row.status.end_time > now_ns:
                await self._store(row, replace(row.status, end_time=now_ns))
            status = await self._sync(key)
        if not status.ended:
            raise DeadlineError(
                f"{'; '.join(status.errors)}. The node undoes the fault when it reconnects or its timer expires"
            )
        return status

    async def _follow(self, key: FaultKey) -> None:
        while (row := self._core.snapshot().rows(SERVICE_FAULTS).get(key)) and not row.status.ended:
            await asyncio.sleep(INTERVAL_S)
            try:
                await self.status(key)
            except NomadError as error:
                log.warning("failed to update a fault", id=row.status.id, error=error.message)

    @counted
    async def _sync(self, key: FaultKey) -> ServiceFault:
        row, now_ns = self._row(key), self._core.clock.now_ns()
        stored = row.status
        if stored.ended:
            return stored
        # Without a start time, the start failed, or the leader changed before it was confirmed.
        remaining_ns = max(0, min(stored.end_time - now_ns, stored.duration))
        remaining_s = remaining_ns / SECOND if stored.start_time else 0
        if remaining_s and (node_ids := nodes_of(self._core.snapshot(), row)) != row.node_ids:
            row = replace(row, node_ids=node_ids)
            await self._store(row, stored)
        status, is_confirmed = await self._call_nodes(methods.APPLY, row, remaining_s)
        timers_end_ns = max(stored.end_time, stored.start_time + stored.duration)
        if not remaining_s and (is_confirmed or now_ns > timers_end_ns + SERVICE_START_S * SECOND):
            status = replace(status, ended=True, end_time=min(stored.end_time, now_ns))
            await self._store(row, status)
        return status

    async def _call_nodes(
        self, method: _NodeMethod, row: StoredFault, remaining_s: float
    ) -> tuple[ServiceFault, bool]:
        """Return the combined status, and whether every node responded."""
        state = self._core.snapshot()
        confirmed = {alloc.node_id for alloc in map(state.alloc, row.status.allocations) if alloc}
        reports: list[ServiceFaultProgress] = []
        errors: list[str] = []

        async def call(node_id: str) -> None:
            name = node.name if (node := state.node(node_id)) else node_id
            order = ServiceFaultOrder(
                node_id=node_id,
                stored=row,
                remaining_s=remaining_s,
                is_repeated=node_id in confirmed,
                destination=destination_of(state, row.status, node_id),
                members=member_destinations(state, row, node_id),
            )
            try:
                report = await self._router.call(method, order, timeout_s=SERVICE_START_S)
            except IndefiniteError as error:
                errors.append(f"node {name} did not respond: {error.message}")
            except NomadError as error:
                errors.append(f"node {name} is unreachable or needs an upgrade: {error.message}")
            else:
                reports.append(report)
                errors.extend(f"node {name}: {message}" for message in report.errors)

        async with asyncio.TaskGroup() as tasks:
            for node_id in row.node_ids:
                tasks.create_task(call(node_id), name="fault-order")
        allocations = set(row.status.allocations).union(*(report.allocations for report in reports))
        status = replace(
            row.status,
            allocations=tuple(sorted(allocations)),
            effect=replace(row.status.effect, count=sum(report.count for report in reports)),
            errors=tuple(sorted(errors)[:_MAX_ERRORS]),
        )
        return status, len(reports) == len(row.node_ids)

    async def _store(self, row: StoredFault, status: ServiceFault) -> None:
        await self._core.propose(ServiceFaultSet(row=replace(row, status=status)))

    def _row(self, key: FaultKey) -> StoredFault:
        row = self._core.snapshot().rows(SERVICE_FAULTS).get(key)
        if row is None:
            raise NotFoundError(f'fault {key[1][:40]!r} not found in namespace "{key[0]}"')
        return row

    def _lock(self, key: FaultKey) -> asyncio.Lock:
        return self._locks.setdefault(key, asyncio.Lock())


def _start_error(status: ServiceFault) -> InvalidRequestError:
    reason = "; ".join(status.errors) or (
        "none of its tasks is running, or a restarted agent is still restoring their networks; "
        "see `nomadpy job status`"
    )
    return InvalidRequestError(f"cannot inject {status.fault} into {status.target}: {reason}")


def _unconfirmed_error(status: ServiceFault, reason: str) -> IndefiniteError:
    return IndefiniteError(
        f"cannot confirm {status.fault} on {status.target}: {reason}. It may have happened, or may "
        "still happen; check the job with `nomadpy job status` before you inject another fault"
    )


def _require_started(status: ServiceFault) -> ServiceFault:
    if status.start_time:
        return status
    reason = "the first attempt failed, or the leader changed while the fault was starting"
    if status.ended and not status.is_instant:
        raise ConflictError(f"{reason}; try again")
    raise _unconfirmed_error(status, reason)
