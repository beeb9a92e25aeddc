"""Fill a new volume from a data image, with a short batch job on the volume's node."""

import contextlib

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.views import view
from nomadpy.models.images import ARCHITECTURE_TARGET, DATA_DIRECTORY
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.jobs.stack_meta import SEED_JOB_PREFIX
from nomadpy.models.nodes.host_volume import HostVolumeStub
from nomadpy.models.scheduling.precedence import AWAITS_RUNS, PATIENCE_S
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.units import SECOND
from nomadpy.stacks.requests import Row

_BLOCKED_POLLS = 15


def fill_volume(client: Client, volume: HostVolumeStub | Row, image: str) -> None:
    """Copy the image's data into an empty volume, and wait for that to finish. Raises CliError."""
    volume = view(HostVolumeStub, volume)
    operation = f'seeding volume "{volume.name}"'
    try:
        if problem := run_to_completion(client, _job(volume, image), operation):
            raise CliError(f"Error {operation}: {problem}")
    finally:
        purge_job(client, volume)


def run_to_completion(client: Client, job: Row, operation: str) -> str:
    """Run a batch job, and return why it failed or cannot be placed, or "". Raises CliError."""
    query = {"namespace": job["Namespace"]}
    client.put("/v1/jobs", {"Job": job}, query, doing=operation)
    reader, index, blocked = RetryingReader(client, client.warn), 0, 0
    patience_ns = SystemClock.now_ns() + PATIENCE_S * SECOND
    has_waited = False
    while True:
        waiting = {**query, "index": index or None, "wait": "2s"}
        document, index = reader.get_indexed(
            f"/v1/job/{job['ID']}/health", waiting, doing=operation
        )
        health = view(JobHealth, document)
        if health.state == "succeeded":
            return ""
        if health.reason == AWAITS_RUNS and SystemClock.now_ns() < patience_ns:
            if not has_waited:
                client.report(AWAITS_RUNS.capitalize())
            has_waited = True
            continue
        blocked += health.state == "blocked"
        if health.state in ("failed", "stopped") or blocked == _BLOCKED_POLLS:
            return health.reason or "its job was stopped"


def purge_job(client: Client, volume: HostVolumeStub | Row) -> None:
    """Remove the job that fills a volume. If that fails, garbage collection does it once the job has finished."""
    volume = view(HostVolumeStub, volume)
    query = {"namespace": volume.namespace, "purge": True}
    with contextlib.suppress(CliError):
        client.delete(f"/v1/job/{_job_id(volume)}", query)


def _job_id(volume: HostVolumeStub) -> str:
    return SEED_JOB_PREFIX + volume.id[:8]


def _job(volume: HostVolumeStub, image: str) -> Row:
    """The driver copies the files before the task starts."""
    job = image_job(_job_id(volume), volume.namespace, volume.node_id, image, "seed")
    (group,) = job["TaskGroups"]
    (task,) = group["Tasks"]
    # No program of the image runs, so any CPU will do.
    group["Constraints"] = [{"LTarget": ARCHITECTURE_TARGET, "Operand": "is_set"}]
    group["Volumes"] = {"data": {"Name": "data", "Type": "host", "Source": volume.name}}
    task["VolumeMounts"] = [{"Volume": "data", "Destination": DATA_DIRECTORY}]
    task["Config"]["seed_volumes"] = [DATA_DIRECTORY]
    return job


def image_job(job_id: str, namespace: str, node_id: str, image: str, name: str) -> Row:
    """Return a job that starts a container of the image on one node. It runs Docker's init instead of the image's program."""
    config = {
        "image": image,
        "image_pull_timeout": "1h",
        "init": True,
        "entrypoint": ["/proc/1/exe", "--version"],
        "network_mode": "none",
    }
    task = {
        "Name": name,
        "Driver": "docker",
        "Config": config,
        "Resources": {"CPU": 10, "MemoryMB": 32},
    }
    group = {
        "Name": name,
        # A second attempt would mistake a partial copy for a finished one.
        "RestartPolicy": {"Attempts": 0, "Mode": "fail"},
        "ReschedulePolicy": {"Attempts": 0, "Unlimited": False},
        "Tasks": [task],
    }
    return {
        "ID": job_id,
        "Namespace": namespace,
        "Type": "batch",
        "Constraints": [{"LTarget": "${node.unique.id}", "Operand": "=", "RTarget": node_id}],
        "TaskGroups": [group],
    }
