"""Check invariants after each applied entry, and check the final state after all faults are healed.

`Watch` sees every entry on every server, and `settled` and the later checks inspect the healed cluster. A violation raises an
exception with the details.
"""

import asyncio
from collections.abc import Callable, Container
from itertools import combinations

from nomadpy.fsm.formats import HIGHEST
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.exclusive_resources import clash, followed
from nomadpy.models.jobs.job import Job, find_group
from nomadpy.models.nodes.host_volume import (
    SINGLE_WRITER,
    access_of,
    host_requests,
    index_of,
    source_of,
)
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.scheduler.capacity.fit import allocs_fit
from nomadpy.server.cluster.peers.state_check import Verdict
from nomadpy.simulator.cluster import SimCluster, SimServer
from nomadpy.simulator.workloads.frameworks import FrameworkWorkload
from nomadpy.simulator.workloads.job_dependencies import GraphWatch
from nomadpy.simulator.workloads.jobs import NOWHERE, SCALED_TO, At, Promise
from nomadpy.simulator.workloads.port_claims import claim_problem
from nomadpy.simulator.workloads.quotas import QuotaWatch
from nomadpy.simulator.workloads.update_invariants import ROLLED_BACK, update_problem
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import RESTORED


class ViolationError(AssertionError):
    """An invariant was violated."""


async def until(look: Callable[[], str], seconds: float, what: str) -> None:
    """Wait until `look` reports no problem. On a timeout, raises ViolationError with the last one."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + seconds
    while reason := look():
        if loop.time() > deadline:
            raise ViolationError(f"waited {seconds:g} virtual seconds for {what}: {reason}")
        await asyncio.sleep(0.25)


Restores = dict[int, dict[str, At]]
"""The job states in each restored snapshot, by the index of the restore."""


class Watch:
    """Checks every applied entry on every server."""

    def __init__(self, cluster: SimCluster, *, updates: bool = False) -> None:
        """updates: whether to check deployments (workloads/update_invariants.py)."""
        self._cluster = cluster
        self.updates = updates
        self._digests: dict[int, tuple[str, str]] = {}
        self._leaders: dict[int, str] = {}
        self._restored: dict[int, str] = {}
        self.restores: Restores = {}
        self._quotas = QuotaWatch()
        self.graphs: GraphWatch | None = None
        self.frameworks: FrameworkWorkload | None = None
        self.claims = False
        self._newest = 0
        self._exited: set[str] = set()
        self.entries = 0
        self.violations: list[str] = []

    def attach(self, server: SimServer) -> None:
        """Watch a server's current process."""
        process = server.process
        assert process is not None
        process.store.subscribe(lambda changes: self._applied(server, changes))
        process.raft.on_leadership(lambda leads, term: self._elected(server, leads, term))
        process.server.state_check.on_difference = lambda verdict: self._differs(server, verdict)

    def raise_any(self) -> None:
        """Raise the first recorded violation. Listeners cannot raise, because Raft would treat that as its own failure."""
        if self.violations:
            raise ViolationError(self.violations[0])

    def _applied(self, server: SimServer, changes: ChangeSet) -> None:
        self.entries += 1
        assert server.process is not None
        snapshot = server.process.store.snapshot()
        if changes.restored:
            if snapshot.table_index(RESTORED) == changes.index:
                self._was_restored(server, snapshot)
            self._quotas.restored()
            return
        digest = str([(c.table, str(c.key), _mark(c.after)) for c in changes.changes])
        first = self._digests.setdefault(changes.index, (server.name, digest))
        if first[1] != digest:
            self.violations.append(
                f"entry {changes.index} changed other things on {server.name} than on {first[0]}"
            )
        if changes.index > self._newest:
            # Only once, even if a server replays its log.
            self._newest = changes.index
            problem = self._quotas.problem(snapshot, {c.table for c in changes.changes})
            if not problem and self.graphs is not None:
                problem = self.graphs.problem(snapshot, changes)
            if not problem and self.frameworks is not None:
                problem = self.frameworks.problem(snapshot, changes)
            if not problem and self.claims:
                problem = claim_problem(snapshot)
            if problem:
                self.violations.append(f"at entry {changes.index} {problem}")
            if self.updates and (problem := update_problem(snapshot, changes.changes)):
                self.violations.append(f"at entry {changes.index} {problem}")
        allocs = [c.after for c in changes.changes if c.table == "allocs" and c.after]
        self._exited.update(a.id for a in allocs if a.client_status in ("complete", "failed"))
        for node_id in dict.fromkeys(alloc.node_id for alloc in allocs):
            self._capacity(snapshot, node_id, changes.index)

    def _differs(self, server: SimServer, verdict: Verdict) -> None:
        self.violations.append(f"{server.name} finds that states differ: {verdict}")

    def _was_restored(self, server: SimServer, snapshot: Snapshot) -> None:
        """Handle an operator's restore, or a Raft snapshot taken at the same index."""
        store = server.process.store if server.process is not None else None
        checksum = store.checksum() if store is not None else ""
        if self._restored.setdefault(snapshot.index, checksum) != checksum:
            self.violations.append(
                f"{server.name} was restored to another state at {snapshot.index} than others"
            )
        self.restores[snapshot.index] = {job.id: _at(job) for job in snapshot.jobs()}

    def _capacity(self, snapshot: Snapshot, node_id: str, index: int) -> None:
        node = snapshot.node(node_id)
        if node is None:
            return
        live = [a for a in snapshot.allocs_by_node(node_id) if is_live(a)]
        fit = allocs_fit(node, live)
        if not fit.ok:
            self.violations.append(
                f"node {node.name} is over its capacity at entry {index}: {fit.dimension}"
            )
        twice = written_twice(snapshot, node_id) or held_twice(snapshot, node_id, self._exited)
        if twice:
            self.violations.append(f"at entry {index} {twice}")

    def _elected(self, server: SimServer, leads: bool, term: int) -> None:
        if leads and self._leaders.setdefault(term, server.name) != server.name:
            self.violations.append(
                f"term {term} has two leaders: {self._leaders[term]} and {server.name}"
            )


