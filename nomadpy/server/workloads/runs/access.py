"""Decide who can use a job's runs.

Access comes from a capability in the namespace, from a policy's `runs` rule for the job, or from being a task of one of
the job's `callers`. A `runs` rule with `deny` overrides all three.
"""

from nomadpy.acl.compiled import runs_place
from nomadpy.acl.missing_permission import refusal
from nomadpy.acl.permissions import Rights
from nomadpy.acl.workload import WorkloadRights
from nomadpy.models.jobs.run import StoredRun
from nomadpy.rpc.authorization import Needs, granted
from nomadpy.rpc.denials import denies_runs, denies_some_runs, launcher_of, reject_denied_runs
from nomadpy.rpc.methods import runs
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.server.kernel.reads.job_secrets import READ_SECRETS
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import prefixed
from nomadpy.state.schema import RUNS

MIN_PREFIX = 8
START = runs.SUBMIT.needs
CANCEL = runs.CANCEL.needs
DELETE = runs.DELETE.needs
READ = runs.GET.needs
READ_PARAMETERS = READ_SECRETS
READ_LOGS: Needs = ("namespace:read-logs", "namespace:read-fs")
READ_FILES: Needs = ("namespace:read-fs",)


def has_access(
    snapshot: Snapshot, rights: Rights, namespace: str, job_id: str, needs: Needs
) -> bool:
    """Whether the caller can perform one of the operations above on a job's runs."""
    if _is_denied(rights, namespace, job_id):
        return False
    if granted(needs, rights, namespace):
        return True
    level = "write" if needs in (START, CANCEL, DELETE) else "read"
    if rights.allows(f"runs:{level}", runs_place(namespace, job_id)):
        return True
    if not isinstance(rights, WorkloadRights) or rights.namespace != namespace:
        return False
    job = snapshot.job(namespace, job_id)
    callers = job.run_policy.callers if job and job.run_policy else None
    return rights.job_id in (callers or ())


def _is_denied(rights: Rights, namespace: str, job_id: str) -> bool:
    return any(denies_runs(rights, namespace, name) for name in (job_id, launcher_of(job_id)))


def require_access(
    snapshot: Snapshot, rights: Rights, namespace: str, job_id: str, needs: Needs
) -> None:
    """Raise PermissionDeniedError unless the caller `has_access`."""
    if denies_some_runs(rights):
        reject_denied_runs(rights, namespace, job_id)
    if not has_access(snapshot, rights, namespace, job_id, needs):
        raise refusal(needs, namespace)


def find_run(
    snapshot: Snapshot, rights: Rights, namespace: str, run_id: str, needs: Needs
) -> StoredRun:
    """Return a run by its ID or a prefix of it, or the newest run of the batch job with that ID in `namespace`.

    Raises NotFoundError or PermissionDeniedError. Neither reveals whether a run that the caller cannot read exists.
    """
    row = snapshot.run(run_id) or snapshot.newest_run(namespace, run_id)
    row = row or _by_prefix(snapshot, rights, namespace, run_id)
    if row is not None:
        job = (row.run.namespace, row.run.job_id)
        if has_access(snapshot, rights, *job, needs):
            return row
        if has_access(snapshot, rights, *job, READ):
            raise refusal(needs, row.run.namespace)
    is_per_job = isinstance(rights, WorkloadRights) or rights.allows("runs:some")
    if is_per_job or granted(needs, rights, namespace):
        raise NotFoundError(
            f"run not found; give at least {MIN_PREFIX} characters of its ID, or all of them for an older result, which may "
            "also have expired or been deleted"
        )
    raise refusal(needs, namespace)


def _by_prefix(snapshot: Snapshot, rights: Rights, namespace: str, prefix: str) -> StoredRun | None:
    """The archive finds runs by a hash of their ID, so it cannot be searched."""
    if len(prefix) < MIN_PREFIX or snapshot.job(namespace, prefix) is not None:
        return None
    rows = [
        row
        for row in prefixed(snapshot.rows(RUNS), prefix)
        if has_access(snapshot, rights, row.run.namespace, row.run.job_id, READ)
    ]
    if len(rows) > 1:
        raise InvalidRequestError(f"several runs start with {prefix}; give more of the ID")
    return rows[0] if rows else None
