"""Serve job health to reads. A job is assessed again only after one of its rows changes or a deadline passes."""

from collections.abc import Iterator

from nomadpy.feature_state.alerts import ALERTS
from nomadpy.feature_state.warm_runs import WORKERS
from nomadpy.feature_state.web_certificates import WEB_CERTIFICATES
from nomadpy.fsm.commands import JobHealthUpdate
from nomadpy.models.jobs.health import DEGRADED, JobHealth
from nomadpy.models.jobs.job import Job
from nomadpy.models.network.middleware import VARIABLES as INGRESS_VARIABLES
from nomadpy.runtime import logs
from nomadpy.server.kernel.core import Core
from nomadpy.server.workloads.health.assess import Assessment, assess, record_of, size_of
from nomadpy.server.workloads.health.failing_dependencies import jobs_affected_by
from nomadpy.server.workloads.health.outdated_volumes import changes_conflicts
from nomadpy.server.workloads.health.workers import changes_health
from nomadpy.state import schema
from nomadpy.state.engine.changes import Change, ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import JobKey
from nomadpy.state.tables.withholding import has_flipped

log = logs.get(__name__)

LARGE = 200
"""Jobs with more allocations than this are assessed only by the leader, in a thread. Reads get its record."""

_UNKNOWN = JobHealth(state=DEGRADED, reason="health could not be determined; see the server log")
_JOB_PARTS = frozenset(
    spec.name
    for spec in (schema.ALLOCS, schema.EVALS, schema.DEPLOYMENTS, schema.SERVICES, WORKERS)
)
_KEYED_BY_JOB = frozenset(spec.name for spec in (schema.JOBS, schema.JOB_HEALTH))
_AFFECT_OTHERS = frozenset(spec.name for spec in (schema.NODES, ALERTS))
HEALTH_INPUTS = (
    _JOB_PARTS
    | _KEYED_BY_JOB
    | {schema.SERVICE_DETAILS.name, ALERTS.name, schema.RUNS.name}
    | {WEB_CERTIFICATES.name, schema.NODES.name, schema.VARIABLES.name}
)
"""The tables that `affected_jobs` looks at."""


def affected_jobs(changes: ChangeSet, snapshot: Snapshot) -> Iterator[JobKey]:
    """Yield the jobs whose health a log entry may have changed, including their parents."""
    parents: dict[JobKey, str] = {}
    for change in changes.changes:
        if change.table not in HEALTH_INPUTS:
            continue
        row = change.before if change.after is None else change.after
        if change.table in _AFFECT_OTHERS:
            for key in jobs_affected_by(change, snapshot):
                parents.setdefault(key, "")
        if change.table in _JOB_PARTS:
            parents.setdefault((row.namespace, row.job_id), "")
        elif change.table in _KEYED_BY_JOB:
            parents[change.key] = row.parent_id
        elif change.table == schema.RUNS.name:
            if change.after is not None and changes_health(snapshot, row.run):
                parents.setdefault((row.run.namespace, row.run.job_id), "")
        elif change.table == schema.SERVICE_DETAILS.name:
            if (service := snapshot.service(*change.key)) and service.status:
                parents.setdefault((service.namespace, service.job_id), "")
        elif change.table == WEB_CERTIFICATES.name:
            for job_id in (*row.jobs, *(change.before.jobs if change.before else ())):
                parents.setdefault((row.namespace, job_id), "")
        elif change.table == ALERTS.name:
            for alert in filter(None, (change.before, change.after)):
                for job_id in alert.jobs or ():
                    parents.setdefault((alert.namespace, job_id), "")
        elif change.table == schema.VARIABLES.name and row.path.startswith(INGRESS_VARIABLES):
            for routed in (*snapshot.proxied_jobs(), *snapshot.tagged_jobs()):
                if routed.namespace == row.namespace:
                    parents.setdefault((routed.namespace, routed.id), "")
        elif change.table == schema.NODES.name and (
            has_flipped(change) or changes_conflicts(change)
        ):
            for alloc in snapshot.allocs_by_node(change.key):
                parents.setdefault((alloc.namespace, alloc.job_id), "")
    for key, parent_id in parents.items():
        yield key
        job = snapshot.job(*key)
        parent = _parent(snapshot, key[0], parent_id if job is None else job.parent_id)
        if parent is not None:
            yield parent.namespace, parent.id
            # A job that is both parameterized and periodic has grandchildren.
            if parent.parent_id:
                yield parent.namespace, parent.parent_id


def _parent(snapshot: Snapshot, namespace: str, parent_id: str) -> Job | None:
    return snapshot.job(namespace, parent_id) if parent_id else None


class HealthCache:
    """One server's assessments of its current state."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._known: dict[JobKey, Assessment] = {}
        self._version = 0
        self._expires_ns = 0
        core.store.subscribe(self._changed, HEALTH_INPUTS)

    def version(self) -> int:
        """Return a number that changes whenever a result of `of` may have changed."""
        if self._expires_ns and self._expires_ns <= (now_ns := self._core.clock.now_ns()):
            self._known = {
                key: cached
                for key, cached in self._known.items()
                if not 0 < cached.recheck_ns <= now_ns
            }
            deadlines = (cached.recheck_ns for cached in self._known.values() if cached.recheck_ns)
            self._expires_ns = min(deadlines, default=0)
            self._version += 1
        return self._version

    def of(self, snapshot: Snapshot, job: Job) -> JobHealth:
        """Return a job's health, as the same object until the job changes, so that encoded rows can be reused."""
        key = (job.namespace, job.id)
        if key not in self._known:
            # A long list is read in steps. Its snapshot may be out of date, and results from that cannot be cached.
            current = self._core.snapshot()
            if current is not snapshot and (latest := current.job(*key)) is not None:
                snapshot, job = current, latest
            if size_of(snapshot, job) > LARGE:
                record = record_of(snapshot, job)
                if record is not None and record.job_modify_index == job.job_modify_index:
                    return record.health
        return self.assessment(snapshot, job).health

    def assessment(self, snapshot: Snapshot, job: Job) -> Assessment:
        """Return the cached assessment, or compute it on the event loop."""
        key, now_ns = (job.namespace, job.id), self._core.clock.now_ns()
        cached = self._known.get(key)
        if cached is not None and not 0 < cached.recheck_ns <= now_ns:
            return cached
        try:
            cached = assess(snapshot, job, now_ns, self._core.extensions.health_checks)
        except Exception:
            # A bug that one job triggers must not break the job list for everyone.
            log.exception("failed to assess job health", namespace=job.namespace, job_id=job.id)
            cached = Assessment(_UNKNOWN)
        if snapshot is self._core.snapshot():
            self._known[key] = cached
        if cached.recheck_ns:
            self._expires_ns = min(self._expires_ns or cached.recheck_ns, cached.recheck_ns)
        return cached

    def _changed(self, changes: ChangeSet) -> None:
        if changes.restored:
            self._known.clear()
            self._version += 1
        elif changes.command == JobHealthUpdate.__name__:
            news = [change for change in changes.changes if not self._stores_cached(change)]
            changes = ChangeSet(changes.index, news)
        for key in affected_jobs(changes, self._core.snapshot()):
            self._known.pop(key, None)
            self._version += 1

    def _stores_cached(self, change: Change) -> bool:
        """Whether a change only records the cached assessment, which then stays valid. A child's record affects its parent."""
        record = change.after
        if change.table != schema.JOB_HEALTH.name or record is None or record.parent_id:
            return False
        cached = self._known.get(change.key)
        return cached is not None and cached.health == record.health
