"""Find the host volumes that are used together, and must therefore be captured, moved and recovered together. Pure."""

from collections.abc import Iterable, Sequence

from nomadpy.feature_state.volume_operations.commands import VolumeReplicationSet
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import VolumeRequest
from nomadpy.models.nodes.host_volume import HostVolume, host_requests, index_of, source_of
from nomadpy.models.nodes.volume_replica import ReplicationPolicy
from nomadpy.runtime.printable import in_sentence
from nomadpy.state.engine.snapshot import Snapshot

_Links = dict[str, list[list[VolumeRequest]]]
"""By source, the requests of each task group that uses it along with other volumes."""


class VolumeSets:
    """Groups the volumes of one snapshot. It reads each namespace's jobs at most once."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._links: dict[str, _Links] = {}
        self._stacks: dict[str, dict[str, str]] = {}
        self._by_name: dict[tuple[str, str], dict[str, HostVolume]] = {}

    def of(self, volume: HostVolume) -> list[HostVolume]:
        """Return the volume, then those on its node that share a task group with it, directly or through another."""
        return self._linked(volume, self._neighbors(volume))

    def including_moved(self, volume: HostVolume) -> list[HostVolume]:
        """Like `of`, but where its node lacks a volume, take one with that name from another node."""
        anywhere = {
            other.name: other
            for other in self._snapshot.host_volumes(volume.namespace)
            if not other.deleting
        }
        return self._linked(volume, anywhere | self._neighbors(volume))

    def in_stack(self, volume: HostVolume) -> list[HostVolume]:
        """Return the volumes that this one's stack writes to, on any node. That is none if it belongs to no stack."""
        stacks = self._stacks_in(volume.namespace)
        if (stack := stacks.get(_base(volume.name))) is None:
            return []
        return [
            other
            for other in self._snapshot.host_volumes(volume.namespace)
            if stacks.get(_base(other.name)) == stack and not other.deleting
        ]

    def replicated_with(self, members: Sequence[HostVolume]) -> list[HostVolume]:
        """Return a set, and the other replicated volumes that its stack has on its node, ordered by ID."""
        together = {member.id: member for member in members}
        neighbors = self._neighbors(members[0])
        if len(neighbors) > len(members):
            stacks = self._stacks_in(members[0].namespace)
            own = {stacks.get(_base(member.name)) for member in members} - {None}
            for other in neighbors.values():
                if other.is_replicated and stacks.get(_base(other.name)) in own:
                    together |= {row.id: row for row in self.of(other) if row.is_replicated}
        return [together[volume_id] for volume_id in sorted(together)]

    def replicated(self) -> list[list[HostVolume]]:
        """Return every set of replicated volumes once, without its members that are not replicated."""
        sets: list[list[HostVolume]] = []
        seen: set[str] = set()
        for volume in self._snapshot.host_volumes():
            if volume.is_replicated and not volume.deleting and volume.id not in seen:
                sets.append([member for member in self.of(volume) if member.is_replicated])
                seen.update(member.id for member in sets[-1])
        return sets

    def _linked(self, volume: HostVolume, neighbors: dict[str, HostVolume]) -> list[HostVolume]:
        members, names = [volume], {volume.name}
        for member in members if len(neighbors) > 1 else ():
            for requests in self._links_in(volume.namespace).get(_base(member.name), ()):
                for name in _used_with(member.name, requests, neighbors):
                    if name in neighbors and name not in names:
                        names.add(name)
                        members.append(neighbors[name])
        return members

    def _neighbors(self, volume: HostVolume) -> dict[str, HostVolume]:
        key = (volume.node_id, volume.namespace)
        if key not in self._by_name:
            self._by_name[key] = {
                other.name: other
                for other in self._snapshot.host_volumes_by_node(volume.node_id)
                if other.namespace == volume.namespace and not other.deleting
            }
        return self._by_name[key]

    def _stacks_in(self, namespace: str) -> dict[str, str]:
        """Return the stack that writes to each source."""
        if namespace not in self._stacks:
            self._stacks[namespace] = {
                _base(request.source): stack
                for job in self._snapshot.jobs(namespace)
                if (stack := owning_stack(job)) is not None and not job.parent_id
                for group in job.task_groups or ()
                for request in host_requests(group)
                if not request.read_only
            }
        return self._stacks[namespace]

    def _links_in(self, namespace: str) -> _Links:
        if namespace not in self._links:
            links = self._links[namespace] = {}
            for job in self._snapshot.jobs(namespace):
                # Child jobs repeat their parent's requests.
                for group in () if job.parent_id else job.task_groups or ():
                    requests = list(host_requests(group))
                    for request in requests if len(requests) > 1 else ():
                        links.setdefault(_base(request.source), []).append(requests)
        return self._links[namespace]


def policy_change(
    snapshot: Snapshot, volume: HostVolume, policy: ReplicationPolicy
) -> VolumeReplicationSet:
    """Return the command that sets a volume's policy.

    A set is copied and fails over as a whole, so the policy also applies to the members that have not opted out.
    """
    policies = {volume.id: policy}
    for member in VolumeSets(snapshot).of(volume)[1:]:
        if policy.enabled and member.plugin_id and (member.is_replicated or not member.replication):
            policies[member.id] = policy
    return VolumeReplicationSet(namespace=volume.namespace, policies=policies)


def lone_backup_warning(snapshot: Snapshot, volume: HostVolume) -> str:
    """Return the warning for a manual backup that leaves out the rest of the volume's set, or ""."""
    if not (others := VolumeSets(snapshot).of(volume)[1:]):
        return ""
    return (
        f"this backup leaves out {_names(others)}, which the same jobs use. Separate backups are not from the "
        "same moment; after `nomadpy backup enable`, `nomadpy backup run` captures the volumes together"
    )


def lone_schedule_warning(snapshot: Snapshot, volume: HostVolume) -> str:
    """Return the warning for a backup schedule that the rest of the volume's set does not share, or ""."""
    others = [
        other
        for other in VolumeSets(snapshot).of(volume)[1:]
        if _schedule(other) != _schedule(volume)
    ]
    if not others:
        return ""
    return (
        f"the same jobs also use {_names(others)}, whose backups may not be from the same moment. To capture "
        "the volumes together, give them the same schedule and time zone with `nomadpy volume backup schedule`"
    )


def _schedule(volume: HostVolume) -> tuple[str, str] | None:
    return (volume.backup.schedule, volume.backup.time_zone) if volume.backup else None


def _names(volumes: Iterable[HostVolume]) -> str:
    return in_sentence(sorted(f'"{volume.name}"' for volume in volumes))


def _base(name: str) -> str:
    return name.partition("[")[0]


def _used_with(name: str, requests: list[VolumeRequest], present: Iterable[str]) -> list[str]:
    """Return the volumes of each of the group's allocations that uses the named one."""
    has_instances = any(request.per_alloc for request in requests)
    indexes = sorted({index_of(other) for other in present}) if has_instances else [0]
    by_instance = ([source_of(request, index) for request in requests] for index in indexes)
    return [other for names in by_instance if name in names for other in names]
