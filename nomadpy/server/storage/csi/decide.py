"""Decide the next step of a CSI attachment, or what it is waiting for. Pure.

A volume is released from a node in only four ways: the node reports that it has unmounted it, the controller detaches it
from a node that is down, the users of a multi-node volume are fenced, or an operator confirms that the node is off.
"""

from typing import Literal

import msgspec
from msgspec.structs import replace

from nomadpy.feature_state.csi import blocker, is_finished
from nomadpy.models.allocations.lease import lease_s
from nomadpy.models.csi.attachment import Attachment, Claim, conflict
from nomadpy.models.csi.plugin import (
    PluginRef,
    has_controller_job,
    healthy_controllers,
    node_instance,
)
from nomadpy.models.csi.volume import StoredVolume
from nomadpy.server.workloads.fencing.rules import fence_of, held_lease
from nomadpy.state.engine.snapshot import Snapshot

Action = Literal["write", "attach", "detach", "unmount", "expand", "wait", "none"]


class Step(msgspec.Struct, frozen=True, kw_only=True):
    """What to do next.

    row: the next state, for "write". claim: the subject of "unmount" and "expand". reason: what the attachment is waiting
    for, which only "none" lacks. resolution: what an operator can do about it.
    """

    action: Action
    row: Attachment | None = None
    claim: Claim | None = None
    reason: str = ""
    resolution: str = ""


def plugin_of(volume: StoredVolume) -> PluginRef:
    """Return the plugin that serves a volume."""
    return PluginRef(volume.plugin_namespace, volume.plugin_id)


def decide(snapshot: Snapshot, row: Attachment) -> Step:
    """Return the attachment's next step. Every step is idempotent."""
    volume = snapshot.csi_volume(row.namespace, row.volume_id)
    assert volume is not None
    active_claims = tuple(c for c in row.claims if c.granted or not is_finished(snapshot, c))
    if active_claims != row.claims:
        return _write(replace(row, claims=active_claims))
    if row.state == "waiting":
        return _begin(snapshot, volume, row)
    if row.state == "detaching":
        return _detach(snapshot, volume, row)
    if row.state == "attaching":
        # An attach that failed or timed out may still have happened, so it is always followed by a detach.
        if not row.claims:
            return _write(detaching(snapshot, row))
        return _controller_step(snapshot, volume, row, "attach")
    return _while_attached(snapshot, volume, row)


def attached(row: Attachment, publish_context: dict[str, str]) -> Attachment:
    """Return the state after the controller attached the volume."""
    return replace(row, state="attached", publish_context=publish_context or None, error="")


def detached(row: Attachment) -> Attachment:
    """Return the state after the volume was detached. Claims that arrived in the meantime start over."""
    return Attachment(
        namespace=row.namespace, volume_id=row.volume_id, node_id=row.node_id, claims=row.claims
    )


def detaching(snapshot: Snapshot, row: Attachment) -> Attachment:
    """Return the state that revokes every granted claim, but still blocks other nodes."""
    return replace(
        row,
        state="detaching",
        usage=_strictest(row.uses),
        claims=tuple(claim for claim in row.claims if not claim.granted),
        generation=snapshot.index,
        error="",
    )


def confirmed(snapshot: Snapshot, row: Attachment) -> Attachment:
    """Return the state after an operator confirmed the step that the attachment is stuck on.

    Confirming that the node is off skips only the unmount. If the detach were skipped too, the storage would stay attached
    with nothing left to retry it.
    """
    if row.state in ("attaching", "attached"):
        return detaching(snapshot, row)
    is_stuck = row.error or decide(snapshot, row).action == "wait"
    return detached(row) if row.state == "detaching" and is_stuck else row


def unmounted(row: Attachment, claim: Claim) -> Attachment:
    """Return the state after the node unmounted the volume for one claim."""
    claims = tuple(other for other in row.claims if other.key != claim.key)
    return replace(row, claims=claims, usage=_strictest(row.uses), error="")


