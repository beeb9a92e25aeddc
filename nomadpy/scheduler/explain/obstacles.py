"""Explain where a job's groups can be placed, listing every obstacle on every node.

The scheduler stops at a node's first obstacle; this module lists all of them in plain language and changes nothing.
It takes a snapshot and a registered or proposed job, and returns the models in models/scheduling/explanation.py.
suggestions.py proposes fixes.
"""

from collections.abc import Iterable

import msgspec

from nomadpy.jobspec.bound_volumes import node_of_static
from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.exclusive_resources import ports_of
from nomadpy.models.allocations.terminal_status import stopping, terminal
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.nodes.host_volume import MULTI_WRITER, index_of
from nomadpy.models.nodes.node import DEFAULT_POOL, Node, is_rebooting, is_suspect
from nomadpy.models.nodes.outside_load import Load, outside_load_of
from nomadpy.models.nodes.overuse import total_of
from nomadpy.models.nodes.volume_names import find_volume
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.explanation import (
    GroupExplanation,
    JobExplanation,
    NodeLoads,
    NodeVerdict,
    Obstacle,
    PlacedAlloc,
    ResourceLoad,
)
from nomadpy.models.scheduling.precedence import FAILED_HERE, FAILING_NODE
from nomadpy.models.statuses import PLACED_DESPITE, REBOOTING
from nomadpy.runtime.entropy import Entropy
from nomadpy.scheduler.capacity import devices as node_devices
from nomadpy.scheduler.capacity.errors import GrantError
from nomadpy.scheduler.capacity.fit import usage
from nomadpy.scheduler.capacity.numa import APART
from nomadpy.scheduler.capacity.readiness import not_ready
from nomadpy.scheduler.capacity.reservations import RESERVED
from nomadpy.scheduler.explain import suggestions
from nomadpy.scheduler.explain.trials import Trials
from nomadpy.scheduler.job_nodes import in_datacenters, in_pool
from nomadpy.scheduler.node_avoidance import NodeAvoidance, avoidance_for
from nomadpy.scheduler.offers import job_share
from nomadpy.scheduler.operators import holds
from nomadpy.scheduler.placement.cluster import Cluster, NodeState
from nomadpy.scheduler.placement.feasibility import (
    Feasibility,
    Requirements,
    has_driver,
    has_network,
    requirements,
    resolve,
)
from nomadpy.scheduler.placement.group_placer import GroupPlacer
from nomadpy.scheduler.placement.node_table import NodeRow, NodeTable
from nomadpy.scheduler.placement.outside_load import overloaded_resource
from nomadpy.scheduler.placement.preemption import Preemptor
from nomadpy.scheduler.placement.ranking import combine
from nomadpy.scheduler.placement.remaining_quota import quota_room
from nomadpy.scheduler.placement.volumes import group_claims, node_of, per_alloc
from nomadpy.scheduler.reconcile.reschedule import next_reschedule, policy_of
from nomadpy.scheduler.reconcile.updates import needs_replacement, same_version
from nomadpy.scheduler.settings import effective_config, may_preempt
from nomadpy.scheduler.waiting_groups import holds as held_back
from nomadpy.state.engine.snapshot import Snapshot

NODES_SHOWN = 20
_AVOIDED = {
    FAILED_HERE: "an earlier attempt failed here, so the retry waits for another node",
    FAILING_NODE: "the job keeps failing here, so it avoids the node for now",
}


def explain_job(
    job: Job,
    snapshot: Snapshot,
    entropy: Entropy,
    *,
    nodes_shown: int = NODES_SHOWN,
    trial: bool = False,
    now_ns: int = 0,
) -> JobExplanation:
    """Explain a job, which must be in the snapshot.

    nodes_shown: how many verdicts each group lists. trial: the job is not registered yet, so allocations that it would
    replace must be placed again. now_ns: the time at which suggestions are tried.
    """
    table = NodeTable()
    table.catch_up(snapshot)
    allocs = [
        alloc for alloc in snapshot.allocs_by_job(job.namespace, job.id) if not terminal(alloc)
    ]
    oversubscribe = effective_config(snapshot, job).memory_oversubscription_enabled
    quota = quota_room(job, snapshot, table, oversubscribe=oversubscribe)
    cluster = Cluster(snapshot, table, table.view(job), allocs, quota)
    trials = Trials(job, snapshot, entropy, now_ns)
    avoidance = avoidance_for(job, snapshot, table, now_ns)
    inspector = _Inspector(job, snapshot, cluster, table, entropy, trials, avoidance, trial=trial)
    held = held_back(job, snapshot.allocs_by_job(job.namespace, job.id), snapshot)
    groups = [
        inspector.group(group, [a for a in allocs if a.task_group == group.name], nodes_shown)
        for group in job.task_groups or ()
    ]
    return JobExplanation(
        job_id=job.id,
        namespace=job.namespace,
        job_type=job.type,
        job_version=job.version,
        stopped=job.stop,
        groups=[_held(group, held.groups) for group in groups],
        waits_for=held.waits or None,
        failure=held.failure,
        loads=_loads(groups, table, nodes_shown),
    )


