"""Simulate node and job changes by running the real scheduler on a copy of the state, and report what would move.

New allocations count as healthy immediately, so rolling updates and drains run to completion. Canaries are not
promoted. The real state is not modified.
"""

import heapq
from collections.abc import Iterable, Iterator

import msgspec

from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import (
    Allocation,
    AllocDeploymentStatus,
    DesiredTransition,
)
from nomadpy.models.allocations.terminal_status import (
    client_terminal,
    server_terminal,
    stopping,
    terminal,
)
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.resources import AllocatedResources
from nomadpy.models.nodes.node import PRESSURE_ATTRIBUTE, Node
from nomadpy.models.nodes.outside_load import LOAD_ATTRIBUTES
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.what_if import (
    AddedNodes,
    Move,
    NodeLoad,
    Unplaced,
    WhatIfRequest,
    WhatIfResponse,
    move_of,
)
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.scheduler.capacity.readiness import ready_for_placements
from nomadpy.scheduler.decision import Decision
from nomadpy.scheduler.placement.node_table import NodeRow, NodeTable
from nomadpy.scheduler.schedule import schedule
from nomadpy.state.engine.incremental_free import release
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.store import StateStore
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.schema import ALLOCS
from nomadpy.state.tables import allocs as alloc_writes
from nomadpy.state.tables import evals, jobs, nodes, plan_results

_ROUNDS = 200
"""How many times a job is evaluated before it is reported as not converging."""
MAX_NODES = 10_000

_Key = tuple[str, str]


def what_if(
    snapshot: Snapshot,
    request: WhatIfRequest,
    changed: Iterable[Job],
    *,
    now_ns: int,
    entropy: Entropy,
) -> WhatIfResponse:
    """Return the predicted result of the changes. `changed` holds the request's jobs, canonicalized and validated.

    Raises NotFoundError for an unknown node or job, and InvalidRequestError for invalid sizes.
    """
    world = World(snapshot, now_ns, entropy)
    world.change(request, list(changed))
    settled = world.settle()
    outcome = world.outcome(settled=settled)
    held: list[object] = [world]
    del world
    release(held)
    return outcome