def claim_obstacle(snapshot: Snapshot, row: Attachment, claim: Claim) -> Step | None:
    """Return the step that waits for a conflicting claim on the volume, or None if there is no conflict."""
    for held in row.granted:
        staged_read_only = claim.writes and held.access_mode.endswith("reader-only")
        if staged_read_only or conflict(claim, held, same_node=True):
            return _wait(
                f"allocation {held.alloc_id[:8]} on the same node to release the volume",
                "Stop that allocation, or give each allocation its own volume with per_alloc.",
            )
    other = blocker(snapshot, row, claim)
    if other is None:
        return None
    name = node_name(snapshot, other.node_id)
    node = snapshot.node(other.node_id)
    if node is None or node.status != "ready":
        return _wait(
            f"the volume to be released from node {name}, which is not responding",
            "" if other.state == "detaching" else _confirm(other),
        )
    running = [c.alloc_id[:8] for c in other.granted if not is_finished(snapshot, c)]
    if running:
        return _wait(
            f"allocation {running[0]} on node {name} to release the volume",
            "Stop that allocation, or give each allocation its own volume with per_alloc.",
        )
    return _wait(f"the volume to be detached from node {name}")


def node_name(snapshot: Snapshot, node_id: str) -> str:
    """Return a node's name, or its short ID if it was removed."""
    node = snapshot.node(node_id)
    return node.name if node is not None else node_id[:8]


def _begin(snapshot: Snapshot, volume: StoredVolume, row: Attachment) -> Step:
    obstacles = [claim_obstacle(snapshot, row, claim) for claim in row.claims]
    if None not in obstacles:
        assert obstacles[0] is not None
        return obstacles[0]
    plugin = plugin_of(volume)
    instance = node_instance(snapshot, snapshot.node(row.node_id), plugin)
    if instance is None or not instance.healthy or instance.info.node_info is None:
        return _wait(f'a healthy node plugin "{plugin.id}" on the node', _check_plugin(plugin))
    info, uses_controller = instance.info.node_info, False
    is_expected = not volume.node_only or has_controller_job(snapshot.csi_plugin_jobs(), plugin)
    if is_expected and instance.info.requires_controller_plugin:
        available = healthy_controllers(snapshot, plugin)
        if not available:
            return _no_controller(plugin)
        abilities = available[0].info.controller_info
        uses_controller = abilities is not None and abilities.supports_attach_detach
    if 0 < info.max_volumes <= _attached_volumes(snapshot, row.node_id, plugin):
        return _wait(
            f"a free slot: the node has the plugin's maximum of {info.max_volumes} volumes",
            "Move this or another allocation to a different node.",
        )
    for other in snapshot.csi_attachments(*volume.key):
        # A host that rejoined under a new node ID would lose the volume when its old attachment is detached.
        if other.uses_controller and other.external_node_id == info.id:
            return _wait(
                f"node {node_name(snapshot, other.node_id)}, which has the same storage node ID "
                f'"{info.id}", to release the volume',
                "Each node's plugin must report a different node ID.",
            )
    return _write(
        replace(
            row,
            state="attaching",
            usage=row.claims[obstacles.index(None)],
            generation=snapshot.index,
            external_node_id=info.id,
            uses_controller=uses_controller,
            capacity=volume.capacity,
        )
    )


def _while_attached(snapshot: Snapshot, volume: StoredVolume, row: Attachment) -> Step:
    node = snapshot.node(row.node_id)
    finished = [claim for claim in row.granted if is_finished(snapshot, claim)]
    if row.granted and (node is None or node.status != "ready"):
        return _while_unreachable(snapshot, row, is_down=node is None or node.status == "down")
    obstacle = None
    for claim in row.claims:
        if claim.granted:
            continue
        conflict = claim_obstacle(snapshot, row, claim)
        if conflict is None and _fits_attachment(row, claim):
            claims = tuple(replace(c, granted=True) if c is claim else c for c in row.claims)
            return _write(replace(row, claims=claims))
        obstacle = obstacle or conflict
    if not row.granted:
        return _write(detaching(snapshot, row))
    if finished:
        return Step(
            action="unmount",
            claim=finished[0],
            reason=f"the node to unmount the volume of allocation {finished[0].alloc_id[:8]}",
            resolution=f"{_check_plugin(plugin_of(volume))} {_confirm(row)}" if row.error else "",
        )
    writer = next((claim for claim in row.granted if claim.writes), None)
    if volume.expand_on_node and row.capacity < volume.capacity and writer is not None:
        return Step(action="expand", claim=writer, reason="the node to expand the file system")
    if len(row.granted) < len(row.claims):
        return obstacle or _wait(
            "allocations on the same node that use another access mode to release the volume",
            "Use the same access mode in every job.",
        )
    return Step(action="none")


