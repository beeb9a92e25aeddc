"""Decide whether a job would run two writers on files that allow only one. Pure."""

import posixpath
import re
from collections.abc import Iterator

from nomadpy.jobspec.data_mounts import DataMount, is_network_share, task_storage
from nomadpy.jobspec.host_paths import why_not_data
from nomadpy.jobspec.validation.hazards import has_canaries, holds_database
from nomadpy.models.jobs.job import Job, TaskGroup, VolumeRequest, find_group
from nomadpy.models.jobs.shared_mounts import SHARED_KEY, SINGLE_WRITER_KEY, lists_path
from nomadpy.models.jobs.stack_meta import is_converted
from nomadpy.models.jobs.task import Task
from nomadpy.models.nodes.host_volume import MULTI_WRITER, SINGLE_WRITER
from nomadpy.models.stacks.history import job_digest
from nomadpy.runtime.printable import one_line

SHARING_HINT = "If a Compose volume can always have several writers, give it `x-nomadpy-shared: true` and run `nomadpy up`."

_PER_INSTANCE = re.compile(r"\$\{NOMAD_(SHORT_)?ALLOC_")


def allows_one_writer(task: Task, destination: str) -> bool:
    """Whether a task's mount holds a database, or its user has limited it to one writer."""
    is_limited = lists_path(task.meta, SINGLE_WRITER_KEY, destination)
    return is_limited or holds_database(task, destination)


def writer_errors(job: Job, current: Job | None) -> list[str]:
    """Return the reasons to reject a version of a job. current: the version that it replaces.

    A job that already runs two writers can stay as it is, shrink or stop.
    """
    if job.stop:
        return []
    errors = [
        one_line(f'group "{group.name}": {_describe(job, group, task, mount)}')
        for group in job.task_groups or ()
        for task, mount in _contested(job, group, _most_instances(group))
        if allows_one_writer(task, mount.target) and not _only_shrinks(job, group, current)
    ]
    return list(dict.fromkeys(errors))


def sharing_risk(job: Job, group: TaskGroup, count: int) -> str:
    """Return what scaling an imported service risks if its volumes are not known to be shared, or ""."""
    if not is_converted(job.meta) or group.scaling is not None or group.count > 1 or count < 2:
        return ""
    sources = {
        mount.source
        for task, mount in _contested(job, group, count)
        if not lists_path(task.meta, SHARED_KEY, mount.target)
        and not allows_one_writer(task, mount.target)
        and not _request(group, task, mount).access_mode.endswith("multi-writer")
        and not (mount.kind == "host" and why_not_data(mount.source, mount.target))
    }
    if not sources:
        return ""
    return one_line(
        f'every instance of "{group.name}" would write to {", ".join(sorted(sources))}. '
        f"That is safe for uploads, but corrupts a database's files. {SHARING_HINT}"
    )


def _most_instances(group: TaskGroup) -> int:
    policy = group.scaling
    is_autoscaled = policy is not None and policy.enabled and policy.policy
    return max(group.count, policy.max) if policy and is_autoscaled else group.count


def _only_shrinks(job: Job, group: TaskGroup, current: Job | None) -> bool:
    before = find_group(current, group.name)
    if current is None or current.stop or before is None or group.count > before.count:
        return False
    return job_digest(job) == job_digest(current)


def _contested(job: Job, group: TaskGroup, count: int) -> Iterator[tuple[Task, DataMount]]:
    """Yield the mounts that two instances of a group could write to at the same time."""
    overlaps = count > 0 and has_canaries(job, group)
    if job.type in ("system", "sysbatch") or (count < 2 and not overlaps):
        return
    shares_nodes = not _uses_distinct_nodes(job, group)
    for task in group.tasks or ():
        for mount in task_storage(group, task):
            request = _request(group, task, mount)
            if mount.read_only or request.per_alloc or _PER_INSTANCE.search(mount.location):
                continue
            if is_network_share(task, mount):
                is_contested = True
            elif request.type == "csi":
                mode = request.access_mode
                is_contested = mode == "multi-node-multi-writer" or (
                    mode == MULTI_WRITER and shares_nodes
                )
            else:
                # A canary takes the sticky volume of the instance that it replaces.
                is_own = request.sticky and request.access_mode != MULTI_WRITER and not overlaps
                is_contested = shares_nodes and not is_own and request.access_mode != SINGLE_WRITER
            if is_contested:
                yield task, mount


def _request(group: TaskGroup, task: Task, mount: DataMount) -> VolumeRequest:
    """Return the `volume` block behind a mount, or an empty one if the driver's configuration has the mount."""
    for block in task.volume_mounts or ():
        if posixpath.normpath(block.destination or "") == mount.target:
            return (group.volumes or {}).get(block.volume or "") or VolumeRequest()
    return VolumeRequest()


def _uses_distinct_nodes(job: Job, group: TaskGroup) -> bool:
    for rule in (*(job.constraints or ()), *(group.constraints or ())):
        if rule.operand == "distinct_hosts" and rule.r_target != "false":
            return True
        if rule.operand == "distinct_property" and rule.r_target in ("", "1"):
            return True
    # A stack has one copy of each volume, so its second instance could never start.
    has_static_port = any(network.reserved_ports for network in group.networks or ())
    return has_static_port and not is_converted(job.meta)


def _describe(job: Job, group: TaskGroup, task: Task, mount: DataMount) -> str:
    if holds_database(task, mount.target):
        cause = (
            f"two instances would write to the database files in {mount.label}, which corrupts them"
        )
    else:
        cause = f"it can have only one instance, because its volume at {mount.target} has `x-nomadpy-shared: false`"
    if is_converted(job.meta):
        return f"{cause}; run one instance, and update it without start-first"
    if _most_instances(group) < 2:
        return f"{cause}; set canary = 0"
    return f"{cause}; run one instance without canaries, or give each its own volume with per_alloc = true"
