"""Garbage collect finished evaluations and their allocations, dead jobs, finished deployments, down
nodes and expired tokens.

`collect` is the pure decision; `Garbage` calls it periodically and on operator request. Ages
come from the objects' own timestamps, so every leader reaches the same result.
"""

import asyncio
import functools
import itertools
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator

import msgspec

from nomadpy.fsm.commands import (
    ACLTokenDelete,
    DeploymentDelete,
    EvalDelete,
    JobBatchPurge,
    JoinTokenDelete,
    NodeDeregister,
    OneTimeTokenDelete,
)
from nomadpy.jobspec.dependencies import targets
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.handover import UNPLACED_RETENTION_NS, is_awaited, is_unreplaced
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.node import Node, has_left, is_drained, is_rebooting
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.stacks.variables import restore_path
from nomadpy.models.statuses import CLIENT_TERMINAL, DESIRED_TERMINAL, EVAL_TERMINAL
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop import clock_jumps
from nomadpy.runtime.event_loop.task_pacing import in_steps
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.server.workloads.allocations.unreplaced import abandon_unreplaced
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import ALLOCS, EVALS, RUNS, JobKey
from nomadpy.state.tables import restore_mode
from nomadpy.state.tables.host_volumes import holds_data

log = logs.get(__name__)

IN_ONE_ENTRY = 120
"""Small enough to apply quickly, but still a large entry, which is applied without scans (server/kernel/fsm_timing.py)."""
PURGE_LOOK_S = 0.5
LEFT_NODE_GC_S = 300.0
"""How long a node that left stays listed, which is enough for a reboot."""
JOIN_TOKEN_GC_S = 3600.0
"""How long an expired join token stays listed, so that its creator can see why it is rejected."""


class Collected(msgspec.Struct, frozen=True, kw_only=True):
    """The IDs to delete: jobs as (namespace, ID), and tokens by accessor. `one_time_tokens` and
    `join_tokens` count expired ones.
    """

    evals: list[str] = []
    allocs: list[str] = []
    jobs: list[tuple[str, str]] = []
    deployments: list[str] = []
    nodes: list[str] = []
    tokens: list[str] = []
    one_time_tokens: int = 0
    join_tokens: int = 0


def _is_scaled_to_zero(job: Job) -> bool:
    """Whether a group is only temporarily scaled to zero by its scaling policy."""
    return any(
        not group.count and group.scaling is not None and group.scaling.enabled
        for group in job.task_groups or []
    )


def _awaits_restore(snapshot: Snapshot, job: Job) -> bool:
    """Whether an unfinished restore of the cluster, the job or its stack will start the job again."""
    if job.status_description == restore_mode.STOPPED_BY_RESTORE:
        return True
    if not job.stop or job.parent_id:
        return False
    names = filter(None, (job.id, owning_stack(job)))
    return any(snapshot.variable(job.namespace, restore_path(name)) for name in names)


