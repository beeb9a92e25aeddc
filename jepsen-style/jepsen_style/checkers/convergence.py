"""Check that every job reaches its desired state after the faults, with no work pending."""

import collections

import msgspec

from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History


class JobState(msgspec.Struct, frozen=True, kw_only=True):
    """A job's final state. kind: its type, "parent" or "stopped". running: job versions by allocation ID."""

    id: str
    kind: str
    count: int
    version: int
    running: dict[str, int] = {}
    completed: int = 0


class ClusterState(msgspec.Struct, frozen=True, kw_only=True):
    """The final state.

    tasks: the allocation of each task on the machine. unfinished: evaluations, deployments and allocations in
    progress, and stale web pages.
    """

    agents: int
    jobs: list[JobState]
    tasks: list[str] = []
    unfinished: list[str] = []


def differences(state: ClusterState) -> list[str]:
    """Return the differences from the desired state."""
    problems = list(state.unfinished)
    for job in state.jobs:
        expected = {"service": job.count, "system": state.agents}.get(job.kind, 0)
        versions = sorted(job.running.values())
        if versions != [job.version] * expected:
            problems.append(
                f"{job.id} should run {expected} of version {job.version}, but runs {versions}"
            )
        to_complete = {"batch": job.count, "sysbatch": state.agents}.get(job.kind, 0)
        if job.completed < to_complete:
            problems.append(f"{job.id} completed {job.completed} of {to_complete} allocations")
    reported = collections.Counter(alloc for job in state.jobs for alloc in job.running)
    real = collections.Counter(state.tasks)
    problems += [
        f"allocation {alloc} is reported as running but has no task" for alloc in reported - real
    ]
    problems += [f"allocation {alloc} has an extra task" for alloc in real - reported]
    return problems


def check_convergence(history: History) -> Result:
    """`settle` waits for the desired state; its value is the last ClusterState."""
    settled = [call for call in history.calls("settle") if call.done.type == "ok"]
    if not settled:
        return Result(checker="converged", valid=None, summary="the final state was not read")
    call = settled[-1]
    state = msgspec.convert(call.done.value, ClusterState)
    problems = differences(state)
    return Result(
        checker="converged",
        valid=not problems,
        summary=f"{len(state.jobs)} jobs and {len(state.tasks)} tasks: {len(problems)} differences from the desired state "
        f"after {(call.end_ns - call.start_ns) / 1e9:.0f} s",
        offending=problems,
    )
