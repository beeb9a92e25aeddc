"""Find the host volumes that workloads need, and which volumes must share a node."""

from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec

from nomadpy.hcl.durations import format_duration
from nomadpy.importers.jobs.csi_volumes import ATTACHMENT, MAX_MEMBERS
from nomadpy.importers.jobs.groups import rule_block
from nomadpy.importers.jobs.hcl_text import Block
from nomadpy.importers.model import Group, Rule, Workload
from nomadpy.models.nodes.volume_replica import ReplicationPolicy
from nomadpy.models.scheduling.neighbors import OPERATORS

# The image's user is unknown, so the volume must be world-writable.
_PARAMETERS = {"mode": "0777"}
_ACCESS = "single-node-writer"


class VolumeSet(NamedTuple):
    """Volumes to create on one node that satisfies the rules, or on every node if `everywhere` is set."""

    namespace: str
    names: frozenset[str]
    rules: frozenset[Rule]
    everywhere: bool
    policies: frozenset[tuple[str, ReplicationPolicy]] = frozenset()
    """The replication settings that the files declare, by volume name."""
    is_disposable: bool = False
    plugin_id: str = "mkdir"
    node_id: str = ""
    """The node to create them on, if the servers must not choose."""

    def declared_policy(self, name: str) -> ReplicationPolicy | None:
        """Return what the files ask for. The volumes are copied together, so the strictest settings apply to all."""
        declared = dict(self.policies)
        if self.is_disposable or self.everywhere:
            return None
        enabled = [policy for policy in declared.values() if policy.enabled]
        if not (enabled and declared.get(name, enabled[0]).enabled):
            return declared.get(name)
        return ReplicationPolicy(
            interval=min(policy.interval for policy in enabled),
            failover_max_age=min(
                filter(None, (policy.failover_max_age for policy in enabled)), default=0
            ),
        )

    def initial_policy(self, name: str) -> ReplicationPolicy:
        """Return a new volume's policy. A volume that every node has could not be recovered on another."""
        return self.declared_policy(name) or ReplicationPolicy(
            enabled=not (self.is_disposable or self.everywhere)
        )

    def request(self, name: str) -> dict[str, Any]:
        """Return one volume in API form."""
        constraints = [
            {"LTarget": f"${{{rule.attribute}}}", "Operand": rule.operator, "RTarget": rule.value}
            for rule in sorted(self.rules)
        ]
        return {
            "Name": name,
            "PluginID": self.plugin_id,
            "Parameters": _PARAMETERS,
            "RequestedCapabilities": [{"AccessMode": _ACCESS, "AttachmentMode": ATTACHMENT}],
            "Constraints": constraints,
            "Replication": msgspec.to_builtins(self.initial_policy(name)),
        }

    def specification(self, name: str) -> str:
        """Return one volume's specification for `volume create`."""
        body = Block("", type="host", name=name, namespace=self.namespace, plugin_id=self.plugin_id)
        body.add("capability", access_mode=_ACCESS, attachment_mode=ATTACHMENT)
        body.add("parameters", **_PARAMETERS)
        policy = self.initial_policy(name)
        body.add(
            "replication",
            enabled=policy.enabled,
            interval=format_duration(policy.interval),
            failover_max_age=format_duration(policy.failover_max_age)
            if policy.failover_max_age
            else None,
        )
        body.blocks += map(rule_block, sorted(self.rules))
        advice = (
            "# Create this volume on every node by setting node_id.\n"
            if self.everywhere
            else "# If the cluster has multiple node pools, set node_pool to the pool of the jobs that use it.\n"
        )
        if others := sorted(self.names - {name}):
            advice += f"# Use the same node_id as {', '.join(others)}.\n"
        return advice + body.text()


def volume_sets(workloads: list[Workload]) -> list[VolumeSet]:
    """Group the required volumes into disjoint sets."""
    sets: list[VolumeSet] = []
    for new in (
        volume for job in workloads for group in job.groups for volume in _needed(job, group)
    ):
        joined = [
            volume
            for volume in sets
            if volume.namespace == new.namespace and volume.names & new.names
        ]
        sets = [volume for volume in sets if volume not in joined]
        names = new.names.union(*(volume.names for volume in joined))
        rules = new.rules.union(*(volume.rules for volume in joined))
        policies = new.policies.union(*(volume.policies for volume in joined))
        everywhere = any(volume.everywhere for volume in (new, *joined))
        sets.append(
            VolumeSet(
                new.namespace, names, frozenset() if everywhere else rules, everywhere, policies
            )
        )
    return sets


def _needed(workload: Workload, group: Group) -> Iterator[VolumeSet]:
    mounts = [
        mount for task in group.containers for mount in task.mounts if mount.source not in group.csi
    ]
    shared = frozenset(mount.source for mount in mounts if mount.kind == "volume")
    policies = frozenset((mount.source, mount.replication) for mount in mounts if mount.replication)
    per_instance = {mount.source for mount in mounts if mount.kind == "member"}
    rules = {
        rule
        for rule in group.rules
        if not rule.weight and "distinct" not in rule.operator and rule.operator not in OPERATORS
    }
    drivers = {"docker" if container.image else "exec" for container in group.containers}
    rules |= {Rule(f"attr.driver.{driver}", "is_set") for driver in drivers}
    members = (group.scaling.most if group.scaling else group.count) if per_instance else 1
    if members > MAX_MEMBERS:
        raise workload.origin.error(f"has more than {MAX_MEMBERS} instances with their own volumes")
    for index in range(members):
        if names := shared | {f"{name}[{index}]" for name in per_instance}:
            yield VolumeSet(
                workload.namespace,
                names,
                frozenset(rules),
                workload.type in ("system", "sysbatch"),
                policies,
            )
