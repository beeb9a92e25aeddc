"""Fail a deployment whose canaries return errors for too many of their ingress requests. Pure."""

from collections.abc import Callable, Iterable, Iterator

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls.services import CanaryTraffic
from nomadpy.models.jobs.job import Job, TaskGroup, find_group
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.server.workloads.deployments.progress import Review, waits_for_canaries

REPORT_DELAY_NS = 7_000_000_000
"""Automatic promotion waits this long for the nodes' last samples."""
MIN_REQUESTS = 20
MIN_ERRORS = 3
"""With fewer requests or errors than these, one unlucky request could decide."""


def failing_canaries(
    deployment: Deployment,
    allocs: Iterable[Allocation],
    traffic: Callable[[str, str], Iterable[CanaryTraffic]],
) -> Review | None:
    """Return the failure, or None. `traffic` returns the canaries' counts for a namespace and service."""
    job = next((alloc.job for alloc in allocs if alloc.job is not None), None)
    if job is None or deployment.status != "running":
        return None
    for name, state in (deployment.task_groups or {}).items():
        group = find_group(job, name)
        if group is None or not waits_for_canaries(state):
            continue
        canaries = frozenset(state.placed_canaries or ())
        for service, limit in _limits(group):
            samples = [
                canary for canary in traffic(job.namespace, service) if canary.alloc_id in canaries
            ]
            requests, errors = (
                sum(sample.requests for sample in samples),
                sum(sample.errors for sample in samples),
            )
            if (
                requests >= MIN_REQUESTS
                and errors >= MIN_ERRORS
                and 100 * errors > limit * requests
            ):
                return Review(
                    fail=f'Failed due to canary errors: {errors} of {requests} requests to service "{service}" '
                    f"failed (limit: {limit}%)",
                    revert=state.auto_revert,
                )
    return None


def has_limits(allocs: Iterable[Allocation]) -> bool:
    """Whether the job of a deployment's allocations limits its canaries' errors."""
    job = next((alloc.job for alloc in allocs if alloc.job is not None), None)
    return job is not None and any(any(_limits(group)) for group in job.task_groups or ())


def unused_limits(job: Job) -> Iterator[str]:
    """Yield a warning for each limit that can never apply."""
    for group in job.task_groups or ():
        if group.update is None or not group.update.canary:
            for service, _ in _limits(group):
                yield (
                    f'canary_max_error_percent of service "{service}" has no effect: set canary in '
                    f'the update block of group "{group.name}"'
                )


def _limits(group: TaskGroup) -> Iterator[tuple[str, int]]:
    for owner in (group, *(group.tasks or ())):
        for service in owner.services or ():
            if service.ingress and service.ingress.canary_max_error_percent is not None:
                yield service.name, service.ingress.canary_max_error_percent
