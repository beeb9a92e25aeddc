"""Find the CSI volumes that workloads need, and write their specifications."""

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
        """Return the volume in API form."""
        volume = self.volume
        return {
            "ID": self.id,
            "Name": self._name,
            "PluginID": volume.plugin,
            "ExternalID": volume.external_id,
            "RequestedCapacityMin": 0 if volume.external_id else volume.size_bytes,
            "RequestedCapabilities": [
                {"AccessMode": volume.access_mode, "AttachmentMode": ATTACHMENT}
            ],
            "Parameters": dict(volume.parameters),
            "Context": dict(volume.context),
            "MountOptions": {"FSType": volume.fs_type, "MountFlags": list(volume.mount_flags)},
        }

    def specification(self) -> str:
        """Return the specification file for the `volume` command."""
        volume = self.volume
        body = Block("", type="csi", id=self.id, name=self._name, namespace=self.namespace)
        body.attributes.update(plugin_id=volume.plugin)
        if volume.external_id:
            body.attributes["external_id"] = Verbatim(volume.external_id)
        elif volume.size_bytes:
            body.attributes["capacity_min"] = volume.size_bytes
        for name, items in (("parameters", volume.parameters), ("context", volume.context)):
            if items:
                body.attributes[name] = {key: Verbatim(value) for key, value in items.items()}
        body.add("capability", access_mode=volume.access_mode, attachment_mode=ATTACHMENT)
        if volume.fs_type or volume.mount_flags:
            body.add("mount_options", fs_type=volume.fs_type, mount_flags=list(volume.mount_flags))
        return body.text()


def csi_volumes(workloads: list[Workload]) -> list[NeededVolume]:
    """Return each volume once. Raises InvalidRequestError for too many."""
    volumes: dict[tuple[str, str], NeededVolume] = {}
    for job in workloads:
        for group in job.groups:
            count = group.scaling.most if group.scaling else group.count
            kinds = {mount.source: mount.kind for task in group.containers for mount in task.mounts}
            for name, volume in group.csi.items():
                if name not in kinds:
                    continue
                if kinds[name] == "member" and count > MAX_MEMBERS:
                    raise job.origin.error(
                        f"has more than {MAX_MEMBERS} instances with their own volumes"
                    )
                is_shared = (job.namespace, name) in volumes or (
                    count > 1 and kinds[name] != "member"
                )
                if is_shared and volume.access_mode.startswith("single"):
                    job.origin.differs(f'only one allocation at a time can use volume "{name}"')
                ids = (
                    [f"{name}[{at}]" for at in range(count)] if kinds[name] == "member" else [name]
                )
                volumes.update(
                    {
                        (job.namespace, volume_id): NeededVolume(job.namespace, volume_id, volume)
                        for volume_id in ids
                    }
                )
    return list(volumes.values())
