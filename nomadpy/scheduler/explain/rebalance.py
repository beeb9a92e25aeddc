"""Propose allocation moves that rebalance the cluster, within a budget.

Each move removes a running allocation from its node and lets the scheduler place it again, taking earlier moves
into account. A move is proposed only if it improves the goal, so applying the proposal as migrations gives the
predicted result if nothing else changes.

The `pack` goal favors fewer, fuller nodes by increasing the sum of squared node utilization. The `spread` goal
favors even utilization by decreasing that sum.
"""

from __future__ import annotations

from collections.abc import Iterable

from nomadpy.models.allocations.allocation import Allocation, alloc_index
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.cluster.operator import SPREAD
from nomadpy.models.jobs.job import Job, find_group
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan import AllocStop, Plan
from nomadpy.models.scheduling.what_if import Move, RebalanceRequest, RebalanceResponse, move_of
from nomadpy.models.statuses import DEPLOYMENT_ACTIVE
from nomadpy.runtime.entropy import Entropy
from nomadpy.scheduler.availability import Budget, budget_of, is_moving
from nomadpy.scheduler.capacity.fit import usage
from nomadpy.scheduler.capacity.readiness import ready_for_placements
from nomadpy.scheduler.placement.cluster import Cluster
from nomadpy.scheduler.placement.group_placer import GroupPlacer
from nomadpy.scheduler.placement.node_table import NodeRow, NodeTable
from nomadpy.scheduler.placement.survivors import Survivors
from nomadpy.scheduler.placement.volumes import keeps_data
from nomadpy.scheduler.planned_allocs import new_allocation
from nomadpy.scheduler.reconcile.updates import same_version
from nomadpy.scheduler.settings import effective_config
from nomadpy.state.engine.snapshot import Snapshot

PACK = "pack"
SPREAD_OUT = "spread"
MIN_GAIN = 0.001
LOOKED_AT = 5_000
"""The maximum number of allocations to try, starting with the emptiest nodes (pack) or the fullest (spread)."""


def rebalance(
    snapshot: Snapshot, request: RebalanceRequest, *, entropy: Entropy, now_ns: int
) -> RebalanceResponse:
    """Return the proposed moves without changing anything; dry_run is ignored.

    All moves happen concurrently, so together they must respect every group's availability block.
    """
    table = NodeTable()
    table.catch_up(snapshot)
    goal = request.goal or _goal_of(snapshot)
    rows = [
        row
        for node in snapshot.nodes()
        if ready_for_placements(node) and (row := table.row(node.id)) is not None
    ]
    before = _score(rows, goal), _used(rows)
    moves = _Search(snapshot, table, request, goal, entropy, now_ns).moves(rows) if rows else []
    after = _score(rows, goal), _used(rows)
    table.forget_assumed()
    return RebalanceResponse(
        goal=goal,
        moves=moves,
        score_before=before[0],
        score_after=after[0],
        nodes_used_before=before[1],
        nodes_used_after=after[1],
        eval_ids=[],
    )


def still_allowed(snapshot: Snapshot, moves: Iterable[Move], *, now_ns: int) -> list[Move]:
    """Return the moves that are still allowed, because other allocations may have moved since they were proposed."""
    budgets: dict[tuple[str, str, str], Budget | None] = {}
    allowed = []
    for move in moves:
        alloc = snapshot.alloc(move.alloc_id)
        if alloc is None or is_moving(alloc) or snapshot.job(move.namespace, move.job_id) is None:
            continue
        key = (move.namespace, move.job_id, move.task_group)
        if key not in budgets:
            budgets[key] = _budget_of(snapshot, key, now_ns)
        budget = budgets[key]
        if budget is not None:
            if not budget.allows(alloc):
                continue
            budget.take(alloc)
        allowed.append(move)
    return allowed


def _budget_of(snapshot: Snapshot, key: tuple[str, str, str], now_ns: int) -> Budget | None:
    namespace, job_id, group_name = key
    group = find_group(snapshot.job(namespace, job_id), group_name)
    if group is None:
        return None
    return budget_of(group, snapshot.allocs_by_job(namespace, job_id), now_ns=now_ns)


