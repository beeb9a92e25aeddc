"""Read a deployed stack, and what backs its mounts."""

from __future__ import annotations

import posixpath
from typing import NamedTuple

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError
from nomadpy.importers.stack_storage import INCOMPLETE, Backing, Deployed, base_name
from nomadpy.stacks.apply import listed_jobs, stack_name
from nomadpy.stacks.record import Record, load_record
from nomadpy.stacks.requests import Row, host_volumes, readable, tasks_of

__all__: list[str] = []


class StackState(NamedTuple):
    """jobs: by ID. volumes: all in the namespace. can_record: whether the token can read the record."""

    name: str
    namespace: str
    jobs: dict[str, Row]
    volumes: list[Row]
    record: Record
    can_record: bool = True

    def deployed(self) -> Deployed:
        """Return what an import needs to keep the stack's mounts. The jobs overrule the record."""
        names = frozenset(volume["Name"].partition("[")[0] for volume in self.volumes)
        attached = attached_volumes(sorted(self.jobs.values(), key=lambda job: job["SubmitTime"]))
        origins = {
            name: origin
            for name, origin in self.record.origins.items()
            if name in names and not (origin == INCOMPLETE and name in attached.values())
        }
        return Deployed(
            volumes=names,
            attached=self.record.attached | attached,
            origins=origins,
            paths=self.record.paths,
            mounts={
                task: mounts
                for job in self.jobs.values()
                for task, mounts in mounts_of(job).items()
            },
            reserved_mb={
                task["Name"]: (task.get("Resources") or {}).get("MemoryMB", 0)
                for job in self.jobs.values()
                for _, task in tasks_of(job)
            },
            has_record=bool(self.record.paths),
        )


def read_stack(client: Client, namespace: str, name: str) -> StackState:
    """Return a stack, which need not exist. Raises CliError."""
    jobs = {}
    for stub in listed_jobs(client, namespace):
        is_member = stack_name(stub) == name and not stub.get("ParentID")
        path = f"/v1/job/{escaped(stub['ID'])}"
        if is_member and (job := readable(client, path, namespace=namespace)):
            jobs[stub["ID"]] = job
    volumes = host_volumes(client, namespace)
    try:
        record = load_record(client, namespace, name) or Record()
    except ApiError as error:
        if error.code != 403:
            raise
        return StackState(name, namespace, jobs, volumes, Record(), can_record=False)
    return StackState(name, namespace, jobs, volumes, record)


def volume_sources(job: Row) -> set[str]:
    """Return the names of the volumes that a job requests, without instance indexes."""
    groups = job.get("TaskGroups") or ()
    return {
        request.get("Source", "")
        for group in groups
        for request in (group.get("Volumes") or {}).values()
    }


def attached_volumes(jobs: list[Row]) -> dict[str, str]:
    """Return the generation of each volume that the jobs use. Later jobs win."""
    return {base_name(source): source for job in jobs for source in sorted(volume_sources(job))}


def mounts_of(job: Row) -> dict[str, dict[str, Backing]]:
    """Return a job's mounts, by task and container path."""
    by_task: dict[str, dict[str, Backing]] = {}
    for group, task in tasks_of(job):
        mounts = _docker_mounts(task.get("Config") or {}) if task.get("Driver") == "docker" else {}
        for mount in task.get("VolumeMounts") or ():
            if request := (group.get("Volumes") or {}).get(mount.get("Volume")):
                backing = Backing("volume", request.get("Source", ""), bool(mount.get("ReadOnly")))
                mounts[mount.get("Destination", "")] = backing
        normalized = {posixpath.normpath(target): backing for target, backing in mounts.items()}
        by_task.setdefault(task["Name"], {}).update(normalized)
    return by_task


def image_mounts(config: Row) -> dict[str, str]:
    """Return the image that a Docker task mounts at each path."""
    blocks = config.get("image_mount") or []
    listed = blocks if isinstance(blocks, list) else [blocks]
    return {row.get("target", ""): row.get("image", "") for row in listed if isinstance(row, dict)}


def _docker_mounts(config: Row) -> dict[str, Backing]:
    mounts = {path: Backing("files", image, True) for path, image in image_mounts(config).items()}
    for bind in config.get("volumes") or ():
        source, target, options = [*str(bind).split(":"), "", ""][:3]
        read_only = "ro" in options.split(",")
        if source.startswith("/"):
            mounts[target] = Backing("host", source, read_only)
        elif source.startswith("local/dir-") and not read_only:
            mounts[target] = Backing("copy", source)
        else:
            mounts[target] = Backing("files", source, read_only)
    return mounts