def collect(
    snapshot: Snapshot,
    settings: ServerSettings,
    *,
    now_ns: int,
    force: bool = False,
    steady_s: float = float("inf"),
) -> Collected:
    """Return the objects that have been terminal for longer than their threshold, or all terminal
    ones with `force`.

    steady_s: the time since the clock jumped. A jump alone deletes history, but no job that a user submitted, node or token.
    """

    def old(time_ns: int, threshold_s: float) -> bool:
        return force or time_ns <= now_ns - int(threshold_s * 1e9)

    def is_confirmed(age_s: float) -> bool:
        return force or age_s <= steady_s

    needed = _needed(snapshot)
    jobs = [
        (job.namespace, job.id)
        for job in snapshot.jobs(None)
        if job.status == "dead"
        and (job.namespace, job.id) not in needed
        and not _awaits_restore(snapshot, job)
        and (job.stop or (job.type in ("batch", "sysbatch") and not _is_scaled_to_zero(job)))
        and (job.parent_id or is_confirmed(settings.job_gc_s))
        and (
            old(job.submit_time, settings.job_gc_s)
            or clock_jumps.is_future(job.submit_time, now_ns)
        )
        and all(
            _has_finished(a) and old(a.modify_time, settings.job_gc_s)
            for a in snapshot.allocs_by_job(job.namespace, job.id)
        )
        and all(
            _is_done(e) and old(e.modify_time, settings.eval_gc_s)
            for e in snapshot.evals_by_job(job.namespace, job.id)
        )
    ]
    deleted_jobs = set(jobs)
    handover_ns = now_ns if is_confirmed(UNPLACED_RETENTION_NS / 1e9) else 0
    evals: list[str] = []
    allocs: list[str] = []
    for evaluation in snapshot.evals():
        if not _is_done(evaluation):
            continue
        key = (evaluation.namespace, evaluation.job_id)
        job = snapshot.job(*key)
        batch = evaluation.type in ("batch", "sysbatch")
        threshold = settings.batch_eval_gc_s if batch else settings.eval_gc_s
        if key not in deleted_jobs and not old(evaluation.modify_time, threshold):
            continue
        eval_allocs = snapshot.allocs_by_eval(evaluation.id)
        # A batch job's finished allocations record that its work is done, so they are kept as long as the
        # job.
        keep = (
            batch
            and job is not None
            and key not in deleted_jobs
            and (not job.stop or key in needed)
        )
        removable = [
            a
            for a in eval_allocs
            if _has_finished(a)
            and not keep
            and _unneeded(snapshot, a)
            and (key in deleted_jobs or not _is_handing_over(snapshot, a, handover_ns))
        ]
        if len(removable) == len(eval_allocs):
            evals.append(evaluation.id)
        allocs.extend(a.id for a in removable)
    allocs += [
        a.id
        for eval_id in sorted(
            eval_key
            for eval_key in snapshot.tables[ALLOCS.name].index_keys("eval")
            if snapshot.eval(eval_key) is None
        )
        for a in snapshot.allocs_by_eval(eval_id)
        if _has_finished(a) and _outlived(snapshot, a) and old(a.modify_time, settings.job_gc_s)
    ]
    deployments = [
        d.id
        for d in snapshot.deployments()
        if d.status in ("successful", "failed", "cancelled")
        and old(d.modify_time, settings.deployment_gc_s)
        and all(_has_finished(a) for a in snapshot.allocs_by_deployment(d.id))
        and (force or (d.namespace, d.job_id) in deleted_jobs or not _explains_history(snapshot, d))
    ]
    present = {(n.name, n.http_addr) for n in snapshot.nodes() if n.status == "ready"}
    nodes = [
        n.id
        for n in snapshot.nodes()
        if n.status in ("down", "disconnected")
        and old(n.status_updated_at * 1_000_000_000, kept_s := _node_gc_s(snapshot, n, settings))
        and is_confirmed(kept_s)
        and (force or not (settings.keeps_lost_nodes and _is_missed(n, present)))
        and all(_has_finished(a) or is_unreplaced(a) for a in snapshot.allocs_by_node(n.id))
    ]
    tokens = [
        token.accessor_id
        for token in snapshot.acl_tokens_that_expire()
        if token.expires_ns <= now_ns
        and old(token.expires_ns, settings.acl_token_gc_s)
        and is_confirmed((token.expires_ns - token.create_time) / 1e9)
    ]
    return Collected(
        evals=evals,
        allocs=allocs,
        jobs=jobs,
        deployments=deployments,
        nodes=nodes,
        tokens=tokens,
        one_time_tokens=sum(t.expires_ns <= now_ns for t in snapshot.one_time_tokens()),
        join_tokens=sum(
            old(t.expires_ns, JOIN_TOKEN_GC_S)
            for t in snapshot.join_tokens()
            if t.expires_ns <= now_ns
        ),
    )


def _is_missed(node: Node, present: set[tuple[str, str]]) -> bool:
    """Whether a down node was neither retired nor reinstalled. Collecting it would end its alert, although nothing was fixed."""
    if has_left(node) or (is_drained(node) and not is_rebooting(node)):
        return False
    return (node.name, node.http_addr) not in present


def _node_gc_s(snapshot: Snapshot, node: Node, settings: ServerSettings) -> float:
    if has_left(node) and not holds_data(snapshot, node):
        return min(LEFT_NODE_GC_S, settings.node_gc_s)
    return settings.node_gc_s


def without_results(snapshot: Snapshot, keys: Iterable[JobKey]) -> list[JobKey]:
    """Return the dispatched jobs among `keys` that have ended, and that neither an unarchived result nor another job refers to."""
    needed = _needed(snapshot)
    return [
        key
        for key in keys
        if key not in needed
        and (job := snapshot.job(*key)) is not None
        and job.dispatched
        and job.status == "dead"
        and not _has_unarchived_run(snapshot, job)
    ]


def _has_unarchived_run(snapshot: Snapshot, job: Job) -> bool:
    row = snapshot.run_of(job)
    return row is not None and snapshot.rows(RUNS).get(row.run.id) is not None


def _explains_history(snapshot: Snapshot, deployment: Deployment) -> bool:
    """Whether `job history` needs the deployment to show that a version it lists failed."""
    if deployment.status != "failed":
        return False
    version = snapshot.job_version(deployment.namespace, deployment.job_id, deployment.job_version)
    return version is not None and version.create_index == deployment.job_create_index


