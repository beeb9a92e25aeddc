"""Decide how a run ended, from its allocations and evaluations. Pure.

Every server computes the result while it applies the log, so changing a rule or a message needs a new log format.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.models.allocations.allocation import Allocation, TaskState, alloc_index
from nomadpy.models.allocations.outcome import end_of, has_succeeded, has_timed_out
from nomadpy.models.jobs import run as states
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.run import MAX_INSTANCES, Run, RunInstance, RunTask
from nomadpy.models.jobs.run_files import AllocResult, TaskOutput
from nomadpy.models.scheduling.evaluation import Evaluation

MAX_REASON = 400
"""Characters. A driver's error can be arbitrarily long."""
_MAX_COUNT = 1_000_000
"""The scheduler rejects larger jobs, which state from an earlier release may contain."""
STOPPED_EARLY = "stopped before it finished"

_Slot = tuple[str, int]
"""A group and an index."""


class Evidence(NamedTuple):
    """What is known about a job that has ended. version: the one that ran, because stopping a job adds another."""

    job: Job
    version: int
    allocs: Sequence[Allocation]
    evaluations: Sequence[Evaluation]
    result_of: Callable[[str], AllocResult]


def with_result(run: Run, evidence: Evidence) -> Run:
    """Return the finished run. It succeeded only if every index has an allocation that did."""
    attempts = _attempts(run, evidence)
    if evidence.job.type == "sysbatch":
        run = replace(run, counts={group: index + 1 for group, index in attempts})
    instances = [_instance(slot, allocs, evidence) for slot, allocs in attempts.items()]
    listed = _listed([*run.instances, *instances])
    run = replace(
        run,
        finished=True,
        failed_indexes=_failed_indexes(run, instances, evidence.job),
        instances=listed,
        instances_omitted=len(run.instances) + len(instances) - len(listed),
    )
    # A sysbatch job has no count to compare with, so only its evaluations show that a node was left out.
    rejection = _rejection(evidence)
    is_partial = evidence.job.type == "sysbatch" and (rejection or evidence.job.stop)
    if instances and not run.failed_indexes and not is_partial:
        # Lists and notices have no instances, so the first warning is also the run's reason.
        warning = next((text for instance in listed for text in instance.warnings), "")
        return replace(run, state=states.SUCCEEDED, reason=warning[:MAX_REASON], exit_code=0)
    if evidence.job.stop:
        return replace(run, state=states.CANCELED, reason=STOPPED_EARLY)
    if failures := [instance for instance in instances if instance.state != states.SUCCEEDED]:
        return _with_failure(run, failures[0], evidence)
    if rejection or run.failed_indexes:
        reason = rejection or "some of its allocations were never placed"
        return replace(run, state=states.FAILED, reason=reason[:MAX_REASON])
    has_count = any(group.count for group in evidence.job.task_groups or ())
    cause = "no node matches the job" if has_count else "the job is scaled to zero"
    return replace(run, state=states.SKIPPED, reason=f"nothing ran, because {cause}")


def _attempts(run: Run, evidence: Evidence) -> dict[_Slot, list[Allocation]]:
    """Return each slot's allocations, oldest first. A sysbatch job's nodes are numbered in order of placement."""
    job = evidence.job
    attempts: dict[_Slot, list[Allocation]] = {}
    nodes: dict[str, dict[str, int]] = {}
    for alloc in sorted(evidence.allocs, key=lambda alloc: (alloc.create_index, alloc.id)):
        placed = alloc.job
        count = run.counts.get(alloc.task_group, 0)
        if placed is None or placed.create_index != job.create_index or not count:
            continue
        is_current = placed.version == evidence.version
        if job.type != "sysbatch":
            if is_current and 0 <= alloc_index(alloc) < count:
                attempts.setdefault((alloc.task_group, alloc_index(alloc)), []).append(alloc)
        elif is_current or has_succeeded(alloc):
            # An update that leaves its tasks unchanged does not run them again.
            numbers = nodes.setdefault(alloc.task_group, {})
            slot = (alloc.task_group, numbers.setdefault(alloc.node_id, len(numbers)))
            current = [other for other in attempts.get(slot, ()) if not has_succeeded(other)]
            attempts[slot] = [*current, alloc]
    return dict(sorted(attempts.items()))


