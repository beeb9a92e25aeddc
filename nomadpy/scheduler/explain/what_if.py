"""Simulate node and job changes by running the real scheduler on a copy of the state, and report what would move.

New allocations count as healthy immediately, so rolling updates and drains run to completion. Canaries are not
promoted. The real state is not modified.
"""

from __future__ import annotations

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
from nomadpy.models.nodes.node import Node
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
        self._store = StateStore()
        self._store.replace(snapshot)
        self._table = NodeTable()
        self._store.subscribe(self._table.note)
        self._due: dict[_Key, None] = {}
        self._failed: dict[_Key, Decision] = {}
        self._waiting: set[_Key] = {
            (e.namespace, e.job_id) for e in snapshot.evals() if e.status == "blocked"
        }

    def change(self, request: WhatIfRequest, changed: list[Job]) -> None:
        """Make the changes, and note who is affected."""
        self._all_exit(sorted(alloc.id for alloc in _all_of(self._before) if stopping(alloc)))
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
                found = [job for job in self._before.jobs(None) if job.id == name]
                if not found:
                    raise NotFoundError(f'job "{name}" not found')
                for job in found:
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
        calm = True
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
                calm = False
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
            self._all_exit([stop.alloc_id for stop in plan.stops])
            for stop in plan.stops:
                alloc = self._before.alloc(stop.alloc_id)
                if stop.desired_status == "evict" and alloc is not None:
                    schedule_again([(alloc.namespace, alloc.job_id)])
            self._all_healthy(key)
            # The capacity it freed may unblock waiting jobs, and it may have more work itself.
            if plan.stops:
                schedule_again({*self._failed, *self._waiting})
            schedule_again([key])
        return calm

    def outcome(self, *, settled: bool) -> WhatIfResponse:
        """Compare what there is with what there was."""
        after = self._store.snapshot()
        gone, new, touched = self._changes(after)
        successor: dict[tuple[str, str, str], list[Allocation]] = {}
        for alloc in sorted(new.values(), key=_by_name):
            successor.setdefault((alloc.namespace, alloc.job_id, alloc.name), []).append(alloc)
        moved: list[Move] = []
        stopped: list[Move] = []
        evicted: list[Move] = []
        for alloc in sorted(gone, key=_by_name):
            ended = after.alloc(alloc.id)
            if ended is not None and ended.desired_status == "evict":
                evicted.append(move_of(alloc, self._name(alloc), ""))
            following = successor.get((alloc.namespace, alloc.job_id, alloc.name))
            if following:
                to = following.pop(0)
                del new[to.id]
                moved.append(move_of(alloc, self._name(alloc), self._name(to)))
            elif ended is None or ended.desired_status != "evict":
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
        """The copy as it is now."""
        return self._store.snapshot()

    def entry(self) -> Transaction:
        """A transaction on the copy."""
        return self._store.transaction(self._store.index + 1, self._now_ns)

    def _node(self, name: str) -> Node:
        exact = self._before.node(name)
        found = (
            [exact]
            if exact is not None
            else [n for n in self._before.nodes() if n.name == name or n.id.startswith(name)]
        )
        if len(found) != 1:
            many = f"{len(found)} nodes are" if found else "no node is"
            raise NotFoundError(f'{many} named "{name}"')
        return found[0]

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
        have = model.node_resources
        assert have is not None, "a registered node reports its resources"
        replace = msgspec.structs.replace
        have = replace(
            have,
            cpu=replace(have.cpu, cpu_shares=added.cpu or have.cpu.cpu_shares),
            memory=replace(have.memory, memory_mb=added.memory_mb or have.memory.memory_mb),
            disk=replace(have.disk, disk_mb=added.disk_mb or have.disk.disk_mb),
        )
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
                    node_resources=have,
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

    def _all_exit(self, alloc_ids: list[str]) -> None:
        """Let those of the allocations that are to stop exit: what they hold is free then."""
        with self.entry() as tx:
            found = [alloc for one in alloc_ids if (alloc := tx.alloc(one)) is not None]
            alloc_writes.update_from_clients(
                tx,
                [
                    msgspec.structs.replace(alloc, client_status="complete")
                    for alloc in found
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
                    client_terminal(alloc) or alloc.client_status == "unknown" or _is_well(alloc)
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
        gone: list[Allocation] = []
        new: dict[str, Allocation] = {}
        touched: set[str] = set()
        for is_now in _all_of(after):
            was = self._before.alloc(is_now.id)
            if was is is_now:
                continue
            if was is None or _held(was) != _held(is_now):
                touched.add(is_now.node_id)
            counted, counts = was is not None and _counts(was), _counts(is_now)
            if counts and not counted:
                new[is_now.id] = is_now
            elif was is not None and counted and not counts:
                gone.append(was)
        return gone, new, touched

    def _loads(self, after: Snapshot, touched: set[str]) -> list[NodeLoad]:
        found: list[NodeLoad] = []
        there = [node for node in after.nodes() if node.id in touched]
        for node in sorted(there, key=lambda one: (one.name, one.id)):
            was = NodeRow(node, self._before.allocs_by_node(node.id))
            now = NodeRow(node, after.allocs_by_node(node.id))
            if (was.cpu, was.memory_mb, was.count) == (now.cpu, now.memory_mb, now.count):
                continue
            found.append(
                NodeLoad(
                    node=node.name,
                    cpu_total=now.have.cpu,
                    memory_total_mb=now.have.memory_mb,
                    cpu_before=was.cpu,
                    cpu_after=now.cpu,
                    memory_before_mb=was.memory_mb,
                    memory_after_mb=now.memory_mb,
                    allocs_before=was.count,
                    allocs_after=now.count,
                )
            )
        return found


def _all_of(snapshot: Snapshot) -> Iterator[Allocation]:
    """All allocations, in no order that means anything."""
    return (alloc for _, alloc in snapshot.tables[ALLOCS.name].items())


def _held(alloc: Allocation) -> tuple[bool, bool, AllocatedResources | None]:
    """What its node's load depends on."""
    return client_terminal(alloc), server_terminal(alloc), alloc.allocated_resources


def _is_well(alloc: Allocation) -> bool:
    """Whether it runs as it should, and its deployment knows."""
    status = alloc.deployment_status
    reported = not alloc.deployment_id or (status is not None and status.healthy is True)
    return alloc.client_status == "running" and not server_terminal(alloc) and reported


def _counts(alloc: Allocation) -> bool:
    return not terminal(alloc) and alloc.client_status != "unknown"


def _by_name(alloc: Allocation) -> tuple[str, str, str, str]:
    return (alloc.namespace, alloc.job_id, alloc.name, alloc.id)