def _loads(groups: list[GroupExplanation], table: NodeTable, shown: int) -> list[NodeLoads]:
    """Return the load of the first few ready nodes that the groups mention, those with a warning first."""
    placed = [alloc for group in groups for alloc in group.allocs or ()]
    placed.sort(key=lambda alloc: not alloc.warning)
    closest = [verdict for group in groups for verdict in group.nodes or ()]
    node_ids = [*(alloc.node_id for alloc in placed), *(verdict.node_id for verdict in closest)]
    rows = filter(None, map(table.row, dict.fromkeys(node_ids)))
    reachable = [row for row in rows if row.node.status == "ready" and not is_suspect(row.node)]
    return [_loads_of(row) for row in reachable[:shown]]


def _loads_of(row: NodeRow) -> NodeLoads:
    capacity = Load(row.have.cpu, row.have.memory_mb, row.have.disk_mb)
    reserved = Load(row.cpu, row.memory_mb, row.disk_mb)
    outside = outside_load_of(row.node) or Load()
    overuse = total_of(row.have.overuse.values())
    resources = [
        ResourceLoad(
            resource=name,
            capacity=capacity[i],
            reserved=reserved[i],
            outside=outside[i],
            overuse=overuse[i],
        )
        for i, name in enumerate(Load._fields)
    ]
    return NodeLoads(node_id=row.node.id, node_name=row.node.name, resources=resources)


def _held(explanation: GroupExplanation, groups: frozenset[str]) -> GroupExplanation:
    """If a group is on hold, report the hold instead of capacity as the cause."""
    if explanation.name not in groups or not explanation.missing:
        return explanation
    summary = f"{explanation.missing} of {explanation.wanted} are on hold"
    if not explanation.fitting_nodes:
        return msgspec.structs.replace(
            explanation, summary=f"{summary}; after that, {explanation.summary}"
        )
    return msgspec.structs.replace(explanation, summary=summary, suggestions=None)


