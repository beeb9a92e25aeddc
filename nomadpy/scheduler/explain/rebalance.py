"""Propose allocation moves that rebalance the cluster, within a budget.

Each move removes a running allocation from its node and lets the scheduler rank the nodes for it by the goal, taking
earlier moves into account. A move is kept only if it raises the goal's score (balance.py) and overloads no node. The
whole proposal then runs through the scheduler on a copy of the state, so applying it gives the predicted result if
nothing else changes.

The `pack` goal favors fewer, fuller nodes, and `spread` even utilization. `relieve` takes work off nodes under pressure.
"""

from collections import Counter
from collections.abc import Container, Iterable

import msgspec

from nomadpy.models.allocations.allocation import Allocation, DesiredTransition, alloc_index
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.cluster.operator import BINPACK, SPREAD
from nomadpy.models.jobs.job import Job, find_group
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.overuse import key_of
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan import AllocStop, Plan
from nomadpy.models.scheduling.what_if import Move, RebalanceRequest, RebalanceResponse, move_of
from nomadpy.models.statuses import DEPLOYMENT_ACTIVE
from nomadpy.runtime.entropy import Entropy
from nomadpy.scheduler.availability import Budget, budget_of, is_moving
from nomadpy.scheduler.capacity.fit import Amount, usage
from nomadpy.scheduler.capacity.readiness import draining, ready_for_placements
from nomadpy.scheduler.explain.balance import Balance, Relief, Utilization
from nomadpy.scheduler.explain.what_if import World
from nomadpy.scheduler.placement.cluster import Cluster
from nomadpy.scheduler.placement.group_placer import Choice, GroupPlacer
from nomadpy.scheduler.placement.node_table import NodeRow, NodeTable
from nomadpy.scheduler.placement.outside_load import overloaded_resource
from nomadpy.scheduler.placement.survivors import Survivors
from nomadpy.scheduler.placement.volumes import keeps_data
from nomadpy.scheduler.planned_allocs import new_allocation
from nomadpy.scheduler.reconcile.updates import same_version
from nomadpy.scheduler.settings import effective_config
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables import allocs as alloc_writes

PACK = "pack"
SPREAD_OUT = "spread"
RELIEVE = "relieve"
GOALS = (PACK, SPREAD_OUT, RELIEVE)
MIN_GAIN = 0.001
"""The least gain that is worth a restart, for a cluster of one node. One node's part in the score shrinks as a cluster grows."""
LOOKED_AT = 5_000
"""The maximum number of allocations to try, starting with the emptiest nodes (pack) or the fullest (the others)."""
FAILURES_PER_GROUP = 20
"""After this many tries without a move, a group is left alone. Each try reads all of its job's allocations."""
_ATTEMPTS = 4
"""How often to search, each time without the jobs that the scheduler did not move as proposed."""

_JobKey = tuple[str, str]


def rebalance(
    snapshot: Snapshot,
    request: RebalanceRequest,
    *,
    entropy: Entropy,
    now_ns: int,
) -> RebalanceResponse:
    """Return the proposed moves without changing anything; dry_run is ignored.

    All moves happen concurrently, so together they must respect every group's availability block. Without a goal,
    relief comes first.
    """
    table = NodeTable()
    table.catch_up(snapshot)

    def propose(goal: str) -> RebalanceResponse:
        skipped: set[_JobKey] = set()
        for _ in range(_ATTEMPTS):
            search = _Search(snapshot, table, request, goal, entropy, now_ns)
            proposal = search.proposal(skipped)
            transitions = transitions_of(proposal.moves or ())
            strays = _strays(snapshot, proposal.moves or [], transitions, entropy, now_ns)
            if not strays:
                return proposal
            skipped |= strays
        return msgspec.structs.replace(
            proposal,
            moves=[],
            score_after=proposal.score_before,
            nodes_used_after=proposal.nodes_used_before,
        )

    if not request.goal and (relief := propose(RELIEVE)).moves:
        return relief
    return propose(request.goal or _goal_of(snapshot))


def transitions_of(moves: Iterable[Move]) -> dict[str, DesiredTransition]:
    """Return the transitions that start the moves, by allocation ID."""
    return {
        move.alloc_id: DesiredTransition(
            migrate=True, reschedule=False, target_node_id=move.to_node_id
        )
        for move in moves
    }


