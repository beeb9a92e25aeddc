"""Find the services that are the members of one cluster, such as etcd's, and so must update one at a time. Pure."""

import re
from collections import Counter
from collections.abc import Sequence

import msgspec

from nomadpy.jobspec.data_mounts import data_mounts
from nomadpy.models.images import PREFIX
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.stack_meta import UPDATE_GROUP_KEY, is_converted
from nomadpy.stacks.jobs import job_tasks, task_names

_MEMBER_SUFFIX = re.compile(r"-?\d+$|-([a-e]|primary|secondary|master|slave|replica)(-?\d+)?$")


def update_groups(jobs: Sequence[Job]) -> list[list[str]]:
    """Return each group's job IDs, in the order of `jobs`.

    Unless a service names its group, members have the same image and a volume each at the same path, and they either have
    numbered names or refer to each other.
    """
    stated: dict[str, list[Job]] = {}
    alike: dict[object, list[Job]] = {}
    for job in jobs:
        name = _stated_group(job)
        if name:
            stated.setdefault(name, []).append(job)
        elif job.type == "service" and is_converted(job.meta) and _volumes(job):
            alike.setdefault((_repositories(job), frozenset(_volumes(job))), []).append(job)
    groups = [*stated.values(), *map(_members, alike.values())]
    return [[job.id for job in group] for group in groups if len(group) > 1]


def _stated_group(job: Job) -> str | None:
    metas = (group.meta or {} for group in job.task_groups or ())
    return next((meta[UPDATE_GROUP_KEY] for meta in metas if UPDATE_GROUP_KEY in meta), None)


def _members(jobs: list[Job]) -> list[Job]:
    if len(jobs) < 2:
        return []
    users = Counter(source for job in jobs for source in set(_volumes(job).values()))
    # A web service and its worker are alike too, but share their volumes.
    jobs = [job for job in jobs if any(users[source] == 1 for source in _volumes(job).values())]
    stems = Counter(_MEMBER_SUFFIX.sub("", job.id) for job in jobs)
    related = {job.id for job in jobs if stems[_MEMBER_SUFFIX.sub("", job.id)] > 1}
    by_name = {name: job.id for job in jobs for name in task_names(job)}
    for job in jobs:
        if others := {by_name[word] for word in _words(job) if word in by_name} - {job.id}:
            related |= {job.id, *others}
    return [job for job in jobs if job.id in related]


def _volumes(job: Job) -> dict[str, str]:
    return {mount.target: mount.location for mount in data_mounts(job) if not mount.read_only}


def _repositories(job: Job) -> tuple[str, ...]:
    """Ignore tags, which differ in the middle of an upgrade. Each service's build has a name of its own."""
    images = (str((task.config or {}).get("image", "")) for _, task in job_tasks(job))
    return tuple(
        PREFIX if image.startswith(PREFIX) else re.sub(r"(:[^/@]*)?(@.*)?$", "", image)
        for image in images
    )


def _words(job: Job) -> set[str]:
    settings = [
        (list((task.env or {}).values()), (task.config or {}).get("args"))
        for _, task in job_tasks(job)
    ]
    return set(
        re.findall(r"[a-z0-9-]+", msgspec.json.encode(settings).decode().lower().replace("_", "-"))
    )