class _Inspector:
    """Inspects every node for one job."""

    def __init__(
        self,
        job: Job,
        snapshot: Snapshot,
        cluster: Cluster,
        table: NodeTable,
        entropy: Entropy,
        trials: Trials,
        avoidance: NodeAvoidance | None,
        *,
        trial: bool,
    ) -> None:
        self._trials = trials
        self._avoidance = avoidance
        self._trial = trial
        self._replaced: dict[tuple[int, int, str], bool] = {}
        self._released: dict[str, list[Allocation]] = {}
        self._job = job
        self._snapshot = snapshot
        self._cluster = cluster
        self._table = table
        self._entropy = entropy
        self._config = effective_config(snapshot, job)
        self._nodes = sorted(snapshot.nodes(), key=lambda node: node.id)

    def group(self, group: TaskGroup, allocs: list[Allocation], shown: int) -> GroupExplanation:
        """Explain one group. allocs: its live ones."""
        is_blocked = any(e.status == "blocked" for e in self._evaluations())
        current = [a for a in allocs if self._is_current(a, waits=is_blocked)]
        if len(current) < len(allocs):
            # For an update that is waiting for placement, allocations of older versions free up their capacity.
            for alloc in allocs:
                if alloc not in current:
                    self._release(alloc)
        index = _next_index(allocs) if per_alloc(group) else 0
        placer = GroupPlacer(
            self._cluster, self._job, group, self._config, self._entropy, index=index
        )
        placer.expect_newcomer()
        if self._avoidance is not None:
            history = self._snapshot.allocs_by_job(self._job.namespace, self._job.id)
            placer.avoid(self._avoidance.excluded_for_next(group, history, index))
        required = requirements(self._job, group, index)
        verdicts = [self._verdict(node, placer, required) for node in self._nodes]
        by_node: dict[str, list[str]] = {}
        for alloc in current:
            by_node.setdefault(alloc.node_id, []).append(alloc.id)
        if self._job.type in ("system", "sysbatch"):
            # Nodes that already run it are not obstacles.
            open_nodes = [verdict for verdict in verdicts if verdict.node_id not in by_node]
            count = len(current) + sum(
                1
                for verdict in open_nodes
                if all(o.kind in _CAPACITY_KINDS for o in verdict.obstacles or ())
            )
            missing = count - len(current)
            if self._job.type == "sysbatch" or self._job.stop:
                missing, count = 0, len(allocs)
        else:
            count = 0 if self._job.stop else group.count
            missing = max(0, count - len(current))
            if self._job.type == "batch" and not is_blocked:
                missing = 0
            open_nodes = verdicts
        ordered = sorted(open_nodes, key=_verdict_sort_key)
        fitting = sum(verdict.fits for verdict in verdicts)
        tally: dict[str, int] = {}
        for verdict in verdicts:
            for kind in dict.fromkeys(o.kind for o in verdict.obstacles or ()):
                tally[kind] = tally.get(kind, 0) + 1
        nearest = ordered[0] if ordered and not ordered[0].fits else None
        facts = suggestions.Facts(
            job=self._job,
            group=group,
            wanted=required,
            nodes=self._nodes,
            rows=[row for row in map(self._state, self._nodes) if row is not None],
            verdicts=verdicts,
            ask=placer.ask,
            preemption_would_help=bool(missing and not fitting)
            and self._preemption_would_help(placer),
            preemption_allowed=may_preempt(self._config, self._job.type),
            held=self._held(group, placer) if missing else [],
            halted=self._halted(group) if missing else "",
            over_quota=self._cluster.quota.lacks(group) if missing and self._cluster.quota else [],
            missing=missing,
            trials=self._trials,
        )
        return GroupExplanation(
            name=group.name,
            wanted=count,
            placed=len(current),
            missing=missing,
            fitting_nodes=fitting,
            total_nodes=len(verdicts),
            summary=suggestions.summary(facts, count, len(current), missing, fitting),
            suggestions=suggestions.suggest(facts) if missing else None,
            tally=dict(sorted(tally.items(), key=lambda pair: (-pair[1], pair[0]))) or None,
            nearest=nearest,
            nodes=ordered[:shown],
            left_out=max(0, len(ordered) - shown),
            allocs=[self._placed(alloc) for alloc in allocs] or None,
        )

    def _release(self, alloc: Allocation) -> None:
        """Free what an allocation holds, even on a node that accepts no placements now."""
        self._cluster.remove(alloc)
        self._cluster.give_way(alloc)
        if self._cluster.get(alloc.node_id) is None:
            self._released.setdefault(alloc.node_id, []).append(alloc)

    def _state(self, node: Node) -> NodeState | None:
        state = self._cluster.get(node.id)
        if state is None and (row := self._row(node)) is not None:
            state = NodeState(-1, row, self._table)
            for alloc in self._released.get(node.id, ()):
                state.leave(alloc, usage(alloc))
                state.give_way(alloc, usage(alloc))
        return state

    def _halted(self, group: TaskGroup) -> str:
        """Return why nothing in the group is being placed even though nodes may have capacity, or ""."""
        job, snapshot = self._job, self._snapshot
        latest = snapshot.latest_deployment(job.namespace, job.id)
        if (
            latest is not None
            and latest.status == "failed"
            and (latest.job_version, latest.job_create_index) == (job.version, job.create_index)
            and group.name in (latest.task_groups or {})
        ):
            return (
                f"deployment {latest.id} failed ({latest.status_description}), so no "
                "more allocations will be placed until you run the job again"
            )
        for alloc in snapshot.allocs_by_job(job.namespace, job.id):
            if (
                alloc.task_group != group.name
                or alloc.client_status != "failed"
                or alloc.desired_status != "run"
                or alloc.next_allocation
                or not same_version(alloc.job, job)
            ):
                continue
            reschedule = next_reschedule(alloc, policy_of(job, group))
            outlook = (
                f"it will be rescheduled at {gotime.from_ns(reschedule.when_ns)}"
                if reschedule.eligible
                else "it has no reschedule attempts left"
            )
            return f"allocation {alloc.id} failed, and {outlook}"
        if any(e.status == "blocked" and job_share.held_back(e) for e in self._evaluations()):
            return suggestions.HAS_ITS_SHARE
        return ""

    def _held(self, group: TaskGroup, placer: GroupPlacer) -> list[str]:
        """Describe the group's claimed volumes, which its next allocation must use."""
        allowed = {volume_id for ids in placer.volumes.aim.allowed.values() for volume_id in ids}
        messages = []
        for claim in group_claims(self._snapshot, self._job, group.name):
            if claim.volume_id not in allowed:
                continue
            node = self._snapshot.node(node_of(self._snapshot, claim.namespace, claim.volume_id))
            where = "a node that no longer exists" if node is None else f"node {node.name}"
            if node_of_static(claim.volume_id):
                remedy = (
                    f'If every node has the same files there, set access_mode = "{MULTI_WRITER}"'
                )
            else:
                remedy = "To relocate the data, use `nomadpy volume move`, or `nomadpy cluster replace` if the node is lost"
            messages.append(
                f'the group has claimed volume "{claim.volume_name}" on {where}, so its next allocation '
                f"must run there. {remedy}. To give up the data and release the claim: nomadpy volume claim "
                f"delete{suggestions.in_namespace(claim.namespace)} {claim.id}"
            )
        return messages

    def _is_current(self, alloc: Allocation, *, waits: bool) -> bool:
        if self._trial:
            old = alloc.job or self._job
            key = (old.create_index, old.version, alloc.task_group)
            if key not in self._replaced:
                self._replaced[key] = needs_replacement(old, self._job, alloc.task_group)
            return not self._replaced[key]
        return not waits or same_version(alloc.job, self._job)

    def _evaluations(self) -> Iterable[Evaluation]:
        return self._snapshot.evals_by_job(self._job.namespace, self._job.id)

    def _row(self, node: Node) -> NodeRow | None:
        return self._table.row(node.id)

    def _verdict(self, node: Node, placer: GroupPlacer, wanted: Requirements) -> NodeVerdict:
        obstacles = [*self._eligibility_obstacles(node), *_needs(node, wanted)]
        state = self._state(node)
        score, scores = 0.0, None
        if state is not None:
            lacks_devices = any(obstacle.kind == _DEVICE for obstacle in obstacles)
            obstacles += [
                obstacle
                for obstacle in self._capacity_obstacles(state, placer)
                # Do not also report missing devices as being in use.
                if not (lacks_devices and obstacle.kind == "devices")
            ]
        # A rebooting node's volumes are unavailable only until it is back.
        is_away = node.status != "ready" and is_rebooting(node)
        if state is not None and not is_away and all(o.kind != _VOLUME for o in obstacles):
            volume_problem = placer.volumes.why(state)
            if volume_problem:
                obstacles.append(Obstacle(kind=_VOLUME, text=volume_problem))
        if not obstacles and state is not None and state.index >= 0:
            problem = placer.forbidden(state)
            if problem.startswith(RESERVED):
                obstacles.append(
                    Obstacle(kind="reservation", text=f"its free capacity is {problem}")
                )
            elif problem in _AVOIDED:
                obstacles.append(Obstacle(kind="recent failures", text=_AVOIDED[problem]))
            elif problem:
                kind = problem.partition(":")[0]
                obstacles.append(
                    Obstacle(kind=kind, text=suggestions.distinct_text(problem, node.name))
                )
            else:
                parts = placer.trial(state)
                if parts is not None:
                    scores = {name: value for name, value in parts.items() if value}
                    score = combine(parts)
        return NodeVerdict(
            node_id=node.id,
            node_name=node.name,
            datacenter=node.datacenter,
            node_pool=node.node_pool,
            fits=not obstacles,
            obstacles=obstacles,
            score=score,
            scores=scores,
            overloads=overloaded_resource(scores),
        )

    def _eligibility_obstacles(self, node: Node) -> list[Obstacle]:
        """Return the obstacles that make the node ineligible, for this job or for all jobs."""
        job, obstacles = self._job, []
        reason = not_ready(node)
        if reason:
            actual = node.status if node.status != "ready" else reason.removeprefix("node is ")
            if is_rebooting(node):
                actual, reason = REBOOTING, "node is rebooting"
            obstacles.append(
                Obstacle(kind="not ready", asked="ready", has=actual, text=f"the {reason}")
            )
        if not in_pool(job, node):
            pool = node.node_pool or DEFAULT_POOL
            obstacles.append(
                Obstacle(
                    kind="node pool",
                    asked=job.node_pool,
                    has=pool,
                    text=f'it is in node pool "{pool}", but the job is in "{job.node_pool}"',
                )
            )
        if not in_datacenters(node.datacenter, job.datacenters):
            requested = ", ".join(job.datacenters or ())
            obstacles.append(
                Obstacle(
                    kind="datacenter",
                    asked=requested,
                    has=node.datacenter,
                    text=f'it is in datacenter "{node.datacenter}", but the job requires {requested}',
                )
            )
        return obstacles

    def _capacity_obstacles(self, state: NodeState, placer: GroupPlacer) -> list[Obstacle]:
        """Return an obstacle for each exhausted dimension."""
        amount, allocatable = placer.ask.amount(state.have), state.have
        obstacles: list[Obstacle] = []
        for kind, unit, requested, used, total in (
            ("cpu", "MHz", amount.cpu, state.cpu, allocatable.cpu),
            ("memory", "MiB", amount.memory_mb, state.memory_mb, allocatable.memory_mb),
            ("disk", "MiB", amount.disk_mb, state.disk_mb, allocatable.disk_mb),
        ):
            if used + requested > total:
                free = max(0, total - used)
                obstacles.append(
                    Obstacle(
                        kind=kind,
                        asked=str(requested),
                        has=str(free),
                        text=f"{kind}: needs {requested:,} {unit}, but only {free:,} of {total:,} is free",
                    )
                )
        shortage = placer.ask.shortage(state)
        if shortage and shortage not in ("cpu", "memory", "disk"):
            kind = shortage.partition(":")[0]
            text = _SHORTAGES.get(shortage, shortage)
            obstacles.append(_until_exit(Obstacle(kind=kind, text=text), state))
        if not shortage:
            try:
                placer.ask.grant(state, self._entropy)
            except GrantError as problem:
                text, port = suggestions.port_text(str(problem)), str(problem).rpartition("=")[2]
                obstacles.append(
                    _until_exit(Obstacle(kind="network", asked=port, text=text), state)
                )
            state.forget_ports()
        return obstacles

    def _preemption_would_help(self, placer: GroupPlacer) -> bool:
        preemptor = Preemptor(self._cluster, self._job, placer)
        return preemptor.possible()

    def _placed(self, alloc: Allocation) -> PlacedAlloc:
        reported = (alloc.metrics.score_meta_data if alloc.metrics else None) or []
        chosen = next((score for score in reported if score.node_id == alloc.node_id), None)
        other = next((score for score in reported if score.node_id != alloc.node_id), None)
        other_node = self._snapshot.node(other.node_id) if other else None
        description = alloc.desired_description
        return PlacedAlloc(
            alloc_id=alloc.id,
            name=alloc.name,
            node_id=alloc.node_id,
            node_name=alloc.node_name,
            client_status=alloc.client_status,
            score=chosen.norm_score if chosen else 0.0,
            scores={name: value for name, value in (chosen.scores or {}).items() if value}
            if chosen
            else None,
            runner_up=other_node.name if other_node else "",
            runner_up_score=other.norm_score if other else 0.0,
            warning=description if description.startswith(PLACED_DESPITE) else "",
        )


