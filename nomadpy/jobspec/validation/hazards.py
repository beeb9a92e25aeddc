"""Recognize a database's files, and warn about valid groups that would never finish an update or a start."""

import posixpath
import re
from collections.abc import Iterator

import msgspec

from nomadpy.hcl.durations import go_quote
from nomadpy.jobspec.data_mounts import data_mounts
from nomadpy.models.image_pins import PIN_KEY, pin_of
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.task import Task
from nomadpy.models.registries import parse_image

_DATABASE_DIRECTORY = re.compile(
    r"/data/db|/var/lib/mysql|/var/lib/postgresql(/data(/.*)?|/\d+(/.*)?)?"
    r"|/bitnami/(mariadb|mongodb|mysql|postgresql|redis)(/data)?"
)
"""Where the common images of MongoDB, MySQL, MariaDB, PostgreSQL and Redis keep their files."""
_REDIS_IMAGE = re.compile(r"(?:^|/)(?:redis|valkey)(?:$|[:@])")
_MOVING_TAGS = frozenset(
    "latest main master stable edge nightly dev develop lts alpine slim".split()
)
_LISTED_SERVICE = re.compile(r'\b(?:nomadService|service) +"([^"]+)"')


def hazard_warnings(job: Job, group: TaskGroup) -> Iterator[str]:
    """Yield the warnings for one of the job's groups."""
    for volume in group.volumes.values() if group.volumes and has_canaries(job, group) else ():
        has_one_writer = volume.access_mode in ("single-node-writer", "multi-node-single-writer")
        if volume.type == "csi" and has_one_writer and not volume.read_only:
            yield (
                f"volume {go_quote(volume.source)} allows one writer, so a canary waits forever for the "
                "allocation that it should replace; set canary = 0"
            )
    for task in group.tasks or ():
        if task.templates and task.services:
            yield from _restart_loops(task)
        if task.meta and PIN_KEY in task.meta and pin_of(task) is None:
            yield (
                f"task {go_quote(task.name)} ignores its {PIN_KEY} metadata, which is not a valid pin for its image; "
                "remove it, or deploy the stack again"
            )
        if task.driver in ("docker", "podman"):
            yield from _moving_tag_warnings(job, group, task)


def _moving_tag_warnings(job: Job, group: TaskGroup, task: Task) -> Iterator[str]:
    config = task.config or {}
    image = str(config.get("image", "")).rpartition("://")[2]
    if not image or "@" in image or "${" in image or config.get("load") or pin_of(task):
        return
    if parse_image(image).version not in _MOVING_TAGS and not config.get("force_pull"):
        return
    alone = msgspec.structs.replace(job, task_groups=[msgspec.structs.replace(group, tasks=[task])])
    for mount in data_mounts(alone):
        if not mount.read_only and not mount.source.endswith((".sock", "/localtime")):
            yield (
                f"task {go_quote(task.name)} uses the moving tag {go_quote(image)}, so a restart can run a new "
                f"version on the data at {mount.target}; use a version tag without force_pull, or a digest"
            )
            return


def has_canaries(job: Job, group: TaskGroup) -> bool:
    """Whether an update runs a new instance next to the old ones."""
    return bool(job.type == "service" and group.update and group.update.canary)


def is_database_path(image: str, destination: str) -> bool:
    """Whether a well-known database keeps its files at this path of a container."""
    path = posixpath.normpath(destination)
    is_redis = path == "/data" and bool(_REDIS_IMAGE.search(image))
    return is_redis or bool(_DATABASE_DIRECTORY.fullmatch(path))


def holds_database(task: Task, destination: str) -> bool:
    """Whether a task keeps a well-known database's files in the mount at this path."""
    pgdata = (task.env or {}).get("PGDATA", "")
    if "${NOMAD_ALLOC_" in pgdata:
        return False
    if pgdata and f"{pgdata}/".startswith(f"{posixpath.normpath(destination)}/"):
        return True
    return is_database_path(str((task.config or {}).get("image", "")), destination)


def has_database_volume(job: Job) -> bool:
    """Whether a job mounts a volume where a well-known database keeps its files."""
    return any(
        holds_database(task, mount.destination or "")
        for group in job.task_groups or ()
        for task in group.tasks or ()
        for mount in task.volume_mounts or ()
    )


def _restart_loops(task: Task) -> Iterator[str]:
    """A restart deregisters the task's services, which changes the template again."""
    own = {service.name for service in task.services or ()}
    for template in task.templates or ():
        if template.change_mode == "restart" and not template.once:
            for name in sorted(
                own.intersection(_LISTED_SERVICE.findall(template.embedded_tmpl or ""))
            ):
                yield (
                    f"task {go_quote(task.name)} lists its own service {go_quote(name)} in a template, so it restarts "
                    'forever; set change_mode to "signal" or "noop"'
                )