def is_live(alloc: Allocation) -> bool:
    """Whether an allocation should run and is not terminal."""
    return alloc.desired_status == "run" and alloc.client_status not in CLIENT_TERMINAL


def held_twice(snapshot: Snapshot, node_id: str, exited: Container[str] = ()) -> str:
    """Describe two allocations that hold the same port, core, device or volume and have not exited, or return "".

    A successor can already be assigned its predecessor's resources while it waits to start.
    exited: allocations that have reported their exit, which a restored snapshot can still show as running.
    """
    present = [
        a
        for a in snapshot.allocs_by_node(node_id)
        if a.client_status not in CLIENT_TERMINAL and (is_live(a) or a.id not in exited)
    ]
    for first, second in combinations(present, 2):
        conflict = clash(first, second)
        follows = first.id in followed(second) or second.id in followed(first)
        both_run = first.client_status == second.client_status == "running"
        if conflict and (both_run or not follows):
            return f"{conflict} of node {node_id} is held by {first.id} and {second.id}"
    return ""


def written_twice(snapshot: Snapshot, node_id: str) -> str:
    """Describe a single-writer volume on the node that has two live writers, or return ""."""
    writers: dict[str, str] = {}
    for alloc in snapshot.allocs_by_node(node_id):
        if not is_live(alloc):
            continue
        for request in host_requests(find_group(alloc.job, alloc.task_group)):
            if request.read_only or access_of(request) != SINGLE_WRITER:
                continue
            source = source_of(request, index_of(alloc.name))
            other = writers.setdefault(source, alloc.id)
            if other != alloc.id:
                return f"volume {source} of node {node_id} is written by {other} and {alloc.id}"
    return ""