_VOLUME = "host volume"
_DEVICE = "device"
_CAPACITY_KINDS = frozenset(
    {"cpu", "memory", "disk", "cores", "network", "devices", "max allocations exceeded"}
)
_SHORTAGES = {
    "cores": "not enough free CPU cores",
    "max allocations exceeded": "it is already running its maximum number of allocations",
    node_devices.EXHAUSTED: "the requested devices are in use",
    APART: "no matching free device shares a NUMA node with enough free cores",
}


def _until_exit(obstacle: Obstacle, state: NodeState) -> Obstacle:
    """If a stopping allocation holds the resource, name it in the obstacle."""
    for alloc in filter(stopping, state.holders()):
        amount = usage(alloc)
        held = {
            "network": any(str(port) == obstacle.asked for _, port, _, _ in ports_of(alloc)),
            "cores": bool(amount.cores),
            "devices": bool(amount.devices),
        }
        if held.get(obstacle.kind):
            text = f'{obstacle.text} until allocation {alloc.id} of job "{alloc.job_id}" exits'
            return msgspec.structs.replace(obstacle, has=suggestions.STOPPING, text=text)
    return obstacle


def _devices(node: Node, wanted: Requirements) -> list[Obstacle]:
    """Devices that the node would not have even if all of them were free."""
    reported = (node.node_resources.devices if node.node_resources is not None else None) or []
    if not wanted.devices or node_devices.has(wanted.devices, node_devices.device_groups(reported)):
        return []
    actual = ", ".join(
        f"{sum(i.healthy for i in resource.instances or ())} of {len(resource.instances or ())} "
        f"{resource.vendor}/{resource.type}/{resource.name}"
        for resource in reported
    )
    requested = ", ".join(f"{request.count} {request.name}" for request in wanted.devices)
    return [
        Obstacle(
            kind=_DEVICE,
            asked=requested,
            has=actual,
            text=f"devices: needs {requested}"
            + (f"; healthy on this node: {actual}" if actual else ", but the node has none"),
        )
    ]


