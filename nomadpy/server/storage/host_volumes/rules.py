"""Validate host volumes, and select a node for new ones. Pure."""

from collections.abc import Collection, Iterable

from nomadpy.feature_state.volume_operations.volume_replicas import stored_bytes
from nomadpy.jobspec.schedules import cron
from nomadpy.jobspec.validation.error_list import format_errors
from nomadpy.models.nodes.host_volume import (
    ACCESS_MODES,
    ATTACHMENT_MODES,
    PLUGIN_ATTRIBUTE,
    HostVolume,
)
from nomadpy.models.nodes.node import (
    ALL_POOL,
    Node,
    is_disposable,
)
from nomadpy.models.nodes.volume_backup import MAX_KEEP, RESTIC_ATTRIBUTE
from nomadpy.models.nodes.volume_names import can_share_name, find_volume
from nomadpy.models.nodes.volume_replica import RSYNC_ATTRIBUTE, ReplicationPolicy
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.scheduler.capacity.readiness import not_ready
from nomadpy.scheduler.operators import ALLOCATION_OPERATORS
from nomadpy.scheduler.placement.feasibility import failed_constraint
from nomadpy.state.engine.snapshot import Snapshot

MAX_NAME = 128
_MIB = 1 << 20
_REASONS_SHOWN = 5
_PLUGIN_PREFIX, _PLUGIN_SUFFIX = PLUGIN_ATTRIBUTE.split("{}")


def check(volume: HostVolume, *, registering: bool) -> None:
    """Raise InvalidRequestError listing the errors in a volume specification, without consulting
    the cluster.
    """
    problems: list[str] = []
    if not volume.name:
        problems.append("missing name: set it to the name that jobs use as the volume source")
    if len(volume.name) > MAX_NAME or not volume.name.isprintable():
        problems.append(f"name must be at most {MAX_NAME} printable characters")
    if volume.id and len(volume.id) != 36:
        problems.append(
            f'invalid ID "{volume.id}": omit it to create a volume, or use the full UUID to '
            "update one"
        )
    problems += _capability_errors(volume)
    min_bytes, max_bytes = volume.requested_capacity_min_bytes, volume.requested_capacity_max_bytes
    if min_bytes < 0 or max_bytes < 0 or volume.capacity_bytes < 0:
        problems.append("capacity must not be negative: use a number of bytes, or 0 for no limit")
    elif max_bytes and min_bytes > max_bytes:
        problems.append(
            f"capacity_max ({max_bytes}) must not be less than capacity_min ({min_bytes})"
        )
    for constraint in volume.constraints or ():
        if constraint.operand in ALLOCATION_OPERATORS:
            problems.append(
                f"constraint {constraint.operand} is not allowed because a host volume is on a single "
                "node; use node attribute constraints"
            )
    if registering:
        if not volume.node_id:
            problems.append("missing node_id: specify the node that has the existing volume")
        if not volume.host_path.startswith("/"):
            problems.append(
                f'host_path must be the absolute path of the directory on the node, not "{volume.host_path}"'
            )
        min_bytes, max_bytes = (
            volume.requested_capacity_min_bytes,
            volume.requested_capacity_max_bytes,
        )
        if volume.capacity_bytes and not min_bytes <= volume.capacity_bytes <= (
            max_bytes or volume.capacity_bytes
        ):
            problems.append(
                f"capacity ({volume.capacity_bytes}) must be between capacity_min ({min_bytes}) and capacity_max ({max_bytes})"
            )
    elif not volume.plugin_id:
        problems.append(
            'missing plugin_id: use "mkdir" to create a directory; nodes list their plugins in '
            f"the attributes {PLUGIN_ATTRIBUTE.format('<id>')}"
        )
    if not registering and volume.host_path:
        problems.append(
            "host_path is chosen by the plugin; omit it, or register the volume instead"
        )
    if problems:
        raise InvalidRequestError(f'invalid host volume "{volume.name}": {format_errors(problems)}')


def _capability_errors(volume: HostVolume) -> list[str]:
    problems = []
    if not volume.requested_capabilities:
        problems.append(
            "must include at least one capability block, which defines how jobs can use the volume"
        )
    for capability in volume.requested_capabilities or ():
        if capability.attachment_mode not in ATTACHMENT_MODES:
            problems.append(
                f'invalid attachment mode: "{capability.attachment_mode}"; must be one of '
                f"{', '.join(ATTACHMENT_MODES)}"
            )
        if capability.access_mode not in ACCESS_MODES:
            problems.append(
                f'invalid access mode: "{capability.access_mode}"; must be one of '
                f"{', '.join(ACCESS_MODES)}"
            )
    return problems


