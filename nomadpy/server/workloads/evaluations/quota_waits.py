"""Choose which evaluations to unblock when quota becomes available.

Thousands of batch jobs may be waiting on one quota, and each finished allocation makes room for
only a few. Only evaluations that fit are sent to the broker, highest priority first, each
assuming that the earlier ones use their share. Once an unblocked evaluation finishes, whatever
the outcome, the rest are reconsidered. None is tried twice for the same capacity
(blocked_evals.py).
"""

from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.jobs.job import Job
from nomadpy.models.quotas import usage
from nomadpy.models.quotas.limits import excesses, limits
from nomadpy.models.quotas.quota import QuotaSpec
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.scheduler.settings import effective_config
from nomadpy.server.workloads.evaluations.blocked_evals import BlockedEvals
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import ALLOCS, QUOTAS

Need = tuple[tuple[str, int], ...]
"""One allocation's usage, by the resource names in models/quotas/usage.py."""
Needs = dict[str, tuple[Job, list[tuple[str, Need]]]]
"""Maps an evaluation to its job and each group's usage per allocation."""
_MAX_CACHED_NEEDS = 1_000


class QuotaWaits:
    """Tracks evaluations that were unblocked for a quota and have not finished yet."""

    def __init__(self, blocked: BlockedEvals) -> None:
        self._blocked = blocked
        self._unblocked: dict[str, str] = {}  # evaluation id -> quota
        self._needs: Needs = {}

    def restore(self, snapshot: Snapshot) -> list[Evaluation]:
        """Check every quota, because the previous leader's unblocked set is unknown."""
        self._unblocked.clear()
        waited_for = self._blocked.quotas_got_room(snapshot.rows(QUOTAS).keys(), snapshot.index)
        return [
            evaluation
            for name in waited_for
            for evaluation in self._wake(snapshot, name, snapshot.index)
        ]

    def changed(self, snapshot: Snapshot, changes: ChangeSet) -> list[Evaluation]:
        """Return the evaluations that one entry's changes unblock."""
        unblocked: list[Evaluation] = []
        if not len(snapshot.tables[QUOTAS.name]):
            return unblocked
        if any(change.table in ("scheduler_config", "node_pools") for change in changes.changes):
            # These determine whether memory_max counts.
            self._needs.clear()
        decided = [
            self._unblocked.pop(change.key)
            for change in changes.changes
            if change.table == "evals" and change.key in self._unblocked
        ]
        available = quotas_with_room(snapshot, changes)
        for quota in dict.fromkeys((*available, *decided)):
            unblocked += self._wake(snapshot, quota, changes.index if quota in available else 0)
        return unblocked

    def _wake(self, snapshot: Snapshot, name: str, index: int) -> list[Evaluation]:
        quota = snapshot.quota(name)
        if quota is None:
            unblocked = self._blocked.unblock_quota(name, index)
        else:
            if len(self._needs) > 2 * len(self._blocked) + _MAX_CACHED_NEEDS:
                self._needs.clear()
            chooser = _Chooser(snapshot, quota, self._needs)
            unblocked = self._blocked.unblock_quota(name, index, chooser.fits)
        self._unblocked.update({evaluation.id: name for evaluation in unblocked})
        return unblocked


def quotas_with_room(snapshot: Snapshot, changes: ChangeSet) -> list[str]:
    """Return the quotas that may have gained capacity from these changes."""
    quotas: dict[str, None] = {}
    namespaces: dict[str, None] = {}
    for change in changes.changes:
        before, after = change.before, change.after
        if change.table == "allocs":
            if before is None or terminal(before):
                continue
            if (
                after is None
                or terminal(after)
                or after.allocated_resources is not before.allocated_resources
            ):
                namespaces[before.namespace] = None
        elif change.table == "quotas":
            quotas[change.key] = None
        elif change.table == "namespaces":
            # Its jobs were waiting on the old quota, which gains capacity when the namespace leaves it.
            quotas.update(
                {version.quota: None for version in (before, after) if version is not None}
            )
    for namespace_name in namespaces:
        namespace = snapshot.namespace(namespace_name)
        if namespace is not None:
            quotas[namespace.quota] = None
    return [quota for quota in quotas if quota]


class _Chooser:
    """Decides, one waiting job at a time, whether the job can place anything now."""

    def __init__(self, snapshot: Snapshot, quota: QuotaSpec, needs: Needs) -> None:
        self._snapshot = snapshot
        self._limits = tuple(limits(quota))
        self._used = snapshot.use_of_quota(quota.name)
        self._live = snapshot.tables[ALLOCS.name]
        self._needs = needs
        # Usage only grows from here, so whatever did not fit for one job will not fit for a later one.
        self._too_much: set[Need] = set()

    def fits(self, evaluation: Evaluation) -> bool:
        """Whether it fits alongside the earlier ones. If so, its share is reserved."""
        key = (evaluation.namespace, evaluation.job_id)
        job = self._snapshot.job(*key)
        failed = evaluation.failed_tg_allocs
        if job is None or not failed or self._live.count("live_job", key):
            # The job's running allocations may free capacity for the pending ones.
            return True
        known = self._needs.get(evaluation.id)
        if known is None or known[0] is not job:
            known = self._needs[evaluation.id] = (job, _needs_of(self._snapshot, job))
        for name, need in known[1]:
            metric = failed.get(name)
            if metric is None or need in self._too_much:
                continue
            if excesses(self._limits, self._used, dict(need)):
                self._too_much.add(need)
                continue
            for resource, amount in need:
                reserved = amount * (metric.coalesced_failures + 1)
                self._used[resource] = self._used.get(resource, 0) + reserved
            return True
        return False


def _needs_of(snapshot: Snapshot, job: Job) -> list[tuple[str, Need]]:
    """Return each group's usage per allocation."""
    oversubscribe = effective_config(snapshot, job).memory_oversubscription_enabled
    return [
        (group.name, tuple(usage.asked(group, oversubscribe=oversubscribe).items()))
        for group in job.task_groups or ()
    ]