class World:
    """A copy of the state, and the jobs that need to be evaluated in it."""

    def __init__(self, snapshot: Snapshot, now_ns: int, entropy: Entropy) -> None:
        self._before = snapshot
        self._now_ns = now_ns
        self._entropy = entropy
        self._store = StateStore(snapshot.schema)
        self._store.replace(snapshot)
        self._table = NodeTable()
        self._store.subscribe(self._table.note)
        self._due: dict[_Key, None] = {}
        self._failed: dict[_Key, Decision] = {}
        self._waiting: set[_Key] = {
            (e.namespace, e.job_id) for e in snapshot.evals() if e.status == "blocked"
        }

    def change(self, request: WhatIfRequest, changed: list[Job]) -> None:
        """Apply the changes, and record the affected jobs."""
        self._simulate_exits(
            sorted(alloc.id for alloc in _all_allocs(self._before) if stopping(alloc))
        )
        with self.entry() as tx:
            for name in request.nodes_down or ():
                node = self._node(name)
                nodes.set_status(tx, node.id, "down", None)
                self._touch(node)
            for name in request.nodes_drained or ():
                node = self._node(name)
                nodes.set_eligibility(tx, node.id, "ineligible", None)
                live = [a for a in self._before.allocs_by_node(node.id) if not terminal(a)]
                alloc_writes.transition(tx, {a.id: DesiredTransition(migrate=True) for a in live})
                self._touch(node)
            for added in request.nodes_added or ():
                self._add(tx, added)
            for job in changed:
                jobs.register(tx, job)
                self._due[(job.namespace, job.id)] = None
            for name in request.jobs_stopped or ():
                matches = [job for job in self._before.jobs(None) if job.id == name]
                if not matches:
                    raise NotFoundError(f'job "{name}" not found')
                for job in matches:
                    jobs.deregister(tx, job.namespace, job.id, purge=False)
                    self._due[(job.namespace, job.id)] = None
        if request.nodes_added:
            self._due.update(dict.fromkeys(sorted(self._waiting)))
        if request.nodes_added or request.nodes_down:
            for job in self._before.system_jobs():
                self._due[(job.namespace, job.id)] = None

    def settle(self) -> bool:
        """Evaluate every job until nothing changes. Return False if one does not converge."""
        rounds: dict[_Key, int] = {}
        converged = True
        # Priorities do not change from here on, so a heap of ranks stays in order.
        heap = [self._rank(key) for key in self._due]
        heapq.heapify(heap)

        def schedule_again(keys: Iterable[_Key]) -> None:
            for key in keys:
                if key not in self._due:
                    self._due[key] = None
                    heapq.heappush(heap, self._rank(key))

        while heap:
            _, key = heapq.heappop(heap)
            del self._due[key]
            rounds[key] = rounds.get(key, 0) + 1
            if rounds[key] > _ROUNDS:
                converged = False
                continue
            decision = self.schedule_job(key)
            if decision is None:
                continue
            if decision.failed_tg_allocs:
                self._failed[key] = decision
            else:
                self._failed.pop(key, None)
            plan = decision.plan
            if plan is None:
                continue
            self._simulate_exits([stop.alloc_id for stop in plan.stops])
            for stop in plan.stops:
                alloc = self._before.alloc(stop.alloc_id)
                if stop.desired_status == "evict" and alloc is not None:
                    schedule_again([(alloc.namespace, alloc.job_id)])
            self._all_healthy(key)
            # The capacity it freed may unblock waiting jobs, and it may have more work itself.
            if plan.stops:
                schedule_again({*self._failed, *self._waiting})
            schedule_again([key])
        return converged

    def converge(self, key: _Key) -> Decision | None:
        """Evaluate one job until nothing changes, and return its last decision, or None if it does not converge."""
        for _ in range(_ROUNDS):
            decision = self.schedule_job(key)
            if decision is None or decision.plan is None:
                return decision
            self._simulate_exits([stop.alloc_id for stop in decision.plan.stops])
            self._all_healthy(key)
        return None

    def outcome(self, *, settled: bool) -> WhatIfResponse:
        """Compare the final state with the original."""
        after = self._store.snapshot()
        removed, new, touched = self._changes(after)
        successor: dict[tuple[str, str, str], list[Allocation]] = {}
        for alloc in sorted(new.values(), key=_by_name):
            successor.setdefault((alloc.namespace, alloc.job_id, alloc.name), []).append(alloc)
        moved: list[Move] = []
        stopped: list[Move] = []
        evicted: list[Move] = []
        for alloc in sorted(removed, key=_by_name):
            finished = after.alloc(alloc.id)
            if finished is not None and finished.desired_status == "evict":
                evicted.append(move_of(alloc, self._name(alloc), ""))
            following = successor.get((alloc.namespace, alloc.job_id, alloc.name))
            if following:
                to = following.pop(0)
                del new[to.id]
                moved.append(move_of(alloc, self._name(alloc), self._name(to)))
            elif finished is None or finished.desired_status != "evict":
                stopped.append(move_of(alloc, self._name(alloc), ""))
        return WhatIfResponse(
            moved=moved,
            placed=[move_of(a, "", self._name(a)) for a in sorted(new.values(), key=_by_name)],
            stopped=stopped,
            evicted=evicted,
            unplaced=[
                Unplaced(
                    namespace=key[0],
                    job_id=key[1],
                    task_group=group,
                    count=decision.queued.get(group, 1),
                    metrics=metrics,
                )
                for key, decision in sorted(self._failed.items())
                for group, metrics in sorted(decision.failed_tg_allocs.items())
            ],
            nodes=self._loads(after, touched),
            settled=settled,
            index=self._before.index,
        )

    def snapshot(self) -> Snapshot:
        """Return the current state of the copy."""
        return self._store.snapshot()

    def entry(self) -> Transaction:
        """A transaction on the copy."""
        return self._store.transaction(self._store.index + 1, self._now_ns)

    def _node(self, name: str) -> Node:
        exact = self._before.node(name)
        matches = (
            [exact]
            if exact is not None
            else [n for n in self._before.nodes() if n.name == name or n.id.startswith(name)]
        )
        if len(matches) != 1:
            subject = f"{len(matches)} nodes are" if matches else "no node is"
            raise NotFoundError(f'{subject} named "{name}"')
        return matches[0]

    def _touch(self, node: Node) -> None:
        for alloc in self._before.allocs_by_node(node.id):
            if not terminal(alloc):
                self._due[(alloc.namespace, alloc.job_id)] = None

    def _add(self, tx: Transaction, added: AddedNodes) -> None:
        if not 0 < added.count <= MAX_NODES:
            raise InvalidRequestError(
                f"the number of nodes to add must be between 1 and {MAX_NODES}"
            )
        if added.like:
            model = self._node(added.like)
        else:
            ready = [n for n in self._before.nodes() if ready_for_placements(n)]
            if not ready:
                raise InvalidRequestError(
                    "specify an existing node to use as a template for the new nodes"
                )
            model = min(ready, key=lambda node: node.id)
        model_resources = model.node_resources
        assert model_resources is not None, "a registered node reports its resources"
        replace = msgspec.structs.replace
        model_resources = replace(
            model_resources,
            cpu=replace(
                model_resources.cpu, cpu_shares=added.cpu or model_resources.cpu.cpu_shares
            ),
            memory=replace(
                model_resources.memory,
                memory_mb=added.memory_mb or model_resources.memory.memory_mb,
            ),
            disk=replace(
                model_resources.disk, disk_mb=added.disk_mb or model_resources.disk.disk_mb
            ),
        )
        measured = (PRESSURE_ATTRIBUTE, *LOAD_ATTRIBUTES)
        attributes = {k: v for k, v in (model.attributes or {}).items() if k not in measured}
        for number in range(1, added.count + 1):
            nodes.register(
                tx,
                replace(
                    model,
                    id=self._entropy.uuid(),
                    secret_id=self._entropy.uuid(),
                    name=f"{model.name}-added-{number}",
                    datacenter=added.datacenter or model.datacenter,
                    node_pool=added.node_pool or model.node_pool,
                    attributes=attributes,
                    node_resources=model_resources,
                    status="ready",
                    scheduling_eligibility="eligible",
                    drain_strategy=None,
                ),
            )

    def _rank(self, key: _Key) -> tuple[int, _Key]:
        job = self._store.snapshot().job(*key)
        return (-job.priority if job else 0, key)

    def schedule_job(self, key: _Key) -> Decision | None:
        """Schedule a job once and apply the plan; None when there is no such job."""
        snapshot = self._store.snapshot()
        job = snapshot.job(*key)
        if job is None:
            return None
        evaluation = Evaluation(
            id=self._entropy.uuid(),
            namespace=key[0],
            job_id=key[1],
            type=job.type,
            priority=job.priority,
            triggered_by="node-update",
            status="pending",
        )
        decision = schedule(
            evaluation,
            snapshot,
            now_ns=self._now_ns,
            entropy=self._entropy,
            table=self._table,
        )
        with self.entry() as tx:
            if decision.plan is not None:
                plan_results.upsert(tx, [decision.plan])
            else:
                evals.upsert(tx, decision.evaluations)
        return decision

    def _simulate_exits(self, alloc_ids: list[str]) -> None:
        """Simulate the exit of the stopping allocations, which frees their resources."""
        with self.entry() as tx:
            existing = [
                alloc for alloc_id in alloc_ids if (alloc := tx.alloc(alloc_id)) is not None
            ]
            alloc_writes.update_from_clients(
                tx,
                [
                    msgspec.structs.replace(alloc, client_status="complete")
                    for alloc in existing
                    if stopping(alloc)
                ],
            )

    def _all_healthy(self, key: _Key) -> None:
        health = AllocDeploymentStatus(healthy=True, timestamp=gotime.from_ns(self._now_ns))
        with self.entry() as tx:
            reports = [
                msgspec.structs.replace(
                    alloc,
                    client_status="complete" if server_terminal(alloc) else "running",
                    deployment_status=health if alloc.deployment_id else None,
                )
                for alloc in tx.allocs_by_job(*key)
                if not (
                    client_terminal(alloc) or alloc.client_status == "unknown" or _is_healthy(alloc)
                )
            ]
            alloc_writes.update_from_clients(tx, reports)

    def _name(self, alloc: Allocation) -> str:
        node = self._store.snapshot().node(alloc.node_id)
        return node.name if node is not None else alloc.node_name

    def _changes(self, after: Snapshot) -> tuple[list[Allocation], dict[str, Allocation], set[str]]:
        """Return the removed allocations, the added allocations, and the nodes whose load may have changed.

        Most of a large state is unchanged, so only changes are kept and sorted. Calling `sorted` on all allocations
        would hold the GIL for a quarter of a second.
        """
        removed: list[Allocation] = []
        new: dict[str, Allocation] = {}
        touched: set[str] = set()
        for current in _all_allocs(after):
            previous = self._before.alloc(current.id)
            if previous is current:
                continue
            if previous is None or _held(previous) != _held(current):
                touched.add(current.node_id)
            counted, counts = previous is not None and _counts(previous), _counts(current)
            if counts and not counted:
                new[current.id] = current
            elif previous is not None and counted and not counts:
                removed.append(previous)
        return removed, new, touched

    def _loads(self, after: Snapshot, touched: set[str]) -> list[NodeLoad]:
        loads: list[NodeLoad] = []
        touched_nodes = [node for node in after.nodes() if node.id in touched]
        for node in sorted(touched_nodes, key=lambda node: (node.name, node.id)):
            previous = NodeRow(node, self._before.allocs_by_node(node.id))
            now = NodeRow(node, after.allocs_by_node(node.id))
            if (previous.cpu, previous.memory_mb, previous.count) == (
                now.cpu,
                now.memory_mb,
                now.count,
            ):
                continue
            loads.append(
                NodeLoad(
                    node=node.name,
                    cpu_total=now.have.cpu,
                    memory_total_mb=now.have.memory_mb,
                    cpu_before=previous.cpu,
                    cpu_after=now.cpu,
                    memory_before_mb=previous.memory_mb,
                    memory_after_mb=now.memory_mb,
                    allocs_before=previous.count,
                    allocs_after=now.count,
                )
            )
        return loads


def _all_allocs(snapshot: Snapshot) -> Iterator[Allocation]:
    """Yield all allocations, in arbitrary order."""
    return (alloc for _, alloc in snapshot.tables[ALLOCS.name].items())


def _held(alloc: Allocation) -> tuple[bool, bool, AllocatedResources | None]:
    """Return the fields that affect the load on an allocation's node."""
    return client_terminal(alloc), server_terminal(alloc), alloc.allocated_resources


def _is_healthy(alloc: Allocation) -> bool:
    """Whether it is running as desired, and its deployment has marked it healthy."""
    status = alloc.deployment_status
    reported = not alloc.deployment_id or (status is not None and status.healthy is True)
    return alloc.client_status == "running" and not server_terminal(alloc) and reported


def _counts(alloc: Allocation) -> bool:
    return not terminal(alloc) and alloc.client_status != "unknown"


def _by_name(alloc: Allocation) -> tuple[str, str, str, str]:
    return (alloc.namespace, alloc.job_id, alloc.name, alloc.id)
