"""Find the host volumes that workloads need, and which volumes must share a node."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from nomadpy.importers.jobs.csi_volumes import ATTACHMENT, MAX_MEMBERS
from nomadpy.importers.jobs.groups import rule_block
from nomadpy.importers.jobs.hcl_text import Block
from nomadpy.importers.model import Group, Rule, Workload

# The user of an image is not known here, so every user has to be able to write.
_PARAMETERS = {"mode": "0777"}
_ACCESS = "single-node-writer"


class VolumeSet(NamedTuple):
    """Volumes to create on one node that satisfies the rules, or on every node if `everywhere` is set."""

    namespace: str
    names: frozenset[str]
    rules: frozenset[Rule]
    everywhere: bool

    def request(self, name: str) -> dict[str, Any]:
        """One of them as the API takes it."""
        constraints = [
            {"LTarget": f"${{{one.attribute}}}", "Operand": one.operator, "RTarget": one.value}
            for one in sorted(self.rules)
        ]
        return {
            "Name": name,
            "PluginID": "mkdir",
            "Parameters": _PARAMETERS,
            "RequestedCapabilities": [{"AccessMode": _ACCESS, "AttachmentMode": ATTACHMENT}],
            "Constraints": constraints,
        }

    def specification(self, name: str) -> str:
        """One of them as `volume create` takes it."""
        body = Block("", type="host", name=name, namespace=self.namespace, plugin_id="mkdir")
        body.add("capability", access_mode=_ACCESS, attachment_mode=ATTACHMENT)
        body.add("parameters", **_PARAMETERS)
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
    """Sets that share no volume."""
    found: list[VolumeSet] = []
    for new in (one for job in workloads for group in job.groups for one in _needed(job, group)):
        joined = [one for one in found if one.namespace == new.namespace and one.names & new.names]
        found = [one for one in found if one not in joined]
        names = new.names.union(*(one.names for one in joined))
        rules = new.rules.union(*(one.rules for one in joined))
        everywhere = any(one.everywhere for one in (new, *joined))
        found.append(
            VolumeSet(new.namespace, names, frozenset() if everywhere else rules, everywhere)
        )
    return found


def _needed(workload: Workload, group: Group) -> Iterator[VolumeSet]:
    mounts = [
        one for task in group.containers for one in task.mounts if one.source not in group.csi
    ]
    shared = frozenset(one.source for one in mounts if one.kind == "volume")
    own = {one.source for one in mounts if one.kind == "member"}
    rules = {one for one in group.rules if not one.weight and "distinct" not in one.operator}
    drivers = {"docker" if one.image else "exec" for one in group.containers}
    rules |= {Rule(f"attr.driver.{one}", "is_set") for one in drivers}
    members = (group.scaling.most if group.scaling else group.count) if own else 1
    if members > MAX_MEMBERS:
        raise workload.origin.error(f"has more than {MAX_MEMBERS} instances with their own volumes")
    for index in range(members):
        if names := shared | {f"{name}[{index}]" for name in own}:
            yield VolumeSet(
                workload.namespace, names, frozenset(rules), workload.type in ("system", "sysbatch")
            )
