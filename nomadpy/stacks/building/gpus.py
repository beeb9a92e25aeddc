"""Read what decides whether a stack's services can share GPUs."""

from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.jobs import job_tasks


def whole_gpu_tasks(state: StackState) -> frozenset[str]:
    """Return the deployed tasks that have a device to themselves. Pure."""
    return frozenset(
        task.name
        for job in state.specs
        for _, task in job_tasks(job)
        if task.resources and any(not device.share for device in task.resources.devices or ())
    )
