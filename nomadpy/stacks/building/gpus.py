"""Read what decides whether a stack's services can share GPUs."""

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ignoring_status
from nomadpy.models.jobs.resources import NOMINAL_SHARE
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


def can_share_several_gpus(client: Client, namespace: str) -> bool:
    """Whether the servers accept a share of several devices. A token that deploys may be unable to read the log format."""
    devices = [{"Name": "gpu", "Count": 2, "Share": NOMINAL_SHARE}]
    task = {"Name": "probe", "Driver": "docker", "Resources": {"Devices": devices}}
    group = {"Name": "probe", "Tasks": [task]}
    job = {"ID": "nomadpy-probe", "Namespace": namespace, "TaskGroups": [group]}
    with ignoring_status(403):
        result = client.put("/v1/validate/job", {"Job": job}, {"namespace": namespace})
        return "device count" not in (result.get("Error") or "")
    return False