def check_change(before: HostVolume, after: HostVolume) -> None:
    """Raise InvalidRequestError if an update changes an immutable field."""
    problems = [
        f'{field} cannot be changed from "{old}" to "{new}"; create a new volume instead'
        for field, old, new in (
            ("name", before.name, after.name),
            ("plugin_id", before.plugin_id, after.plugin_id),
            ("node_id", before.node_id, after.node_id or before.node_id),
            ("node_pool", before.node_pool, after.node_pool or before.node_pool),
        )
        if old != new
    ]
    max_bytes = after.requested_capacity_max_bytes
    if max_bytes and max_bytes < before.capacity_bytes:
        problems.append(
            f"capacity_max ({max_bytes}) must not be less than the current capacity "
            f"({before.capacity_bytes}): volumes cannot shrink"
        )
    if problems:
        raise InvalidRequestError(f"cannot update volume {before.id}: {format_errors(problems)}")


def check_backup_policy(snapshot: Snapshot, volume: HostVolume, before: HostVolume | None) -> None:
    """Raise InvalidRequestError for a backup schedule that would not run. `place` checks a new volume's node."""
    policy = volume.backup
    if policy is None:
        return
    problems = []
    if problem := cron.error_of(policy.schedule):
        problems.append(f"schedule: {problem}")
    if not cron.known_zone(policy.time_zone):
        problems.append('time_zone must be a name such as "Europe/Berlin"')
    if not 1 <= policy.keep <= MAX_KEEP:
        problems.append(f"keep must be between 1 and {MAX_KEEP}")
    node = snapshot.node(before.node_id) if before else None
    if node is not None and (problem := backup_problem(node)):
        problems.append(f"node {node.name}: {problem}")
    if problems:
        raise InvalidRequestError(f"invalid backup block: {format_errors(problems)}")


def check_replication(volume: HostVolume, policy: ReplicationPolicy) -> None:
    """Raise InvalidRequestError for a policy that could not work."""
    if problem := policy.problem():
        raise InvalidRequestError(f"invalid replication settings: {problem}")
    if policy.enabled and not volume.plugin_id:
        raise InvalidRequestError(
            "a registered volume cannot be replicated, because it has no plugin to create it on "
            "another node; copy its files into a volume from `nomadpy volume create`"
        )


def replica_problem(node: Node | None) -> str:
    """Return why a node cannot send or store replicas, or ""."""
    if node is None or RSYNC_ATTRIBUTE not in (node.attributes or {}):
        return "it needs rsync, and a current agent that runs as root"
    return ""


def is_in_policy_backup(volume: HostVolume) -> bool:
    """Whether the cluster's policy is backing up the volume, at a time that its owner did not choose."""
    operation = volume.operation
    return (
        volume.is_busy and volume.backup is None and operation is not None and operation.scheduled
    )


def check_idle(volume: HostVolume, *, preempts: bool = True) -> None:
    """Raise ConflictError while a backup, restore or move is in progress.

    preempts: the caller goes ahead of the policy's backup. A node cancels that before another backup, a restore or a
    deletion, and it is then still due.
    """
    if preempts and is_in_policy_backup(volume):
        return
    if volume.operation is not None and volume.is_busy:
        kind = "recovery" if volume.operation.kind == "recover" else volume.operation.kind
        raise ConflictError(
            f"a {kind} of the volume is in progress; wait for it, or run `nomadpy volume cancel`"
        )


def backup_problem(node: Node) -> str:
    """Return why a node cannot back up or restore volumes, or ""."""
    if RESTIC_ATTRIBUTE in (node.attributes or {}):
        return ""
    return "it needs restic and a volume_backups block in its client configuration, or a repository from `nomadpy cluster set`"


def place(
    snapshot: Snapshot, volume: HostVolume, *, needs_plugin: bool = True, moving_from: str = ""
) -> Node:
    """Return the node for a new volume: the requested one, or else the suitable node with the
    fewest volumes. Disposable nodes come last.

    Raises InvalidRequestError explaining why no node fits.
    """
    if volume.node_pool and snapshot.node_pool(volume.node_pool) is None:
        raise InvalidRequestError(
            f'node pool "{volume.node_pool}" does not exist; list the pools with `nomadpy node '
            "pool list`"
        )
    if volume.node_id:
        node = snapshot.node(volume.node_id)
        if node is None:
            raise InvalidRequestError(
                f'node "{volume.node_id}" does not exist; use a full node ID, or omit it to '
                "select a node automatically"
            )
        reason = why_not(snapshot, volume, node, needs_plugin=needs_plugin, moving_from=moving_from)
        if reason:
            raise InvalidRequestError(
                f'cannot place volume "{volume.name}" on node {node.name} ({node.id}): {reason}'
            )
        return node
    reasons: dict[str, list[str]] = {}
    chosen: list[tuple[bool, int, str, Node]] = []
    for node in snapshot.nodes():
        reason = why_not(snapshot, volume, node, needs_plugin=needs_plugin, moving_from=moving_from)
        if reason:
            reasons.setdefault(reason, []).append(node.name)
        else:
            volumes = len(snapshot.host_volumes_by_node(node.id))
            chosen.append((is_disposable(node), volumes, node.id, node))
    if not chosen:
        raise InvalidRequestError(
            f'no node is available for volume "{volume.name}": '
            f"{_describe_reasons(reasons, snapshot.nodes(), volume)}",
            subcode="no-node",
        )
    return min(chosen, key=lambda candidate: candidate[:3])[3]


