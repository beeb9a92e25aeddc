"""Find the CSI volumes that workloads need, and write their specifications."""

from __future__ import annotations

from typing import Any, NamedTuple

from nomadpy.importers.jobs.hcl_text import Block, Verbatim
from nomadpy.importers.model import CsiVolume, Workload, identifier, slug

ATTACHMENT = "file-system"
MAX_MEMBERS = 500


class NeededVolume(NamedTuple):
    """A CSI volume to create or register."""

    namespace: str
    id: str
    volume: CsiVolume

    @property
    def verb(self) -> str:
        """The `volume` command for it."""
        return "register" if self.volume.external_id else "create"

    @property
    def _name(self) -> str:
        """The provider's names span namespaces, and a slug alone could collide."""
        return slug(identifier(f"{self.namespace}/{self.id}"), longest=63)

    def request(self) -> dict[str, Any]:
        """The volume as the API takes it."""
        one = self.volume
        return {
            "ID": self.id,
            "Name": self._name,
            "PluginID": one.plugin,
            "ExternalID": one.external_id,
            "RequestedCapacityMin": 0 if one.external_id else one.size_bytes,
            "RequestedCapabilities": [
                {"AccessMode": one.access_mode, "AttachmentMode": ATTACHMENT}
            ],
            "Parameters": dict(one.parameters),
            "Context": dict(one.context),
            "MountOptions": {"FSType": one.fs_type, "MountFlags": list(one.mount_flags)},
        }

    def specification(self) -> str:
        """The volume as its command takes it."""
        one = self.volume
        body = Block("", type="csi", id=self.id, name=self._name, namespace=self.namespace)
        body.attributes.update(plugin_id=one.plugin)
        if one.external_id:
            body.attributes["external_id"] = Verbatim(one.external_id)
        elif one.size_bytes:
            body.attributes["capacity_min"] = one.size_bytes
        for name, items in (("parameters", one.parameters), ("context", one.context)):
            if items:
                body.attributes[name] = {key: Verbatim(value) for key, value in items.items()}
        body.add("capability", access_mode=one.access_mode, attachment_mode=ATTACHMENT)
        if one.fs_type or one.mount_flags:
            body.add("mount_options", fs_type=one.fs_type, mount_flags=list(one.mount_flags))
        return body.text()


def csi_volumes(workloads: list[Workload]) -> list[NeededVolume]:
    """Return each volume once. Raises InvalidRequestError for too many."""
    found: dict[tuple[str, str], NeededVolume] = {}
    for job in workloads:
        for group in job.groups:
            count = group.scaling.most if group.scaling else group.count
            kinds = {one.source: one.kind for task in group.containers for one in task.mounts}
            for name, volume in group.csi.items():
                if name not in kinds:
                    continue
                if kinds[name] == "member" and count > MAX_MEMBERS:
                    raise job.origin.error(
                        f"has more than {MAX_MEMBERS} instances with their own volumes"
                    )
                is_shared = (job.namespace, name) in found or (
                    count > 1 and kinds[name] != "member"
                )
                if is_shared and volume.access_mode.startswith("single"):
                    job.origin.differs(f'only one allocation at a time can use volume "{name}"')
                ids = (
                    [f"{name}[{at}]" for at in range(count)] if kinds[name] == "member" else [name]
                )
                found.update(
                    {(job.namespace, one): NeededVolume(job.namespace, one, volume) for one in ids}
                )
    return list(found.values())