class _Search:
    """Tries moving allocations one at a time until the budget is spent."""

    def __init__(
        self,
        snapshot: Snapshot,
        table: NodeTable,
        request: RebalanceRequest,
        goal: str,
        entropy: Entropy,
        now_ns: int,
    ) -> None:
        self._snapshot = snapshot
        self._table = table
        self._request = request
        self._goal = goal
        self._entropy = entropy
        self._now_ns = now_ns
        self._budgets: dict[tuple[str, str, str], Budget | None] = {}
        self._live: dict[tuple[str, str], list[Allocation]] = {}
        self._survivors = Survivors(snapshot)
        self._spent: dict[tuple[str, str], int] = {}

    def moves(self, rows: list[NodeRow]) -> list[Move]:
        """Return the moves. Each is applied to the table before the search for the next."""
        moves: list[Move] = []
        sign = 1 if self._goal == PACK else -1
        ordered = sorted(rows, key=lambda row: (sign * _load(row), row.node.id))
        examined = 0
        for row in ordered:
            for alloc in self._movable(row):
                if len(moves) >= self._request.max_moves or examined >= LOOKED_AT:
                    return moves
                key = (alloc.namespace, alloc.job_id)
                if self._spent.get(key, 0) >= self._request.max_per_job:
                    continue
                budget = self._budget(alloc)
                if budget is not None and not budget.allows(alloc):
                    continue
                examined += 1
                move = self._try(alloc, row)
                if move is not None:
                    if budget is not None:
                        budget.take(alloc)
                    self._spent[key] = self._spent.get(key, 0) + 1
                    moves.append(move)
        return moves

    def _budget(self, alloc: Allocation) -> Budget | None:
        """Return the remaining disruption budget of the allocation's group."""
        key = (alloc.namespace, alloc.job_id, alloc.task_group)
        if key not in self._budgets:
            self._budgets[key] = _budget_of(self._snapshot, key, self._now_ns)
        return self._budgets[key]

    def _movable(self, row: NodeRow) -> Iterable[Allocation]:
        """Return a node's running allocations whose jobs are in a steady state, oldest first."""
        request = self._request
        chosen = [
            alloc
            for alloc in self._snapshot.allocs_by_node(row.node.id)
            if not terminal(alloc)
            and alloc.client_status == "running"
            and (not request.job_id or alloc.job_id == request.job_id)
            and (not request.namespace or alloc.namespace == request.namespace)
            and self._at_rest(alloc)
            and alloc not in self._survivors
        ]
        return sorted(chosen, key=lambda alloc: (alloc.create_index, alloc.id))

    def _at_rest(self, alloc: Allocation) -> bool:
        job = self._snapshot.job(alloc.namespace, alloc.job_id)
        if job is None or job.stop or job.type != "service" or not same_version(alloc.job, job):
            return False
        transition = alloc.desired_transition
        if transition is not None and transition.migrate:
            return False
        group = find_group(job, alloc.task_group)
        disk = group.ephemeral_disk if group else None
        if disk is not None and disk.sticky:
            # Its data would have to be migrated.
            return False
        if group is not None and keeps_data(group):
            return False
        deployment = self._snapshot.latest_deployment(job.namespace, job.id)
        return deployment is None or deployment.status not in DEPLOYMENT_ACTIVE

    def _try(self, alloc: Allocation, row: NodeRow) -> Move | None:
        """Have the scheduler place it again, and keep the move if it improves the goal."""
        job = self._snapshot.job(alloc.namespace, alloc.job_id)
        group = find_group(job, alloc.task_group) if job else None
        if job is None or group is None:
            return None
        live = self._job_allocs(job)
        cluster = Cluster(self._snapshot, self._table, self._table.view(job), live)
        config = effective_config(self._snapshot, job)
        placer = GroupPlacer(
            cluster, job, group, config, self._entropy, index=max(0, alloc_index(alloc))
        )
        cluster.remove(alloc)
        choice = placer.select()
        if choice is None or choice.state.node.id == alloc.node_id:
            return None
        target = self._table.row(choice.state.node.id)
        if target is None:
            return None
        before = _squared_load(row) + _squared_load(target)
        new = new_allocation(
            Evaluation(), job, group.name, alloc.name, choice, alloc_id=self._entropy.uuid()
        )
        plan = Plan(
            eval_id="",
            stops=[AllocStop(alloc_id=alloc.id, node_id=alloc.node_id)],
            placements=[new],
        )
        gain = self._gain(row, target, alloc, new, before)
        if gain < MIN_GAIN:
            return None
        self._table.assume(plan)
        live.remove(alloc)
        live.append(new)
        return move_of(alloc, row.node.name, target.node.name, gain)

    def _gain(
        self, row: NodeRow, target: NodeRow, old: Allocation, new: Allocation, before: float
    ) -> float:
        """Return how much the move improves the goal."""
        row.add(usage(old), -1)
        target.add(usage(new), 1)
        after = _squared_load(row) + _squared_load(target)
        row.add(usage(old), 1)
        target.add(usage(new), -1)
        return after - before if self._goal == PACK else before - after

    def _job_allocs(self, job: Job) -> list[Allocation]:
        key = (job.namespace, job.id)
        live = self._live.get(key)
        if live is None:
            live = self._live[key] = [
                alloc for alloc in self._snapshot.allocs_by_job(*key) if not terminal(alloc)
            ]
        return live


def _goal_of(snapshot: Snapshot) -> str:
    """Return the goal that matches the cluster's scheduler algorithm."""
    return SPREAD_OUT if snapshot.scheduler_config().scheduler_algorithm == SPREAD else PACK


def _load(row: NodeRow) -> float:
    """Return the node's utilization from 0 to 1, weighting CPU and memory equally."""
    parts = [
        used / total
        for used, total in ((row.cpu, row.have.cpu), (row.memory_mb, row.have.memory_mb))
        if total > 0
    ]
    return sum(parts) / len(parts) if parts else 0.0


def _squared_load(row: NodeRow) -> float:
    return _load(row) ** 2


def _used(rows: Iterable[NodeRow]) -> int:
    return sum(row.count > 0 for row in rows)


def _score(rows: list[NodeRow], goal: str) -> float:
    """Return the utilization of the nodes in use (pack), or the evenness of all nodes (spread), from 0 to 1."""
    if goal == PACK:
        used = [row for row in rows if row.count]
        return sum(map(_load, used)) / len(used) if used else 1.0
    loads = [_load(row) for row in rows]
    return 1.0 - (max(loads) - min(loads)) if loads else 1.0