def _needs(node: Node, wanted: Requirements) -> list[Obstacle]:
    """Drivers, constraints, volumes and networks that the node does not have."""
    obstacles: list[Obstacle] = []
    for driver in wanted.drivers:
        if not has_driver(node, driver):
            info = (node.drivers or {}).get(driver)
            is_unhealthy = info is not None and info.detected
            detail = f": {info.health_description}" if info and info.health_description else ""
            obstacles.append(
                Obstacle(
                    kind="driver",
                    asked=driver,
                    has=", ".join(drivers_of(node)),
                    text=f'its "{driver}" driver is unhealthy{detail}'
                    if is_unhealthy
                    else f'it does not have the "{driver}" driver',
                )
            )
    for constraint in wanted.constraints:
        left, right = resolve(constraint.l_target, node), resolve(constraint.r_target, node)
        if not holds(constraint.operand or "=", left, right):
            expression = (
                f"{constraint.l_target} {constraint.operand or '='} {constraint.r_target}".strip()
            )
            value = "not set" if left is None else f'"{left}"'
            obstacles.append(
                Obstacle(
                    kind="constraint",
                    asked=expression,
                    has=left or "",
                    text=f"constraint {expression}: the node's value is {value}",
                )
            )
    obstacles += _devices(node, wanted)
    for source, read_only in wanted.host_volumes:
        volume = find_volume(node.host_volumes, wanted.namespace, source)
        if volume is None:
            obstacles.append(
                Obstacle(kind=_VOLUME, asked=source, text=f'it has no host volume "{source}"')
            )
        elif volume.read_only and not read_only:
            obstacles.append(
                Obstacle(
                    kind=_VOLUME,
                    asked=source,
                    has="read only",
                    text=f'its host volume "{source}" is read-only',
                )
            )
    obstacles += [
        Obstacle(kind="network mode", asked=mode, text=f'it has no "{mode}" network')
        for mode in wanted.network_modes
        if not has_network(node, mode)
    ]
    if not obstacles:
        # For anything not covered above, use the scheduler's own reason.
        problem = Feasibility(wanted).problem(node)
        if problem:
            obstacles.append(Obstacle(kind="requirement", asked=problem, text=problem))
    return obstacles