def _while_unreachable(snapshot: Snapshot, row: Attachment, *, is_down: bool) -> Step:
    name = node_name(snapshot, row.node_id)
    if all(_is_fenced(snapshot, claim) for claim in row.granted):
        return _write(detaching(snapshot, row))
    if all(is_finished(snapshot, claim) for claim in row.granted):
        for claim in row.granted:
            if held_lease(snapshot, claim.alloc_id):
                return _wait(
                    f"the lease of allocation {claim.alloc_id[:8]} on node {name} to expire"
                )
        if is_down and row.uses_controller:
            return _write(detaching(snapshot, row))
    reason = "it may still be writing"
    if is_down and not row.uses_controller:
        reason += ", and the plugin cannot detach volumes"
    return _wait(f"node {name} to reconnect: {reason}", _confirm(row))


def _is_fenced(snapshot: Snapshot, claim: Claim) -> bool:
    """A fence kills the tasks but leaves the mount, and a second mount corrupts a single-node file system."""
    alloc = snapshot.alloc(claim.alloc_id)
    if alloc is None or lease_s(alloc) is None or not claim.access_mode.startswith("multi-node"):
        return False
    return fence_of(snapshot, alloc).state == "stopped"


def _fits_attachment(row: Attachment, claim: Claim) -> bool:
    """Whether the way that the volume was attached also serves this claim."""
    assert row.usage is not None
    if claim.attachment_mode != row.usage.attachment_mode:
        return False
    return not (claim.writes and row.usage.access_mode.endswith("reader-only"))


def _detach(snapshot: Snapshot, volume: StoredVolume, row: Attachment) -> Step:
    step = _controller_step(snapshot, volume, row, "detach")
    if step.action == "wait" or row.error:
        manual = "If you have detached the volume with the provider's tools"
        return replace(
            step, resolution=f"{_check_plugin(plugin_of(volume))} {_confirm(row, manual)}"
        )
    return step


def _controller_step(
    snapshot: Snapshot, volume: StoredVolume, row: Attachment, action: Literal["attach", "detach"]
) -> Step:
    if not row.uses_controller:
        return _write(attached(row, {}) if action == "attach" else detached(row))
    plugin = plugin_of(volume)
    if not healthy_controllers(snapshot, plugin):
        return _no_controller(plugin)
    return Step(
        action=action,
        reason=f"the controller to {action} the volume",
        resolution=_check_plugin(plugin) if row.error else "",
    )


def _attached_volumes(snapshot: Snapshot, node_id: str, plugin: PluginRef) -> int:
    volumes = (
        snapshot.csi_volume(row.namespace, row.volume_id)
        for row in snapshot.csi_attachments_by_node(node_id)
        if row.state != "waiting"
    )
    return sum(volume is not None and plugin_of(volume) == plugin for volume in volumes)


def _strictest(uses: list[Claim]) -> Claim:
    """Return one claim that conflicts with everything that any of these conflicts with on another node."""
    single = [use for use in uses if use.access_mode.startswith("single-node")]
    return next(iter(single or [use for use in uses if use.writes] or uses))


def _write(row: Attachment) -> Step:
    return Step(action="write", row=row, reason="the leader to record the next step")


def _wait(reason: str, resolution: str = "") -> Step:
    return Step(action="wait", reason=reason, resolution=resolution)


def _no_controller(plugin: PluginRef) -> Step:
    return _wait(f'a healthy controller of plugin "{plugin.id}"', _check_plugin(plugin))


def _check_plugin(plugin: PluginRef) -> str:
    return f"Run the plugin's job if it is stopped, or check `nomadpy plugin status {plugin.id}`."


def _confirm(
    row: Attachment, condition: str = "If the node is powered off or cannot reach the storage"
) -> str:
    namespace = "" if row.namespace == "default" else f" -namespace={row.namespace}"
    volume = f"'{row.volume_id}'" if "[" in row.volume_id else row.volume_id
    return (
        f"{condition}, confirm it with "
        f"`nomadpy volume detach -force{namespace} {volume} {row.node_id[:8]}`."
    )
