"""Describe a deployed stack: its health, its releases, and which one each service runs."""

import itertools
import re
from collections.abc import Iterator

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.routes.releases import release_versions, stack_releases
from nomadpy.api_client.views import view, views
from nomadpy.importers.model import slug
from nomadpy.jobspec.children import is_parent
from nomadpy.jobspec.schedules.cron import next_launch
from nomadpy.jobspec.schedules.periodic import is_launched, is_paused
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.base import Wire
from nomadpy.models.gotime import from_ns
from nomadpy.models.image_pins import ServiceImage
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.jobs.job import Job, JobListStub
from nomadpy.models.jobs.stack_meta import JOB_FILE_KEY
from nomadpy.models.jobs.workers import workers_of
from nomadpy.models.stacks.history import FAILED
from nomadpy.models.stacks.release import ReleaseOrigin
from nomadpy.models.stacks.variables import record_path
from nomadpy.models.user_secrets import placeholders
from nomadpy.runtime.clock import SystemClock
from nomadpy.stacks.data_changes import unsaved_data
from nomadpy.stacks.deployed import StackState, read_stack
from nomadpy.stacks.history import History
from nomadpy.stacks.jobs import stack_jobs
from nomadpy.stacks.reporting.images import (
    ReleaseImage,
    check_private_images,
    describe_change,
    read_images,
)
from nomadpy.stacks.reporting.vocabulary import in_compose_terms
from nomadpy.stacks.requests import Row, job_versions, live_allocations

_WORST_FIRST = ("failed", "failing", "blocked", "degraded", "deploying", "stopped")


class ReleaseSummary(Wire, frozen=True):
    """A release. submit_time: in Unix nanoseconds. job_versions: those that are retained, by job."""

    release: int
    status: str
    submit_time: int
    description: str
    job_versions: dict[str, list[int]]
    images: list[ReleaseImage] = msgspec.field(default_factory=list)
    author: str = ""
    commit: str = ""
    subject: str = ""
    """The first line of the Git commit's message."""
    details: list[str] = msgspec.field(default_factory=list)
    """Why it failed, and what was reverted, as sentences."""


class StackNotFoundError(CliError):
    """The namespace has no job of this stack."""

    def __init__(self, name: str) -> None:
        super().__init__(
            f'Stack "{name}" not found in this namespace. To list all stacks, run: '
            "nomadpy stack ls -namespace='*'"
        )


class ServiceStatus(Wire, frozen=True, kw_only=True):
    """A row of `stack services`. details: why it is not healthy, and its scheduled runs."""

    service: str
    job_id: str
    release: str
    health: str
    running: str
    details: list[str]


def service_statuses(client: Client, name: str) -> list[ServiceStatus]:
    """Describe a stack's jobs by their service names. Raises CliError."""
    state, rows = _require_stack(client, name), []
    history = read_history(client, state)
    attempt = history.attempt_of(history.releases[-1]) if history.releases else None
    skipped = {step.job_id for step in attempt.steps if step.skipped} if attempt else set()
    for job, release in running_releases(client, state, history):
        health = job.health or JobHealth(state=job.status)
        reason = without_job_versions(health.reason)
        if JOB_FILE_KEY not in (state.jobs[job.id].get("Meta") or {}):
            reason = in_compose_terms(reason)
        details = [reason] if reason else []
        if job.id in skipped and health.state == "stopped":
            details = ["Left out by the rollback, until the next `up`"]
        details += unsaved_data(
            views(AllocationListStub, live_allocations(client, state.namespace, job.id))
        )
        service = job.id.removeprefix(f"{state.name}-")
        details += _run_details(service, view(Job, state.jobs[job.id]), health)
        rows.append(
            ServiceStatus(
                service=service,
                job_id=job.id,
                release=release,
                health=health.state,
                running=f"{health.running}/{health.desired}",
                details=details,
            )
        )
    return rows


def _run_details(service: str, job: Job, health: JobHealth) -> Iterator[str]:
    """Describe a service that runs on a schedule or on request."""
    if not is_parent(job):
        return
    if is_paused(job):
        yield f"Paused. To resume it, run: nomadpy scale {service}=1"
    # The counts of a job with workers are those of its workers.
    if health.desired and not workers_of(job):
        yield f"Unfinished runs: {health.running} running, {health.desired - health.running} queued"
    if last := health.last_run:
        noun = "last finished run" if health.desired else "last run"
        yield f"The {noun} {last.state} at {from_ns(last.finish_time)[:19]}Z"
    if next_ns := next_run_ns(job):
        yield f"The next run starts at {from_ns(next_ns)[:19]}Z"


def instance_status(alloc: Row) -> str:
    """Return an allocation's status. Nomad calls one `complete` if it was stopped between crashes."""
    for task in (alloc["TaskStates"] or {}).values() if alloc["ClientStatus"] == "complete" else ():
        events = [
            row
            for row in task["Events"] or ()
            if row["Type"] in ("Started", "Terminated", "Killing")
        ]
        before_stop = list(itertools.takewhile(lambda row: row["Type"] != "Killing", events))
        exits = [row["ExitCode"] for row in before_stop if row["Type"] == "Terminated"]
        never_worked = (alloc.get("DeploymentStatus") or {}).get("Healthy") is False
        if exits and exits[-1] and (never_worked or before_stop[-1]["Type"] == "Terminated"):
            return "crashed"
    return str(alloc["ClientStatus"])


