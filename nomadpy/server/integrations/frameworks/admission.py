"""Validate framework and operator requests, and apply defaults. A task is admitted as a batch job
with one allocation.
"""

import re
from collections.abc import Sequence
from typing import Any

import msgspec

from nomadpy.feature_state.frameworks.frameworks import MAX_FRAMEWORKS
from nomadpy.models.csi.plugin import plugin_blocks
from nomadpy.models.frameworks.framework import ZERO, Framework, FrameworkRole, Size, job_names
from nomadpy.models.jobs.job import proxied_services_of
from nomadpy.models.nodes.node import DEFAULT_POOL
from nomadpy.runtime.errors import InvalidRequestError, TooLargeError, ValidationError
from nomadpy.scheduler.capacity.fit import capacity
from nomadpy.scheduler.capacity.reservations import Reservations, size_of
from nomadpy.scheduler.offers.drf import SMALLEST_OFFER
from nomadpy.scheduler.offers.launch import Launch
from nomadpy.server.kernel.core import Core
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.server.workloads.job_admission.admission import admit, check_registration_enabled
from nomadpy.server.workloads.job_admission.namespace_rules import allows
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import FRAMEWORKS

TASKS_IN_ONE_CALL = 100
IDS_IN_ONE_CALL = 10_000
MAX_DATA = 16 * 1024
"""The maximum size of a message or of an executor task's data, in bytes."""
MAX_LAUNCH = 1 << 20
"""The maximum total size of the tasks in one accept, which share a log entry."""
YEAR_S = 365 * 86_400
DEFAULT_DISK_MB = 300
"""As for a group without an ephemeral disk."""

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]*")
_TASK_ID = re.compile(r"(?:(?![/\\])[ -~]){1,255}")
"""Any ASCII task ID that Mesos accepts."""
_MAX_ID_LENGTH, _MAX_ROLE_LENGTH = 48, 128
_WEIGHTS = (0.001, 1000)
_MAX_SIZE = Size(1 << 40, 1 << 40, 1 << 40)
_SCHEDULER_BLOCKS = (
    "ReschedulePolicy",
    "Update",
    "Migrate",
    "Scaling",
    "DependsOn",
    "Availability",
    "OnInterruption",
)


def check_range(what: str, value: float, least: float, most: float) -> None:
    """Raise InvalidRequestError for a number outside its range."""
    if not least <= value <= most:
        raise InvalidRequestError(f"{what} must be between {least} and {most}, not {value:g}")


def check_data(what: str, text: str) -> None:
    """Raise TooLargeError for a text above MAX_DATA."""
    if len(text.encode()) > MAX_DATA:
        raise TooLargeError(
            f"{what} is larger than {MAX_DATA} bytes; send a reference to the data instead"
        )


def check_task_ids(task_ids: Sequence[str]) -> None:
    """Raise InvalidRequestError unless these task IDs are valid for one launch."""
    check_range("the number of Tasks", len(task_ids), 1, TASKS_IN_ONE_CALL)
    for task_id in task_ids:
        if not _TASK_ID.fullmatch(task_id):
            raise InvalidRequestError(
                f"invalid task ID {task_id[:256]!r}: use 1 to 255 printable ASCII characters other "
                "than slashes"
            )
        if task_ids.count(task_id) > 1:
            raise InvalidRequestError(f'duplicate task ID "{task_id}"')


def _check_name(label: str, name: str, max_length: int) -> None:
    if len(name) > max_length or not _NAME.fullmatch(name):
        raise InvalidRequestError(
            f"invalid {label} {name[: max_length + 1]!r}: use 1 to {max_length} letters, digits, dots, "
            "dashes and underscores, starting with a letter or digit"
        )


def admit_framework(sent: Framework, namespace: str, core: Core) -> Framework:
    """Return the framework with its defaults. Raises InvalidRequestError."""
    snapshot = core.snapshot()
    _check_name("framework ID", sent.id, _MAX_ID_LENGTH)
    if sent.role:
        _check_name("role", sent.role, _MAX_ROLE_LENGTH)
    check_range("Weight", sent.weight, *_WEIGHTS)
    check_range("Priority", sent.priority, 1, core.settings.job_max_priority)
    if not 1 <= sent.failover_timeout / 1e9 <= YEAR_S:
        raise InvalidRequestError(
            'FailoverTimeout must be between "1s" and "8760h"; a bare number means nanoseconds'
        )
    size = sent.task_size
    if size is not None:
        size = msgspec.structs.replace(size, disk_mb=size.disk_mb or DEFAULT_DISK_MB)
        if not size.covers(SMALLEST_OFFER) or not _MAX_SIZE.covers(size):
            raise InvalidRequestError(
                f"invalid TaskSize {size}: CPU must be at least 1 and MemoryMB at least 10"
            )
    if snapshot.framework(namespace, sent.id) is None:
        _check_share(snapshot, namespace)
    space = snapshot.namespace(namespace)
    pools = space.node_pool_configuration if space is not None else None
    pool = sent.node_pool or (pools.default if pools is not None else "") or DEFAULT_POOL
    if snapshot.node_pool(pool) is None or (pools is not None and not allows(pools, pool)):
        raise InvalidRequestError(
            f'node pool "{pool}" does not exist or is not allowed in namespace "{namespace}"'
        )
    return msgspec.structs.replace(
        sent, namespace=namespace, role=sent.role or namespace, node_pool=pool, task_size=size
    )


