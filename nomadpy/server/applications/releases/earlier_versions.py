"""Match a stack's releases to its stored job versions, for callers that see those only without their secrets. Pure."""

from msgspec.structs import replace

from nomadpy.acl.permissions import Rights
from nomadpy.feature_state.releases.schema import STACKS
from nomadpy.jobspec.dependencies import BATCH_TYPES
from nomadpy.jobspec.releases import with_current_counts
from nomadpy.models.calls import JobWrite
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import Job
from nomadpy.models.stacks.calls import ReleaseRollback, ReleaseSubmit
from nomadpy.models.stacks.history import job_digest, job_document
from nomadpy.models.stacks.release import MAX_JOBS
from nomadpy.models.stacks.stack import StoredStack
from nomadpy.rpc.denials import reject_denied_mounts, reject_denied_runs, runs_rule_name
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.state.engine.snapshot import Snapshot


def release_versions(state: Snapshot, stack: StoredStack) -> dict[int, dict[str, list[int]]]:
    """Return the retained versions of each job, by the number of the release that they belong to."""
    job_ids = {job_id for entry in stack.releases for job_id in entry.jobs}
    digests = {
        job_id: [(job, job_digest(job)) for job in state.job_versions(stack.namespace, job_id)]
        for job_id in sorted(job_ids)
    }
    versions: dict[int, dict[str, list[int]]] = {}
    for entry in stack.releases:
        versions[entry.number] = {}
        for job_id, recorded in entry.jobs.items():
            stored = digests[job_id]
            # An upgrade can add fields to stored jobs, so the recorded version's present digest counts too.
            matching = {
                digest
                for job, digest in stored
                if job.job_modify_index == recorded.job_modify_index
            }
            matching.add(recorded.digest)
            versions[entry.number][job_id] = [
                job.version for job, digest in stored if digest in matching
            ]
    return versions


def as_submission(request: ReleaseRollback, state: Snapshot, rights: Rights) -> ReleaseSubmit:
    """Return the release that restores the requested versions, with the current counts. Raises NomadError."""
    namespace = request.options.namespace
    if len(request.versions) > MAX_JOBS:
        raise InvalidRequestError(f"Versions can name at most {MAX_JOBS} jobs")
    stack = state.rows(STACKS).get((namespace, request.stack))
    allowed = release_versions(state, stack).get(request.rollback_to) if stack else None
    if allowed is None:
        raise InvalidRequestError(
            f'stack "{request.stack[:128]}" has no release {request.rollback_to}'
        )
    writes = []
    for job_id, version in request.versions:
        current = state.job(namespace, job_id)
        is_member = owning_stack(current) == request.stack and version in allowed.get(job_id, ())
        earlier = state.job_version(namespace, job_id, version) if is_member else None
        if current is None or earlier is None:
            raise InvalidRequestError(
                f'version {version} of job "{job_id[:128]}" is not part of release {request.rollback_to}'
            )
        reject_denied_mounts(rights, earlier)
        reject_denied_runs(rights, namespace, runs_rule_name(earlier))
        write = JobWrite(
            job=job_document(_restored(earlier, current, request)),
            submission=state.job_submission(namespace, job_id, version),
            options=WriteOptions(namespace=namespace),
        )
        writes.append(write)
    return ReleaseSubmit(
        stack=request.stack,
        jobs=tuple(writes),
        update_groups=request.update_groups,
        rollback_to=request.rollback_to,
        run_migrations=request.run_migrations,
        origin=request.origin,
        dry_run=request.dry_run,
        options=request.options,
    )


def _restored(earlier: Job, current: Job, request: ReleaseRollback) -> Job:
    job, _ = with_current_counts(earlier, current)
    if request.run_migrations and job.type in BATCH_TYPES:
        # An earlier rollback may have skipped it by scaling it to zero.
        groups = [replace(group, count=group.count or 1) for group in job.task_groups or ()]
        job = replace(job, task_groups=groups)
    return replace(job, stable=False, version_tag=None)
