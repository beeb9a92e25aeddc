"""Find the changes that were made to a stack outside its releases, and who made them."""

import itertools
from collections.abc import Iterator, Mapping, Sequence
from typing import Literal

from msgspec.structs import replace

from nomadpy.api_client.client import Client
from nomadpy.api_client.views import view, views
from nomadpy.models.base import Wire
from nomadpy.models.gotime import from_ns
from nomadpy.models.jobs.diff import JobDiff
from nomadpy.models.jobs.job import Job
from nomadpy.models.replies import JobPlanResponse
from nomadpy.stacks.apply import CheckedStack
from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.requests import job_versions

Kind = Literal["scaled", "stopped", "edited", "removed"]


class Drift(Wire, frozen=True, kw_only=True):
    """A manual change that is still in effect. The author and the time, in Unix nanoseconds, are empty if they are unknown."""

    job_id: str
    kind: Kind
    detail: str = ""
    count: int | None = None
    """The number of instances that a group was scaled to."""
    author: str = ""
    time: int = 0
    is_kept: bool = False
    """Whether the plan leaves it in place."""

    def __str__(self) -> str:
        author = f"by {self.author}" if self.author else ""
        time = f"at {from_ns(self.time)[:19]}Z" if self.time else ""
        change = " ".join(filter(None, (self.job_id, "was", self.kind, self.detail, author, time)))
        return f"{change}. This plan {'keeps' if self.is_kept else 'undoes'} that."


def find_drift(
    client: Client,
    state: StackState,
    checked: CheckedStack,
    actions: Mapping[str, str],
    kept_counts: Mapping[str, int],
) -> list[Drift]:
    """Return the drift of a plan's jobs. kept_counts: the plan's `Scope.scaled`. Raises CliError."""
    releases = state.history.releases
    released = releases[-1].jobs if releases else {}
    drift = []
    for job, plan in checked.plans:
        if job.id not in state.jobs:
            if job.id in released and state.jobs:
                drift.append(Drift(job_id=job.id, kind="removed"))
            continue
        is_kept = any(key.rpartition("/")[0] == job.id for key in kept_counts)
        if actions[job.id] != "update" and not is_kept:
            continue
        versions = views(Job, job_versions(client, state.namespace, job.id))
        diff = view(JobPlanResponse, plan).diff or JobDiff()
        release_index = released[job.id].job_modify_index if job.id in released else 0
        if versions:
            drift += _scalings(versions, diff, kept_counts)
            drift += _stop_and_edit(versions, diff, release_index)
    return drift


def _scalings(
    versions: Sequence[Job], diff: JobDiff, kept_counts: Mapping[str, int]
) -> Iterator[Drift]:
    """The diff has no count that the servers keep for the autoscaler. versions: newest first."""
    job = versions[0]
    planned = {
        group.name: int(field.new)
        for group in diff.task_groups or ()
        for field in group.fields or ()
        if field.name == "Count" and field.type == "Edited"
    }
    for group in job.task_groups or ():
        key = f"{job.id}/{group.name}"
        file_count = kept_counts.get(key, planned.get(group.name))
        is_autoscaled = group.scaling is not None and group.scaling.enabled
        if file_count is None or is_autoscaled:
            continue
        cause = _version_that_scaled(versions, group.name)
        # Otherwise, it is the file that has changed.
        if key in kept_counts or cause.manual_change:
            detail = f"to {group.count} of {file_count}"
            if len(job.task_groups or ()) > 1:
                detail += f' in group "{group.name}"'
            drift = _drift(cause, "scaled")
            yield replace(drift, detail=detail, count=group.count, is_kept=key in kept_counts)


def _version_that_scaled(versions: Sequence[Job], group_name: str) -> Job:
    """Return the oldest of the latest versions that have the group's current count."""

    def count_of(job: Job) -> int | None:
        return next((row.count for row in job.task_groups or () if row.name == group_name), None)

    count = count_of(versions[0])
    *_, cause = itertools.takewhile(lambda job: count_of(job) == count, versions)
    return cause


def _stop_and_edit(versions: Sequence[Job], diff: JobDiff, release_index: int) -> Iterator[Drift]:
    """release_index: the job's modify index in the last release."""
    if stopped := list(itertools.takewhile(lambda job: job.stop, versions)):
        yield _drift(stopped[-1], "stopped")
    edits = [
        job
        for job in versions
        if job.job_modify_index > release_index
        if job.manual_change and job.manual_change.action == "edit"
    ]
    if edits and _changes_specification(diff):
        yield _drift(edits[0], "edited")


def _changes_specification(diff: JobDiff) -> bool:
    """Whether anything differs besides the counts and whether the job is stopped."""
    groups = diff.task_groups or []
    fields = [*(diff.fields or ()), *(field for group in groups for field in group.fields or ())]
    types = [field.type for field in fields if field.name not in ("Count", "Stop")]
    types += [block.type for block in diff.objects or ()]
    for group in groups:
        types += [part.type for part in group.objects or ()]
        types += [task.type for task in group.tasks or ()]
    return any(kind != "None" for kind in types)


def _drift(cause: Job, kind: Kind) -> Drift:
    change = cause.manual_change
    return Drift(
        job_id=cause.id,
        kind=kind,
        author=change.author if change else "",
        time=cause.submit_time if change else 0,
    )