def _check_share(snapshot: Snapshot, namespace: str) -> None:
    """A namespace gets at most half of the capacity that the others leave, so it cannot exhaust the cluster's limit."""
    namespace_count = sum(1 for _ in snapshot.frameworks(namespace))
    if namespace_count and namespace_count >= MAX_FRAMEWORKS - len(snapshot.rows(FRAMEWORKS)):
        raise InvalidRequestError(
            f'namespace "{namespace}" has {namespace_count} frameworks, which is its share of the cluster\'s '
            f"{MAX_FRAMEWORKS}: tear down one that is not needed"
        )


def check_role(role: FrameworkRole, snapshot: Snapshot) -> None:
    """Raise InvalidRequestError for an invalid role."""
    _check_name("role", role.name, _MAX_ROLE_LENGTH)
    check_range("Weight", role.weight, *_WEIGHTS)
    for name in role.namespaces:
        if name != "*":
            _check_name("namespace", name, _MAX_ROLE_LENGTH)
    if len({reservation.node_id for reservation in role.reservations}) < len(role.reservations):
        raise InvalidRequestError(
            "a role can have only one reservation per node; combine the amounts"
        )
    reserved = Reservations(snapshot).by_node
    for reservation in role.reservations:
        others = reserved.get(reservation.node_id, {})
        # An unchanged reservation can outlive its node.
        if others.pop(role.name, None) == reservation.resources:
            continue
        node = snapshot.node(reservation.node_id)
        if node is None:
            raise InvalidRequestError(
                f'node "{reservation.node_id}" not found; a reservation requires the full node ID'
            )
        remaining = size_of(capacity(node))
        for size in others.values():
            remaining = remaining.less(size)
        if not remaining.covers(reservation.resources) or not reservation.resources.covers(ZERO):
            raise InvalidRequestError(
                f'cannot reserve {reservation.resources} on node "{node.name}": only {remaining} is unreserved'
            )


def admit_tasks(framework: Framework, tasks: list[dict[str, Any]], core: Core) -> list[Launch]:
    """Return the tasks as jobs that passed admission. Raises InvalidRequestError that names the task, TooLargeError."""
    check_registration_enabled(core.snapshot())
    if len(msgspec.msgpack.encode(tasks)) > MAX_LAUNCH:
        raise TooLargeError(f"the tasks exceed {MAX_LAUNCH} bytes in total; launch fewer at a time")
    launches = []
    for sent in tasks:
        try:
            launches.append(_admit_task(framework, sent, core))
        except (InvalidRequestError, ValidationError) as cause:
            raise InvalidRequestError(f'task "{sent["ID"]}": {cause.message}') from cause
    return launches


def _admit_task(framework: Framework, sent: dict[str, Any], core: Core) -> Launch:
    name = re.sub(r"[^A-Za-z0-9_.-]", "-", sent["ID"][:_MAX_ID_LENGTH])
    parent_id, job_id = job_names(framework.id, name, core.entropy.uuid()[:8])
    raw = {
        "ID": job_id,
        "Type": "batch",
        "Priority": framework.priority,
        "NodePool": framework.node_pool,
        "TaskGroups": [_group(sent, framework.task_size)],
    }
    job = admit(
        raw,
        core.settings,
        core.snapshot(),
        namespace=framework.namespace,
        new_id=core.entropy.uuid,
        rules=core.extensions.admission_rules,
    ).job
    (group,) = job.task_groups or []
    if next(plugin_blocks(job), None):
        raise InvalidRequestError("framework tasks cannot be CSI plugins; run the plugin as a job")
    if proxied_services_of(job) or any(volume.sticky for volume in (group.volumes or {}).values()):
        raise InvalidRequestError(
            "framework tasks cannot use proxy blocks, connect blocks or sticky volumes; run this "
            "as a job"
        )
    evaluation = new_evaluations.for_job(
        job, "offer-accepted", entropy=core.entropy, now_ns=core.clock.now_ns()
    )
    return Launch(
        task_id=sent["ID"],
        job=msgspec.structs.replace(job, parent_id=parent_id),
        group=group,
        evaluation=msgspec.structs.replace(evaluation, status="complete"),
        executor=sent.get("Executor", False),
    )


def _group(sent: dict[str, Any], size: Size | None) -> dict[str, Any]:
    """Build the group for a task's job. It is never rescheduled, and restarts only if configured to."""
    if ("Task" in sent) == ("Group" in sent):
        raise InvalidRequestError("specify exactly one of Task and Group")
    group = sent["Group"] if "Group" in sent else {"Tasks": [_sized(sent["Task"], size)]}
    for block in _SCHEDULER_BLOCKS:
        if group.get(block):
            raise InvalidRequestError(
                f"remove {block}: the framework decides when and where its tasks run"
            )
    if group.get("Count", 1) != 1:
        raise InvalidRequestError("Count must be 1; submit a separate task for each instance")
    tasks = group.get("Tasks", [])
    if sent.get("Executor"):
        tasks = [{**task, "Identity": {**task.get("Identity", {}), "Env": True}} for task in tasks]
    return {
        "Name": "task",
        "RestartPolicy": {"Attempts": 0, "Mode": "fail"},
        "EphemeralDisk": {"SizeMB": DEFAULT_DISK_MB if size is None else size.disk_mb},
        **group,
        "Tasks": tasks,
        "ReschedulePolicy": {"Attempts": 0, "Unlimited": False},
    }


def _sized(task: dict[str, Any], size: Size | None) -> dict[str, Any]:
    """Return the task, with the framework's task size as its default resources."""
    resources = dict(task.get("Resources", {}))
    if size is not None:
        resources.setdefault("MemoryMB", size.memory_mb)
        if not resources.get("Cores"):
            resources.setdefault("CPU", size.cpu)
    return {"Name": "task", **task, "Resources": resources}
