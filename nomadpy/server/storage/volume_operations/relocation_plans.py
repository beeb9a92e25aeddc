"""Plan the moves, recoveries and restores that go through a replica. Pure."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.feature_state.volume_operations.commands import HostVolumeOperationsSet
from nomadpy.models.nodes.host_volume import PENDING, HostVolume
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.volume_backup import VolumeOperation, VolumePlan
from nomadpy.models.nodes.volume_replica import ReplicaGeneration
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.scheduler.capacity.readiness import not_ready
from nomadpy.server.storage.host_volumes.rules import name_conflict, why_not
from nomadpy.server.storage.host_volumes.sets import VolumeSets
from nomadpy.server.storage.volume_operations import progress
from nomadpy.server.storage.volume_operations.recovery import loss_since
from nomadpy.server.storage.volume_operations.targets import Obstacles, consumers
from nomadpy.state.engine.snapshot import Snapshot


class RelocationPlan(NamedTuple):
    """The volumes to relocate, with the generation that each gets, by ID, unless this is a move."""

    summary: VolumePlan
    members: Sequence[HostVolume]
    generations: Mapping[str, ReplicaGeneration]

    def start(self, operation: VolumeOperation) -> HostVolumeOperationsSet:
        """Return the command that starts it."""
        shared = replace(
            operation, node_id=self.summary.node_id, volume_ids=self.summary.volume_ids
        )
        return HostVolumeOperationsSet(
            changes=[
                progress.change(member, replace(shared, generation=self.generations.get(member.id)))
                for member in self.members
            ]
        )


def plan_move(snapshot: Snapshot, volume: HostVolume, target: Node) -> RelocationPlan:
    """Take along the volumes that its jobs also need."""
    members, warnings = [volume], []
    for other in VolumeSets(snapshot).of(volume)[1:]:
        if not other.plugin_id:
            problem = "a registered volume cannot move"
        elif other.state == PENDING or other.restore_incomplete:
            problem = "it is not ready"
        else:
            problem = why_not(
                snapshot, replace(other, node_pool=""), target, moving_from=other.node_id
            )
        if problem:
            warnings.append(
                f'volume "{other.name}", which its jobs also use, cannot move to node {target.name}: {problem}'
            )
        else:
            members.append(other)
    return RelocationPlan(_summary(snapshot, members, target, warnings), members, {})


def plan_promotion(
    snapshot: Snapshot,
    stored: Sequence[tuple[HostVolume, Sequence[ReplicaGeneration]]],
    node: Node,
    prefix: str,
    now_ns: int,
) -> RelocationPlan:
    """Choose the generation of each volume of a set. Raises NotFoundError and InvalidRequestError.

    stored: each volume with its generations on the node, oldest first. prefix: selects one of the first volume's.
    """
    volume, own = stored[0]
    matches = [generation for generation in own if generation.id.startswith(prefix)]
    if not matches or (prefix and len(matches) > 1):
        raise NotFoundError(
            f"node {node.name} has {'several generations' if matches else 'no generation'} of volume "
            f'"{volume.name}"{f" with the ID {prefix}" if prefix else ""}; list them with `nomadpy volume replica list`'
        )
    chosen, members, generations, warnings = matches[-1], [], {}, []
    for member, candidates in stored:
        same = [generation for generation in candidates if generation.id == chosen.id]
        if not (usable := same or (candidates if chosen == own[-1] else [])):
            warnings.append(
                f'its jobs also need volume "{member.name}", which has no such replica on node {node.name}'
            )
            continue
        if problem := name_conflict(snapshot, member, node):
            raise InvalidRequestError(
                f'cannot place volume "{member.name}" on node {node.name}: {problem}'
            )
        members.append(member)
        generations[member.id] = usable[-1]
        if not same and usable[-1].time != chosen.time:
            warnings.append(
                f'volumes "{volume.name}" and "{member.name}" were copied at different times'
            )
    if chosen != own[-1]:
        warnings.append("the replica's other generations cannot be used afterward")
    oldest_ns = min(generation.time for generation in generations.values())
    summary = replace(
        _summary(snapshot, members, node, warnings),
        replica=chosen,
        loss=loss_since(oldest_ns, now_ns),
    )
    return RelocationPlan(summary, members, generations)


def obstacles_on(snapshot: Snapshot, members: Sequence[HostVolume], node: Node) -> list[str]:
    """Return what would keep the volumes' jobs from running on a node."""
    if problem := not_ready(node):
        return [f"no job can start on {node.name}: the {problem}"]
    return list(
        dict.fromkeys(text for member in members for text in Obstacles(snapshot, member).on(node))
    )


def _summary(
    snapshot: Snapshot, members: Sequence[HostVolume], node: Node, warnings: list[str]
) -> VolumePlan:
    return VolumePlan(
        node_id=node.id,
        node_name=node.name,
        jobs=sorted({user.job.id for member in members for user in consumers(snapshot, member)}),
        warnings=warnings + obstacles_on(snapshot, members, node),
        volume_ids=tuple(member.id for member in members),
        volume_names=tuple(member.name for member in members),
    )