def unsettled(cluster: SimCluster, promises: list[Promise]) -> str:
    """Why the cluster has not settled yet; "" when it has."""
    leader = cluster.leader()
    if leader is None or leader.process is None:
        return "no leader"
    snapshot = leader.process.store.snapshot()
    for server in cluster.live():
        if server.process is not None and server.process.store.index != snapshot.index:
            return (
                f"{server.name} is at {server.process.store.index}, the leader at {snapshot.index}"
            )
    node_ids = {client.node_id for client in cluster.clients}
    down = [n.name for n in snapshot.nodes() if n.status != "ready" and n.id in node_ids]
    if down:
        return f"nodes not ready: {down}"
    running = {alloc_id for client in cluster.clients for alloc_id in client.running}
    for promise in promises:
        reason = _job_unsettled(snapshot, promise, running)
        if reason:
            return reason
    desired = {a.id for a in snapshot.allocs() if is_live(a)}
    stray = running - desired
    if stray:
        return f"{len(stray)} allocations run that nobody wants: {sorted(stray)[:3]}"
    return ""


def _job_unsettled(snapshot: Snapshot, promise: Promise, running: set[str]) -> str:
    job = snapshot.job(promise.namespace, promise.job_id)
    if job is None:
        return f"{promise.job_id} is not there"
    unscaled = [g for g in job.task_groups or [] if g.scaling and g.count != SCALED_TO]
    if unscaled and not job.stop:
        return f"{promise.job_id} is not scaled from {unscaled[0].count} to {SCALED_TO}"
    expected = 0 if job.stop else sum(g.count for g in job.task_groups or [])
    allocs = snapshot.allocs_by_job(promise.namespace, promise.job_id)
    evaluations = snapshot.evals_by_job(promise.namespace, promise.job_id)
    if promise.may_wait and any(e.status == "pending" for e in evaluations):
        return f"{promise.job_id} has an evaluation to come"
    is_blocked = promise.may_wait and any(e.status == "blocked" for e in evaluations)
    if promise.kind in ("system", "sysbatch") and not job.stop:
        return _nodes_unsettled(snapshot, promise, allocs, running, waits=is_blocked)
    if promise.kind == "batch" and not job.stop:
        done = {
            a.name
            for a in allocs
            if a.client_status == "complete" and a.job and a.job.version == job.version
        }
        live = {a.name for a in allocs if is_live(a)}
        if live:
            return f"{promise.job_id}: {len(live)} batch allocations still run"
        # A batch job is done when each of its names has completed, in this version or, unchanged, an earlier one.
        completed = {a.name for a in allocs if a.client_status == "complete"}
        return (
            ""
            if len(completed | done) >= expected or is_blocked
            else f"{promise.job_id}: {len(completed)} of {expected} done"
        )
    live_allocs = [a for a in allocs if is_live(a)]
    unknown = [a.id for a in live_allocs if a.client_status == "unknown"]
    if unknown:
        # Its replacement shares its name until its node reports its status.
        return f"{promise.job_id}: nobody knows of {unknown}"
    if len(live_allocs) > expected or (len(live_allocs) < expected and not is_blocked):
        return f"{promise.job_id} has {len(live_allocs)} live allocations, wants {expected}"
    idle = [a.id for a in live_allocs if a.id not in running]
    if idle:
        return f"{promise.job_id}: {len(idle)} allocations do not run on their node"
    names = {a.name for a in live_allocs}
    if len(names) != len(live_allocs) and promise.may_revert:
        present = sorted((a.name, a.job.version if a.job else -1) for a in live_allocs)
        return f"{promise.job_id} has canaries alongside an old version: {present}"
    if len(names) != len(live_allocs):
        raise ViolationError(f"{promise.job_id}: an allocation name is live twice: {sorted(names)}")
    return ""