def _needed(snapshot: Snapshot) -> set[JobKey]:
    """Return the jobs that live jobs depend on, because their outcome is checked again for each new
    version.
    """
    needed: set[JobKey] = set()
    for job in snapshot.jobs_with_dependencies():
        is_live = job.status != "dead" or _awaits_restore(snapshot, job)
        for key in targets(job) if is_live else ():
            needed.add(key)
            target = snapshot.job(*key)
            if target is not None and target.periodic is not None:
                launches = snapshot.jobs_by_parent(*key)
                newest = max(
                    launches, key=lambda child: (child.create_index, child.id), default=target
                )
                needed.add((newest.namespace, newest.id))
    return needed


def _is_done(evaluation: Evaluation) -> bool:
    return evaluation.status in EVAL_TERMINAL


def _has_finished(alloc: Allocation) -> bool:
    """Whether none of its tasks is running or will run."""
    if alloc.client_status in CLIENT_TERMINAL:
        return True
    # "pending" is also the status between the main tasks' end and the start of poststop tasks.
    never_started = all(state.state == "pending" for state in (alloc.task_states or {}).values())
    return (
        alloc.desired_status in DESIRED_TERMINAL
        and alloc.client_status == "pending"
        and never_started
    )


def _is_handing_over(snapshot: Snapshot, alloc: Allocation, now_ns: int) -> bool:
    job = snapshot.job(alloc.namespace, alloc.job_id)
    return job is not None and not job.stop and is_awaited(alloc, snapshot.alloc, now_ns)


def _unneeded(snapshot: Snapshot, alloc: Allocation) -> bool:
    """Whether the job no longer needs the allocation: a failed one is needed until it is rescheduled."""
    job = snapshot.job(alloc.namespace, alloc.job_id)
    if job is None or job.stop or alloc.desired_status != "run":
        return True
    return alloc.client_status != "failed" or bool(alloc.next_allocation)


def _outlived(snapshot: Snapshot, alloc: Allocation) -> bool:
    """Whether an allocation without an evaluation can be deleted. Operators can delete evaluations
    of live jobs.
    """
    job = snapshot.job(alloc.namespace, alloc.job_id)
    if job is None:
        return True
    return (job.stop or job.type not in ("batch", "sysbatch")) and _unneeded(snapshot, alloc)


def _drain_batches[T](ids: list[T]) -> Iterator[list[T]]:
    """Drain the list in order. It may hold the last references to a million IDs, which must be freed gradually."""
    ids.reverse()
    while ids:
        yield [ids.pop() for _ in range(min(IN_ONE_ENTRY, len(ids)))]


