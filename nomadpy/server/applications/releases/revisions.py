"""Reject a release if its stack has changed since it was planned. Pure."""

from collections.abc import Iterator

from nomadpy.acl.permissions import Rights
from nomadpy.feature_state.releases import releases
from nomadpy.feature_state.releases.schema import STACKS
from nomadpy.feature_state.releases.stacks import stack_jobs
from nomadpy.models.stacks.release import MAX_JOBS, StackRevision
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.printable import one_line
from nomadpy.state.engine.snapshot import Snapshot

_MAX_LISTED_CHANGES = 5
_VERBS = {"edit": "edited", "scale": "scaled", "stop": "stopped"}


def check_revision(
    state: Snapshot, namespace: str, stack: str, expected: StackRevision, rights: Rights
) -> None:
    """Raise InvalidRequestError, with the status 409, unless the stack is at the expected revision."""
    if max(len(expected.jobs), len(expected.variables)) > MAX_JOBS:
        raise InvalidRequestError(f"Expected can name at most {MAX_JOBS} jobs and variables")
    changes = [
        *_job_changes(state, namespace, stack, expected),
        *_variable_changes(state, namespace, expected, rights),
    ]
    # `down` deletes the history, but not the attempts.
    has_history = state.rows(STACKS).get((namespace, stack)) is not None
    newest = releases.newest(state, namespace, stack) if has_history else None
    if newest and newest.release.number > expected.release:
        author = newest.release.origin.author or "someone"
        changes.insert(0, f"{author} submitted release {newest.release.number}")
    if changes:
        listed = one_line("; ".join(changes[:_MAX_LISTED_CHANGES]))
        raise InvalidRequestError(
            f'stack "{stack}" has changed since this plan: {listed}. Plan again',
            status=409,
            subcode="stale-plan",
        )


def _job_changes(
    state: Snapshot, namespace: str, stack: str, expected: StackRevision
) -> Iterator[str]:
    jobs = {job.id: job for job in stack_jobs(state, namespace, stack)}
    for job_id in sorted(expected.jobs.keys() - jobs.keys()):
        yield f'job "{job_id[:128]}" was removed'
    for job in jobs.values():
        if job.id not in expected.jobs:
            yield f'job "{job.id}" was added'
        elif job.job_modify_index == expected.jobs[job.id]:
            continue
        elif change := job.manual_change:
            yield f'{change.author or "someone"} {_VERBS[change.action]} job "{job.id}"'
        else:
            yield f'job "{job.id}" has a new version'


def _variable_changes(
    state: Snapshot, namespace: str, expected: StackRevision, rights: Rights
) -> Iterator[str]:
    for path, modify_index in expected.variables.items():
        if not rights.allows_variable(namespace, path, "list"):
            # The answer must not depend on a variable that the caller cannot see.
            if modify_index:
                yield f'this token cannot list the variable "{path[:128]}"'
            continue
        variable = state.variable(namespace, path)
        if (variable.modify_index if variable else 0) != modify_index:
            yield f'the variable "{path[:128]}" has changed'
