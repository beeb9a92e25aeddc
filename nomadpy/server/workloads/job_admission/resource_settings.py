"""Warn about the settings in a `resources` block that have no effect in this cluster."""

from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.resizing import HARD_LIMIT, resize_obstacle, wants_resizing
from nomadpy.models.jobs.stack_meta import is_converted
from nomadpy.models.jobs.task import Task
from nomadpy.scheduler.settings import effective_config
from nomadpy.state.engine.snapshot import Snapshot


def ignored_memory_max(job: Job, snapshot: Snapshot) -> list[str]:
    """Return a warning for each task whose `memory_max` needs oversubscription, while that is off."""
    if is_converted(job.meta):
        # Its importer chose the setting, and has reported the difference in the source's own terms.
        return []
    names = [
        f"{group.name}.{task.name}"
        for group in job.task_groups or ()
        for task in group.tasks or ()
        if needs_oversubscription(task)
    ]
    if not names or effective_config(snapshot, job).memory_oversubscription_enabled:
        return []
    namespace = snapshot.namespace(job.namespace)
    if namespace is not None and namespace.team is not None:
        advice = "A team's tasks cannot use more than they reserve, so raise memory instead"
    elif snapshot.scheduler_config().memory_oversubscription_enabled:
        advice = f'Node pool "{job.node_pool}" disables it in its scheduler_config'
    else:
        advice = "Run `nomadpy operator scheduler set-config -memory-oversubscription=true`, and then replace its allocations with `nomadpy job restart -reschedule`"
    return [
        f'Memory oversubscription is not enabled; Task "{name}" memory_max value will be ignored. {advice}.'
        for name in names
    ]


def ignored_resizing(job: Job) -> list[str]:
    """Return a warning for each task that asks to be resized in place, but cannot be."""
    return [
        f'Task "{group.name}.{task.name}": resize has no effect, and a new size replaces the task: {obstacle}'
        for group in job.task_groups or ()
        for task in group.tasks or ()
        if wants_resizing(task) and (obstacle := resize_obstacle(task))
    ]


def needs_oversubscription(task: Task) -> bool:
    """Docker's `memory_hard_limit` always applies, and importers set both."""
    if task.resources is None:
        return False
    hard_limit_mb = (task.config or {}).get(HARD_LIMIT)
    return task.resources.memory_max_mb not in (0, task.resources.memory_mb, hard_limit_mb)