class Garbage(Duty):
    """Runs periodic garbage collection and cleans up after purged jobs."""

    name = "garbage"
    tables = ("jobs", "runs")

    def __init__(
        self,
        core: Core,
        run_blocking: RunBlocking,
        before_deleting: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """run_blocking: runs a function off the event loop. before_deleting: saves what must outlive a sweep."""
        self._before_deleting = before_deleting
        self._core = core
        self._run_blocking = run_blocking
        self._purged: dict[tuple[str, str], None] = {}
        self._lost_results: dict[JobKey, None] = {}
        self._wake = asyncio.Event()

    async def _resume_purges(self) -> None:
        """Resume the purges that a previous leader did not finish, without reading any allocation."""
        snapshot = self._core.snapshot()
        referenced = itertools.chain.from_iterable(
            snapshot.tables[table.name].index_keys("job") for table in (ALLOCS, EVALS)
        )
        deleted_jobs = {key async for key in in_steps(referenced) if snapshot.job(*key) is None}
        for namespace, job_id in sorted(deleted_jobs):
            self._purge(namespace, job_id)

    def changed(self, changes: ChangeSet) -> None:
        """Start purging every deleted job, and the job of every deleted or archived result."""
        for change in changes.changes:
            if change.after is not None:
                continue
            if change.table == "jobs":
                self._purge(change.before.namespace, change.before.id)
            # Only the runs API sets a fingerprint. Jobs from Nomad's dispatch route stay as long as they do in Nomad.
            elif (
                change.table == "runs"
                and change.before.fingerprint
                and change.before.run.run_job_id
            ):
                run = change.before.run
                self._lost_results[run.namespace, run.run_job_id] = None
                self._wake.set()

    def _purge(self, namespace: str, job_id: str) -> None:
        """Delete the allocations and evaluations of a deleted job once its tasks have ended."""
        self._purged[(namespace, job_id)] = None
        self._wake.set()

    async def run(self) -> None:
        """Sweep on the interval, and after purges, until canceled."""
        await self._resume_purges()
        loop = asyncio.get_running_loop()
        next_sweep = loop.time() + self._core.settings.gc_interval_s
        while True:
            try:
                async with asyncio.timeout_at(next_sweep):
                    if not (self._purged or self._lost_results):
                        self._wake.clear()
                        await self._wake.wait()
                    await asyncio.sleep(PURGE_LOOK_S)
            except TimeoutError:
                next_sweep = loop.time() + self._core.settings.gc_interval_s
                await self._attempt(self.sweep(force=False))
            if self._lost_results:
                await self._attempt(self._purge_without_results())
            if self._purged:
                await self._attempt(self._finish_purges())

    async def _attempt(self, work: Coroutine[None, None, object]) -> None:
        try:
            await work
        except NomadError as error:
            log.warning("garbage collection failed", error=error.message)

    async def _purge_without_results(self) -> None:
        """Extend the limit on a namespace's results to their jobs. If this fails, a later sweep deletes them."""
        keys = self._lost_results
        self._lost_results = {}
        if self._before_deleting is not None:
            await self._before_deleting()
        for jobs in _drain_batches(without_results(self._core.snapshot(), keys)):
            await self._core.propose(JobBatchPurge(jobs=jobs, only_dead=True))

    async def _finish_purges(self) -> None:
        async for key in in_steps(list(self._purged)):
            snapshot = self._core.snapshot()
            if snapshot.job(*key) is not None:
                # The job was registered again, so the old one's leftovers are now its history.
                del self._purged[key]
                continue
            allocs = list(snapshot.allocs_by_job(*key))
            evals = list(snapshot.evals_by_job(*key))
            if not all(_has_finished(a) for a in allocs):
                continue
            # Delayed evaluations are waiting for a job that no longer exists.
            if not all(_is_done(e) or e.wait_until != ZERO_TIME for e in evals):
                continue
            deployments = [d.id for d in snapshot.deployments_by_job(*key)]
            await self._delete([e.id for e in evals], [a.id for a in allocs])
            if deployments:
                await self._core.propose(DeploymentDelete(ids=deployments))
            del self._purged[key]

    async def _delete(self, evals: list[str], allocs: list[str]) -> None:
        for eval_ids, alloc_ids in itertools.zip_longest(
            _drain_batches(evals), _drain_batches(allocs)
        ):
            await self._core.propose(EvalDelete(eval_ids=eval_ids or [], alloc_ids=alloc_ids or []))

    async def _deregister(self, node_ids: list[str], seen_at: int) -> None:
        """Remove the nodes that have not changed since index `seen_at`: a sweep can take minutes, and nodes come back."""

        def unchanged() -> list[str]:
            nodes = map(self._core.snapshot().node, node_ids)
            return [node.id for node in nodes if node and node.modify_index <= seen_at]

        on_node = self._core.snapshot().allocs_by_node
        await abandon_unreplaced(
            self._core, [a.id for node_id in unchanged() for a in on_node(node_id)]
        )
        if still_down := unchanged():
            await self._core.propose(NodeDeregister(node_ids=still_down, evaluations=[]))

    @counted
    async def sweep(self, *, force: bool) -> None:
        """Collect once. With `force`, ignore the age thresholds."""
        core = self._core
        seen_at = core.snapshot().index
        scan = functools.partial(
            collect,
            core.snapshot(),
            core.settings,
            now_ns=core.clock.now_ns(),
            force=force,
            steady_s=clock_jumps.steady_s(core.clock),
        )
        # This scans every object. Terminal objects stay terminal, so the result remains valid as the state
        # advances.
        garbage: Collected = await self._run_blocking(scan)
        # Its snapshot would keep every deleted row in memory.
        del scan
        if garbage == Collected():
            return
        if self._before_deleting is not None:
            await self._before_deleting()
        kinds = ("evals", "allocs", "jobs", "deployments", "nodes", "tokens")
        counts = {kind: len(getattr(garbage, kind)) for kind in kinds}
        await self._delete(garbage.evals, garbage.allocs)
        for jobs in _drain_batches(garbage.jobs):
            await core.propose(JobBatchPurge(jobs=jobs, only_dead=True))
        for deployments in _drain_batches(garbage.deployments):
            await core.propose(DeploymentDelete(ids=deployments))
        for nodes in _drain_batches(garbage.nodes):
            await self._deregister(nodes, seen_at)
        for expired in _drain_batches(garbage.tokens):
            await core.propose(ACLTokenDelete(accessor_ids=expired, only_expired=True))
        if garbage.one_time_tokens:
            await core.propose(OneTimeTokenDelete())
        if garbage.join_tokens:
            await core.propose(JoinTokenDelete())
        log.info("garbage collection finished", **counts)
