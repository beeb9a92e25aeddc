"""Read a deployed stack, and what backs its mounts."""

import posixpath
from collections.abc import Sequence
from typing import NamedTuple

from nomadpy.api_client.client import Client, Read, escaped
from nomadpy.api_client.errors import ignoring_status
from nomadpy.api_client.routes import job_filters
from nomadpy.api_client.routes.lookups import readable
from nomadpy.api_client.routes.releases import stack_read, stored_stack
from nomadpy.api_client.views import view, views
from nomadpy.importers.stack_storage import INCOMPLETE, Backing, Deployed, base_name
from nomadpy.jobspec.interpolate import references
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.task import Task
from nomadpy.models.nodes.host_volume import HostVolumeStub
from nomadpy.models.stacks.history import ReleaseList
from nomadpy.models.stacks.stack import StoredStack
from nomadpy.models.stacks.variables import record_path
from nomadpy.stacks.jobs import job_tasks, jobs_read, stack_jobs
from nomadpy.stacks.record import Record, load_record
from nomadpy.stacks.requests import Row, host_volumes


class StackState(NamedTuple):
    """jobs: the stored documents, by ID. volumes: all in the namespace. can_record: whether the token can read the record.

    stored: the servers' row, which a stack lacks before its first release, and until the upgrade from 0.5.0 is finalized.
    """

    name: str
    namespace: str
    jobs: dict[str, Row]
    volumes: list[Row]
    record: Record
    can_record: bool = True
    stored: StoredStack | None = None

    @property
    def history(self) -> ReleaseList:
        """The stack's releases and their images."""
        if self.stored is not None:
            return self.stored.history()
        return ReleaseList(releases=self.record.releases, pins=self.record.pins)

    @property
    def has_history(self) -> bool:
        """Whether the token can read the history, which is part of the record until the servers have moved it."""
        return self.can_record or self.stored is not None

    @property
    def specs(self) -> list[Job]:
        """The jobs, as structs, in the order in which they were submitted."""
        return sorted(views(Job, self.jobs.values()), key=lambda job: job.submit_time)

    @property
    def revision(self) -> object:
        """A value that differs after any change to the stack's jobs, record or history."""
        return {job.id: job.job_modify_index for job in self.specs}, self.record, self.history

    def deployed(self) -> Deployed:
        """Return what an import needs to keep the stack's mounts. The jobs overrule the record."""
        names = frozenset(
            volume.name.partition("[")[0] for volume in views(HostVolumeStub, self.volumes)
        )
        attached = attached_volumes(self.specs)
        origins = {
            name: origin
            for name, origin in self.record.origins.items()
            if name in names and not (origin == INCOMPLETE and name in attached.values())
        }
        return Deployed(
            volumes=names,
            attached=self.record.attached | attached,
            origins=origins,
            baselines={k: v for k, v in self.record.baselines.items() if k in names},
            paths=self.record.paths,
            mounts={task: mounts for job in self.specs for task, mounts in mounts_of(job).items()},
            reserved_mb={
                task.name: task.resources.memory_mb if task.resources else 0
                for job in self.specs
                for _, task in job_tasks(job)
            },
            limits_mb={
                task.name: (task.config or {}).get("memory_hard_limit", 0)
                for job in self.specs
                for _, task in job_tasks(job)
            },
            has_record=bool(self.record.paths),
            references={
                task.name: _references(group, task)
                for job in self.specs
                for group, task in job_tasks(job)
            },
            host_names=frozenset(
                str(entry).partition(":")[0]
                for job in self.specs
                for _, task in job_tasks(job)
                for entry in (task.config or {}).get("extra_hosts") or ()
            ),
        )


def _references(group: TaskGroup, task: Task) -> frozenset[str]:
    texts = [*(task.env or {}).values(), *((task.config or {}).get("volumes") or ())]
    texts += [network.hostname for network in group.networks or ()]
    return frozenset(name for text in texts for name in references(str(text)))


def read_stack(
    client: Client, namespace: str, name: str, earlier: StackState | None = None
) -> StackState:
    """Return a stack, which need not exist. earlier: supplies the jobs that have not changed since. Raises CliError."""
    known = earlier.jobs if earlier and earlier.namespace == namespace else {}
    with client.read_ahead(_first_reads(namespace, name)):
        jobs = _read_jobs(client, namespace, name, known)
        volumes = host_volumes(client, namespace)
        record, can_record = Record(), False
        with ignoring_status(403):
            record = load_record(client, namespace, name) or Record()
            can_record = True
        # This read comes last, because the leader may move the history out of the record in between.
        stored = stored_stack(client, namespace, name)
    return StackState(name, namespace, jobs, volumes, record, can_record, stored)


def _first_reads(namespace: str, name: str) -> list[Read]:
    """Return the reads of the job list, the volume list, the record and the history, for `Client.read_ahead`."""
    return [
        jobs_read(namespace, job_filters.in_stack(name)),
        Read("/v1/volumes", {"namespace": namespace, "type": "host"}),
        Read(f"/v1/var/{record_path(name)}", {"namespace": namespace}),
        stack_read(namespace, name),
    ]


def _read_jobs(client: Client, namespace: str, name: str, known: dict[str, Row]) -> dict[str, Row]:
    jobs, paths = {}, {}
    for stub in stack_jobs(client, name, namespace):
        if not stub.parent_id:
            old = jobs[stub.id] = known.get(stub.id, {})
            if (old.get("ModifyIndex"), old.get("Status")) != (stub.modify_index, stub.status):
                paths[stub.id] = f"/v1/job/{escaped(stub.id)}"
    with client.read_ahead(Read(path, {"namespace": namespace}) for path in paths.values()):
        jobs |= {key: readable(client, path, namespace=namespace) for key, path in paths.items()}
    return {job_id: job for job_id, job in jobs.items() if job}


def volume_sources(job: Job | Row) -> set[str]:
    """Return the names of the volumes that a job requests, without instance indexes."""
    groups = view(Job, job).task_groups or ()
    return {request.source for group in groups for request in (group.volumes or {}).values()}


def attached_volumes(jobs: Sequence[Job | Row]) -> dict[str, str]:
    """Return the generation of each volume that the jobs use. Later jobs win."""
    return {base_name(source): source for job in jobs for source in sorted(volume_sources(job))}


def mounts_of(job: Job | Row) -> dict[str, dict[str, Backing]]:
    """Return a job's mounts, by task and container path."""
    by_task: dict[str, dict[str, Backing]] = {}
    for group, task in job_tasks(job):
        mounts = _docker_mounts(task.config or {}) if task.driver == "docker" else {}
        for mount in task.volume_mounts or ():
            if request := (group.volumes or {}).get(mount.volume or ""):
                backing = Backing("volume", request.source, bool(mount.read_only))
                mounts[mount.destination or ""] = backing
        normalized = {posixpath.normpath(target): backing for target, backing in mounts.items()}
        by_task.setdefault(task.name, {}).update(normalized)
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
    for target in mounts.keys() & (config.get("writable_copies") or ()):
        mounts[target] = mounts[target]._replace(read_only=False)
    return mounts