def why_not(
    snapshot: Snapshot,
    volume: HostVolume,
    node: Node,
    *,
    needs_plugin: bool = True,
    moving_from: str = "",
) -> str:
    """Why a volume cannot be on a node, or ""."""
    if node.id == moving_from:
        return "the volume is already there"
    pool = node.node_pool or "default"
    if volume.node_pool not in ("", ALL_POOL, pool):
        return f'its node pool is "{pool}", not "{volume.node_pool}"'
    rejection = not_ready(node)
    if rejection:
        return rejection.removeprefix("node ")
    attribute = PLUGIN_ATTRIBUTE.format(volume.plugin_id)
    if needs_plugin and attribute not in (node.attributes or {}):
        return f'it has no host volume plugin "{volume.plugin_id}"'
    is_direct = moving_from and can_copy_directly(snapshot, volume.id, moving_from, node)
    needs_repository = volume.backup is not None or (moving_from and not is_direct)
    if needs_repository and (problem := backup_problem(node)):
        return problem
    problem = failed_constraint(tuple(volume.constraints or ()), node)
    if problem:
        return f"constraint {problem} is not satisfied"
    if problem := name_conflict(snapshot, volume, node):
        return problem
    requested = volume.requested_capacity_min_bytes
    if requested and requested > free_bytes(snapshot, node, {volume.id}):
        return f"it has less than {requested} bytes of free disk space"
    return ""


def can_copy_directly(snapshot: Snapshot, volume_id: str, source_id: str, target: Node) -> bool:
    """Whether a volume can move without the backup repository."""
    source = snapshot.node(source_id)
    return (
        source is not None
        and source.status == "ready"
        and any(offered.id == volume_id for offered in (source.host_volumes or {}).values())
        and not (replica_problem(source) or replica_problem(target))
    )


def name_conflict(snapshot: Snapshot, volume: HostVolume, node: Node) -> str:
    """Return why the volume's name is not available on a node, or ""."""
    others = snapshot.host_volumes_by_node(node.id)
    namesakes = [
        other
        for other in others
        if other.name == volume.name and other.namespace != volume.namespace
    ]
    if namesakes and (problem := _sharing_problem(volume, namesakes)):
        return f'it already has a host volume "{volume.name}" in another namespace, and {problem}'
    existing = find_volume(node.host_volumes, volume.namespace, volume.name)
    if existing is not None and existing.id not in (volume.id, *(other.id for other in namesakes)):
        return f'it already has a host volume "{volume.name}"' + (
            "" if existing.id else " in its configuration"
        )
    for other in others:
        if (
            other.name == volume.name
            and other.namespace == volume.namespace
            and other.id != volume.id
        ):
            return f'it already has a volume "{volume.name}" in namespace "{volume.namespace}"'
    return ""


def _sharing_problem(volume: HostVolume, namesakes: list[HostVolume]) -> str:
    if not all(can_share_name(volume.plugin_id, other.plugin_id) for other in namesakes):
        return "an external plugin could give both the same storage"
    return ""


def free_bytes(snapshot: Snapshot, node: Node, arriving: Collection[str]) -> int:
    """Return the node's disk space that neither its volumes nor the replicas of other volumes than `arriving` take."""
    total, reserved = node.node_resources, node.reserved_resources
    if total is None:
        return 0
    disk_mb = total.disk.disk_mb - (reserved.disk.disk_mb if reserved is not None else 0)
    assigned = sum(volume.capacity_bytes for volume in snapshot.host_volumes_by_node(node.id))
    return disk_mb * _MIB - assigned - stored_bytes(snapshot, node, excluding=arriving)


def _describe_reasons(
    reasons: dict[str, list[str]], nodes: Iterable[Node], volume: HostVolume
) -> str:
    if not reasons:
        return "the cluster has no nodes; start a client first"
    ordered = sorted(reasons.items(), key=lambda pair: (-len(pair[1]), pair[0]))
    parts = [
        f"{len(names)} {'node' if len(names) == 1 else 'nodes'} ({', '.join(sorted(names)[:3])}"
        f"{', ...' if len(names) > 3 else ''}): {reason}"
        for reason, names in ordered[:_REASONS_SHOWN]
    ]
    if len(ordered) > _REASONS_SHOWN:
        parts.append(f"{len(ordered) - _REASONS_SHOWN} more reasons")
    plugins = sorted({plugin for node in nodes for plugin in plugins_of(node)})
    if volume.plugin_id and volume.plugin_id not in plugins:
        parts.append(f"available plugins: {', '.join(plugins) or 'none'}")
    return "; ".join(parts)


def plugins_of(node: Node) -> list[str]:
    """The host volume plugins of a node."""
    return [
        name[len(_PLUGIN_PREFIX) : -len(_PLUGIN_SUFFIX)]
        for name in node.attributes or {}
        if name.startswith(_PLUGIN_PREFIX) and name.endswith(_PLUGIN_SUFFIX)
    ]