def _instance(slot: _Slot, allocs: list[Allocation], evidence: Evidence) -> RunInstance:
    # An allocation that reconnects can finish after its replacement was placed and stopped.
    alloc = next(filter(has_succeeded, allocs), allocs[-1])
    result = evidence.result_of(alloc.id)
    printed = {output.task: output for output in result.tasks}
    tasks = {
        name: _task(state, printed.get(name) or TaskOutput(task=name))
        for name, state in sorted((alloc.task_states or {}).items())
    }
    group, index = slot
    instance = RunInstance(
        group=group,
        index=index,
        state=states.SUCCEEDED,
        attempts=len(allocs),
        alloc_id=alloc.id,
        node_name=alloc.node_name,
        outputs=result.outputs,
        tasks=tuple(tasks.values()),
        output_problems=result.output_problems,
    )
    if has_succeeded(alloc):
        return replace(instance, exit_code=0)
    if evidence.job.stop and alloc.client_status != "failed" and not has_timed_out(alloc):
        return replace(instance, state=states.CANCELED, reason=STOPPED_EARLY)
    cause = end_of(alloc)
    exit_code = tasks[cause.task].exit_code if cause.task else None
    return replace(
        instance,
        state=states.TIMED_OUT if has_timed_out(alloc) else states.FAILED,
        reason=cause.text[:MAX_REASON],
        # A task that is killed can exit with 0, which callers would take for success.
        exit_code=exit_code or None,
    )


def _task(state: TaskState, output: TaskOutput) -> RunTask:
    events = [event for event in state.events or () if event.type in ("Started", "Terminated")]
    exited = events[-1] if events and events[-1].type == "Terminated" else None
    return RunTask(
        task=output.task,
        exit_code=exited.exit_code if exited else None,
        signal=exited.signal if exited else 0,
        restarts=state.restarts,
        stdout=output.stdout,
        stdout_file=output.stdout_file,
        stdout_problem=output.stdout_problem,
        stderr_tail=output.stderr_tail,
        memory_problem=output.memory_problem,
    )


def _listed(instances: list[RunInstance]) -> tuple[RunInstance, ...]:
    """Return all instances with output files, and up to MAX_INSTANCES others, preferring failures, and then warnings."""
    others = [instance for instance in instances if not instance.outputs]
    others.sort(key=lambda instance: (instance.state == states.SUCCEEDED, not instance.warnings))
    listed = [instance for instance in instances if instance.outputs] + others[:MAX_INSTANCES]
    return tuple(sorted(listed, key=lambda instance: (instance.group, instance.index)))


def _failed_indexes(run: Run, instances: list[RunInstance], job: Job) -> dict[str, list[int]]:
    done = {group: set((job.done_indexes or {}).get(group, ())) for group in run.counts}
    for instance in instances:
        if instance.state == states.SUCCEEDED:
            done[instance.group].add(instance.index)
    failed = {
        group: [index for index in range(min(count, _MAX_COUNT)) if index not in done[group]]
        for group, count in run.counts.items()
    }
    return {group: indexes for group, indexes in failed.items() if indexes}


def _with_failure(run: Run, failure: RunInstance, evidence: Evidence) -> Run:
    alloc = next(alloc for alloc in evidence.allocs if alloc.id == failure.alloc_id)
    prefix = f'group "{failure.group}": ' if len(run.counts) > 1 else ""
    return replace(
        run,
        state=failure.state,
        reason=prefix + failure.reason,
        exit_code=failure.exit_code,
        alloc_id=alloc.id,
        task=end_of(alloc).task,
    )


def _rejection(evidence: Evidence) -> str:
    """Return why the scheduler gave up on the job, for example because a dependency failed."""
    last = max(
        (evaluation for evaluation in evidence.evaluations if evaluation.status != "canceled"),
        key=lambda evaluation: (evaluation.modify_index, evaluation.id),
        default=None,
    )
    if last is None or last.status != "failed":
        return ""
    return last.status_description or "the evaluation failed"