def _nodes_unsettled(
    snapshot: Snapshot,
    promise: Promise,
    allocs: list[Allocation],
    running: set[str],
    *,
    waits: bool,
) -> str:
    """Like `_job_unsettled`, for system and sysbatch jobs."""
    count_by_node: dict[str, int] = {}
    for alloc in allocs:
        if is_live(alloc):
            if alloc.id not in running:
                return f"{promise.job_id}: {alloc.id} does not run on its node"
            if promise.kind == "sysbatch":
                return f"{promise.job_id} still runs"
            count_by_node[alloc.node_id] = count_by_node.get(alloc.node_id, 0) + 1
        elif promise.kind == "sysbatch" and alloc.client_status == "complete":
            count_by_node.setdefault(alloc.node_id, 1)
    twice = [node_id for node_id, count in count_by_node.items() if count > 1]
    if twice:
        return f"{promise.job_id} is more than once on {twice}"
    missing = [node.name for node in snapshot.nodes() if node.id not in count_by_node]
    return f"{promise.job_id} is not on {missing}" if missing and not waits else ""


def check_final(cluster: SimCluster, promises: list[Promise], restores: Restores) -> None:
    """Check that the settled cluster has every acknowledged write, and that all servers have the same state."""
    servers = cluster.live()
    sums = {s.name: s.process.store.checksum() for s in servers if s.process is not None}
    if len(set(sums.values())) != 1:
        raise ViolationError(f"the servers' states differ at one index: {sums}")
    process = servers[0].process
    assert process is not None
    snapshot = process.store.snapshot()
    for promise in promises:
        if snapshot.job(promise.namespace, promise.job_id) is None:
            raise ViolationError(f"{promise.job_id} was acknowledged and is gone")
    check_promises(snapshot, promises, restores)
    behind = [
        s.name for s in servers if s.process and s.process.store.snapshot().log_format() < HIGHEST
    ]
    if behind:
        raise ViolationError(
            f"all servers are upgraded, but finalization did not complete: {behind}"
        )


def check_promises(snapshot: Snapshot, promises: list[Promise], restores: Restores) -> None:
    """Check that every job is in a state that its owner expects, or in one from a later restore.

    By design, a restore undoes the writes acknowledged below its index, but none above it.
    """
    last = max(restores, default=0)
    for promise in promises:
        possible = promise.possible
        if promise.acknowledged_at < last:
            possible = [restores[last].get(promise.job_id, NOWHERE), *promise.doubts]
        # A stop request names no generation, so after a restore it may apply to an earlier one.
        earlier = {jobs[promise.job_id][0] for jobs in restores.values() if promise.job_id in jobs}
        if any(stopped for _, stopped in possible):
            possible += [(generation, True) for generation in sorted(earlier)]
        job = snapshot.job(promise.namespace, promise.job_id)
        at = NOWHERE if job is None else _at(job)
        if at not in possible and job is not None and promise.may_revert:
            at = _before_rollback(snapshot, job)
        if at not in possible:
            raise ViolationError(
                f"{promise.job_id} is at {at}; its owner knows that it is one of {possible}"
            )


def _before_rollback(snapshot: Snapshot, job: Job) -> At:
    """Return the job's state before an automatic rollback, or its current state if there was none."""
    number = job.version - 1 if job.stop else job.version
    earlier = snapshot.job_version(job.namespace, job.id, number - 1)
    rolled_back = any(
        deployment.job_version == number - 1
        and ROLLED_BACK in deployment.status_description
        and deployment.job_create_index == job.create_index
        for deployment in snapshot.deployments_by_job(job.namespace, job.id)
    )
    if not rolled_back or earlier is None:
        return _at(job)
    return _at(earlier)[0], job.stop


def _at(job: Job) -> At:
    return int((job.meta or {}).get("generation", "0")), job.stop


def _mark(row: object) -> tuple[object, ...]:
    return (
        getattr(row, "modify_index", None),
        getattr(row, "status", None),
        getattr(row, "client_status", None),
        getattr(row, "desired_status", None),
    )