def _strays(
    snapshot: Snapshot,
    moves: list[Move],
    transitions: dict[str, DesiredTransition],
    entropy: Entropy,
    now_ns: int,
) -> set[_JobKey]:
    """Apply the moves to a copy of the state, and return the jobs that the scheduler places in any other way."""
    if not moves:
        return set()
    world = World(snapshot, now_ns, entropy)
    with world.entry() as tx:
        alloc_writes.transition(tx, transitions)
    targets: dict[_JobKey, dict[str, str]] = {}
    for move in moves:
        targets.setdefault((move.namespace, move.job_id), {})[move.alloc_id] = move.to_node_id
    strays = set()
    for key, expected in targets.items():
        decision = world.schedule_job(key)
        placements = decision.plan.placements if decision and decision.plan else []
        placed = {a.previous_allocation: a.node_id for a in placements if not a.create_index}
        if placed != expected:
            strays.add(key)
    return strays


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
        self._spent: dict[_JobKey, int] = {}
        # The jobs are evaluated in any order, so no move may depend on the capacity that another frees.
        self._sources: set[str] = set()
        self._rows = [
            row
            for node in snapshot.nodes()
            if _takes_part(node, goal) and (row := table.row(node.id)) is not None
        ]
        counts_outside = not snapshot.scheduler_config().ignore_outside_load
        self._counts_overuse = counts_outside and goal != PACK
        # The table does not move overuse along with an allocation, so it overstates the room of these nodes.
        self._overused_targets: set[str] = set()
        self._balance: Balance = (
            Relief(self._rows, counts_outside=counts_outside)
            if goal == RELIEVE
            else Utilization(
                self._rows, is_packing=goal == PACK, counts_outside=self._counts_overuse
            )
        )

    def proposal(self, skipped: Container[_JobKey]) -> RebalanceResponse:
        """Return the moves and their effect. skipped: the jobs to leave alone."""
        score_before, used_before = self._balance.score(), _used(self._rows)
        moves = self._moves(skipped)
        proposal = RebalanceResponse(
            goal=self._goal,
            moves=moves,
            score_before=score_before,
            score_after=score_before + sum(move.gain for move in moves),
            nodes_used_before=used_before,
            nodes_used_after=_used(self._rows),
            eval_ids=[],
        )
        self._table.forget_assumed()
        return proposal

    def _moves(self, skipped: Container[_JobKey]) -> list[Move]:
        """Each move is applied to the table before the search for the next."""
        moves: list[Move] = []
        ordered = sorted(self._rows, key=lambda row: (-self._balance.urgency(row), row.node.id))
        examined = 0
        failures = Counter[tuple[_JobKey, str]]()
        for row in ordered:
            if self._goal == RELIEVE and not self._balance.urgency(row):
                break
            for alloc in self._movable(row):
                if len(moves) >= self._request.max_moves or examined >= LOOKED_AT:
                    return moves
                key = (alloc.namespace, alloc.job_id)
                if key in skipped or self._spent.get(key, 0) >= self._request.max_per_job:
                    continue
                if failures[key, alloc.task_group] >= FAILURES_PER_GROUP:
                    continue
                budget = self._budget(alloc)
                if budget is not None and not budget.allows(alloc):
                    continue
                examined += 1
                if (move := self._try(alloc, row)) is None:
                    failures[key, alloc.task_group] += 1
                    continue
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
        """Return a node's running allocations whose jobs are in a steady state, oldest first.

        For relief, those that help the most come first, so that fewer have to move.
        """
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
        chosen.sort(key=lambda alloc: (alloc.create_index, alloc.id))
        if self._goal == RELIEVE:
            chosen.sort(
                key=lambda alloc: self._urgency_without(
                    row, usage(alloc).plus(self._overuse(row, alloc))
                )
            )
        return chosen

    def _overuse(self, row: NodeRow, alloc: Allocation) -> Amount:
        load = row.have.overuse.get(key_of(alloc.id)) if self._counts_overuse else None
        return Amount(load.cpu, load.memory) if load else Amount()

    def _urgency_without(self, row: NodeRow, amount: Amount) -> float:
        self._balance.add(row, amount, -1)
        urgency = self._balance.urgency(row)
        self._balance.add(row, amount, 1)
        return urgency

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
        algorithm = _algorithm_for(self._goal, config.scheduler_algorithm)
        config = msgspec.structs.replace(config, scheduler_algorithm=algorithm)
        placer = GroupPlacer(
            cluster, job, group, config, self._entropy, index=max(0, alloc_index(alloc))
        )
        cluster.remove(alloc)
        choice = placer.select()
        if choice is not None and choice.state.node.id in self._sources - {alloc.node_id}:
            choice = placer.select(penalties=self._sources - {alloc.node_id})
        if choice is None or not self._may_receive(choice, alloc):
            return None
        target = self._table.row(choice.state.node.id)
        assert target is not None, "the scheduler chose it"
        overuse = self._overuse(row, alloc)
        freed = usage(alloc).plus(overuse)
        taken = choice.grant.amount.plus(overuse)
        gain = self._shift(row, freed, target, taken)
        if gain < MIN_GAIN / len(self._rows):
            self._shift(target, taken, row, freed)
            return None
        if key_of(alloc.id) in row.have.overuse:
            self._overused_targets.add(target.node.id)
        new = new_allocation(
            Evaluation(), job, group.name, alloc.name, choice, alloc_id=self._entropy.uuid()
        )
        stop = AllocStop(alloc_id=alloc.id, node_id=alloc.node_id)
        self._table.assume(Plan(eval_id="", stops=[stop], placements=[new]))
        self._sources.add(alloc.node_id)
        live.remove(alloc)
        live.append(new)
        move = move_of(alloc, row.node.name, target.node.name, gain)
        return msgspec.structs.replace(move, to_node_id=target.node.id)

    def _may_receive(self, choice: Choice, alloc: Allocation) -> bool:
        state, reported = choice.state, choice.metrics.score_meta_data or ()
        if state.node.id == alloc.node_id or state.node.id in self._sources:
            return False
        if state.node.id in self._overused_targets:
            return False
        if self._goal == PACK and not state.count:
            return False
        return not any(
            s.node_id == state.node.id and overloaded_resource(s.scores) for s in reported
        )

    def _shift(self, source: NodeRow, freed: Amount, target: NodeRow, taken: Amount) -> float:
        """Count a move in the score, and return the gain."""
        before = self._balance.score()
        self._balance.add(source, freed, -1)
        self._balance.add(target, taken, 1)
        return self._balance.score() - before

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


def _algorithm_for(goal: str, configured: str) -> str:
    """Return the algorithm that ranks the targets. Relief goes to the nodes with the most room."""
    if goal != PACK:
        return SPREAD
    return BINPACK if configured == SPREAD else configured


def _takes_part(node: Node, goal: str) -> bool:
    """A node that accepts no allocations can still be relieved of some."""
    if goal == RELIEVE:
        return node.status == "ready" and not draining(node)
    return ready_for_placements(node)


def _used(rows: Iterable[NodeRow]) -> int:
    return sum(row.count > 0 for row in rows)