def _next_index(allocs: list[Allocation]) -> int:
    """The lowest index that none of a group's allocations has."""
    used = {index_of(alloc.name) for alloc in allocs}
    return next(index for index in range(len(used) + 1) if index not in used)


def drivers_of(node: Node) -> list[str]:
    """Return the names of a node's healthy drivers."""
    names = {
        name for name, driver in (node.drivers or {}).items() if driver.detected and driver.healthy
    }
    for name, value in (node.attributes or {}).items():
        if name.startswith("driver.") and name.count(".") == 1 and value in ("1", "true"):
            names.add(name[7:])
    return sorted(names)


def _verdict_sort_key(verdict: NodeVerdict) -> tuple[bool, int, float, str]:
    """Nodes that fit, best first; then the fewest obstacles, then the smallest shortage. A mismatch counts as a total one."""
    short = 0.0
    for obstacle in verdict.obstacles or ():
        if obstacle.asked.isdigit() and obstacle.has.isdigit() and int(obstacle.asked):
            short += 1 - int(obstacle.has) / int(obstacle.asked)
        elif obstacle.has == REBOOTING:  # This obstacle is temporary.
            short -= 1
        else:
            short += 1
    return (not verdict.fits, len(verdict.obstacles or ()), short - verdict.score, verdict.node_id)
