"""List the job features that are rejected, and those that are stored but have no effect.

The registration response warns about the latter, because users could not otherwise tell an
ignored setting from a pending one. Remove an entry when its feature is implemented.
"""

from nomadpy.models.jobs.job import Job, TaskGroup, all_services
from nomadpy.models.jobs.task import Task
from nomadpy.server.workloads.job_admission.connect import connect_errors, connect_warnings


def refused(job: Job) -> list[str]:
    """Return the reasons to reject an otherwise valid job."""
    return [
        f'group "{group.name}": service "{service.name}": {reason}'
        for group in job.task_groups or []
        for service in all_services(group)
        for reason in connect_errors(service, group)
    ]


def without_effect(job: Job, *, federated: bool = False) -> list[str]:
    """Return the warnings for a registration response, one for each setting that has no effect."""
    notes = connect_warnings(job)
    if job.multiregion is not None and not federated:
        notes.append(
            "multiregion has no effect without server.federated_regions: the job runs in this region only"
        )
    for group in job.task_groups or []:
        notes += [f'group "{group.name}": {note}' for note in _group(group)]
    return notes


def _group(group: TaskGroup) -> list[str]:
    notes = [
        'network.cni has no effect without mode = "cni/NAME"; remove it'
        for network in group.networks or ()
        if network.cni and network.cni.args and not network.mode.startswith("cni/")
    ]
    for task in group.tasks or []:
        notes += [f'task "{task.name}": {note}' for note in _task(task)]
    return notes


def _task(task: Task) -> list[str]:
    notes: list[str] = []
    if task.resources and task.resources.secrets_mb > 1:
        notes.append("resources.secrets has no effect: the secrets/ directory is fixed at 1 MiB")
    return notes
