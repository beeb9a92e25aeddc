"""Find when the code behind a route changed."""

from collections.abc import Iterable

import msgspec

from nomadpy.feature_state.releases.schema import STACKS
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.network.requests import ReleaseMark
from nomadpy.models.stacks.history import FAILED, Release, ReleaseList
from nomadpy.models.stacks.variables import RECORD_ITEM, record_path
from nomadpy.pki.keyring import Keyring
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.server.access.variables.stored_items import stored_items
from nomadpy.state.reads import Reads

log = logs.get(__name__)


def release_marks(
    keyring: Keyring, reads: Reads, namespace: str, job_ids: Iterable[str]
) -> list[ReleaseMark]:
    """Return the releases of these jobs' stacks, and the current version of other jobs, oldest first."""
    marks = []
    stacks = set()
    for job in filter(None, (reads.job(namespace, job_id) for job_id in job_ids)):
        if stack := owning_stack(job):
            stacks.add(stack)
        else:
            marks.append(ReleaseMark(job_id=job.id, number=job.version, time=job.submit_time))
    for stack in sorted(stacks):
        marks += _stack_releases(keyring, reads, namespace, stack)
    return sorted(marks, key=lambda mark: mark.time)


def _stack_releases(
    keyring: Keyring, reads: Reads, namespace: str, stack: str
) -> list[ReleaseMark]:
    if stored := reads.rows(STACKS).get((namespace, stack)):
        record = stored.history()
    else:
        try:
            items = stored_items(reads, keyring, namespace, record_path(stack))
            record = msgspec.json.decode(items.get(RECORD_ITEM, "{}"), type=ReleaseList)
        except NomadError, msgspec.DecodeError, RecursionError:
            log.debug("failed to read a stack's releases", namespace=namespace, stack=stack)
            return []
    return [
        ReleaseMark(
            stack=stack,
            number=release.number,
            time=release.time_ns,
            undone_time=_next_change_ns(reads, namespace, release)
            if release.status == FAILED
            else 0,
        )
        for release in record.releases
    ]


def _next_change_ns(reads: Reads, namespace: str, release: Release) -> int:
    """Return when one of a release's jobs first got a later version, or 0."""
    times_ns = (
        version.submit_time
        for job_id, entry in release.jobs.items()
        for version in reads.job_versions(namespace, job_id)
        if version.job_modify_index > entry.job_modify_index
        and version.submit_time > release.time_ns
    )
    return min(times_ns, default=0)