def next_run_ns(job: Job) -> int:
    """Return when a scheduled service next starts, or 0."""
    if (periodic := job.periodic) is None or not is_launched(job):
        return 0
    specs = periodic.specs or [periodic.spec]
    times = (next_launch(spec, SystemClock.now_ns(), periodic.time_zone) for spec in specs)
    return min(filter(None, times), default=0)


def without_job_versions(text: str) -> str:
    """Reword a server's explanation, because the number of a job version is not that of a release."""
    text = re.sub(r"\bto (stable )?(job )?version \d+", "to the last good release", text)
    return re.sub(r"deployment of version \d+", "deployment", text)


def require_jobs(client: Client, name: str) -> list[JobListStub]:
    """Return a stack's jobs. Raises StackNotFoundError."""
    if not (jobs := stack_jobs(client, slug(name))):
        raise StackNotFoundError(name)
    return jobs


def require_history(client: Client, name: str) -> tuple[StackState, History]:
    """Return a stack in the client's namespace. Raises CliError unless it exists and its history is readable."""
    state = _require_stack(client, name)
    if not state.has_history:
        raise CliError(
            f'This token cannot read the stack\'s record in "{record_path(state.name)}".'
        )
    return state, read_history(client, state)


def _require_stack(client: Client, name: str) -> StackState:
    if client.settings.namespace == "*":
        raise UsageError("Specify a single namespace instead of *")
    state = read_stack(client, client.settings.namespace or "default", slug(name))
    if not state.jobs:
        raise StackNotFoundError(name)
    return state


def read_history(client: Client, state: StackState) -> History:
    """Return a stack's releases with its jobs' versions."""
    versions = {job_id: job_versions(client, state.namespace, job_id) for job_id in state.jobs}
    history = state.history
    is_redacted = state.stored is not None and bool(placeholders(versions))
    return History(
        history.releases,
        {job_id: retained for job_id, retained in versions.items() if retained},
        state.record.unfinished,
        history.pins,
        stack_releases(client, state.namespace, state.name),
        release_versions(client, state.namespace, state.name) if is_redacted else None,
    )


def list_releases(history: History) -> list[ReleaseSummary]:
    """Return the releases, newest first."""
    return [_summary(history, position) for position in reversed(range(len(history.releases)))]


def _summary(history: History, position: int) -> ReleaseSummary:
    release = history.releases[position]
    attempt = history.attempt_of(release)
    origin = attempt.origin if attempt else ReleaseOrigin()
    return ReleaseSummary(
        release.number,
        history.status(release),
        release.time_ns,
        release.description,
        {job_id: list(history.specs_in(release, job_id)) for job_id in release.jobs},
        _release_images(history, position),
        author=origin.author,
        commit=origin.commit,
        subject=origin.subject,
        details=list(map(without_job_versions, attempt.details)) if attempt else [],
    )


def _release_images(history: History, position: int) -> list[ReleaseImage]:
    before = history.images_of(history.releases[position - 1]) if position else {}
    return [
        ReleaseImage(task, pin, before.get(task), describe_change(before.get(task), pin))
        for task, pin in history.images_of(history.releases[position]).items()
    ]


def check_images(client: Client, name: str) -> tuple[list[ServiceImage], bool]:
    """Return a stack's registry images with what their tags name now, and whether `up` deployed it. Raises CliError."""
    state = _require_stack(client, name)
    images = read_images(client, state.namespace, state.name, check=True)
    images = check_private_images(images, state.specs)
    # Only `up` inspects images for their volumes.
    return images, bool(state.record.protected_tasks) or not state.can_record


def running_releases(
    client: Client, state: StackState, history: History
) -> Iterator[tuple[JobListStub, str]]:
    """Yield each job with a label for the releases that its instances run."""
    for job in stack_jobs(client, state.name, state.namespace):
        if job.id not in history.versions:
            continue
        allocs = views(AllocationListStub, live_allocations(client, state.namespace, job.id))
        running = sorted({alloc.job_version for alloc in allocs if alloc.desired_status == "run"})
        target = release_label(history, job.id, history.latest(job.id).version)
        labels = dict.fromkeys(release_label(history, job.id, version) for version in running)
        note = f" ({target} is not running)" if labels and target not in labels else ""
        if running and not target.isdecimal() and history.latest(job.id).version not in running:
            note = " (the last change is not running)"
        yield job, (", ".join(labels) or target) + note


def stack_health(jobs: list[JobListStub]) -> str:
    """Return the worst health among the jobs. A job that is scaled to zero has a reason, and is not a problem.

    A parent speaks for its runs.
    """
    healths = [job.health or JobHealth(state="unknown") for job in jobs if not job.parent_id]
    states = {
        health.state for health in healths if not (health.state == "stopped" and health.reason)
    }
    if "stopped" in states and len(states) > 1:
        states.add("degraded")
    return next(
        (state for state in _WORST_FIRST if state in states), min(states, default="stopped")
    )


def release_label(history: History, job_id: str, version: int) -> str:
    """An unchanged job belongs to several releases. Prefer the newest one that has not failed."""
    releases = history.releases_of(job_id, version)
    releases = [release for release in releases if release.status != FAILED] or releases
    return str(releases[-1].number) if releases else "unknown"
