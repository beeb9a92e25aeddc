"""Import PersistentVolumeClaims: as CSI volumes if the files name their driver, and otherwise as host volumes."""

import math

from nomadpy.importers.kubernetes.objects import Objects, name_of, quantity
from nomadpy.importers.model import CsiVolume
from nomadpy.importers.source import Field

_ACCESS = {
    "ReadWriteOnce": "single-node-writer",
    "ReadWriteOncePod": "single-node-writer",
    "ReadOnlyMany": "multi-node-reader-only",
    "ReadWriteMany": "multi-node-multi-writer",
}
_MIGRATED = {
    "awsElasticBlockStore": ("ebs.csi.aws.com", "volumeID"),
    "azureDisk": ("disk.csi.azure.com", "diskURI"),
    "cinder": ("cinder.csi.openstack.org", "volumeID"),
    "portworxVolume": ("pxd.portworx.com", "volumeID"),
}
"""The built-in volume types that Kubernetes hands to CSI drivers, with the field that holds the volume's ID."""
_RESERVED = "csi.storage.k8s.io/"
_DEFAULT_CLASS = "storageclass.kubernetes.io/is-default-class"


def read_claim(objects: Objects, claim: Field) -> CsiVolume | None:
    """Return the claim's CSI volume, or report how a host volume differs from it."""
    claim.ignore("apiVersion", "kind", "status")
    spec = claim["spec"]
    spec.accept(volumeMode="Filesystem")
    if volume := _bound(objects, claim) or _provisioned(objects, spec):
        spec.ignore("volumeName", "storageClassName")
        spec.differs(f'a CSI plugin with the ID "{volume.plugin}" must be running')
        modes = [mode.choice(_ACCESS, "") for mode in spec["accessModes"]]
        size = math.ceil(quantity(spec["resources"]["requests"]["storage"]))
        # A volume has one mode here: prefer one that can write, and then one for several nodes.
        modes.sort(key=lambda mode: (mode.endswith("reader-only"), mode))
        return volume._replace(access_mode=next(iter(modes), volume.access_mode), size_bytes=size)
    spec["resources"].approximate(
        "the volume is a directory on a single node and has no size limit"
    )
    if any(mode.endswith("Many") for mode in spec["accessModes"].texts()):
        spec["accessModes"].differs("all pods that use the volume run on its node")
    return None


def existing_volume(source: Field) -> CsiVolume | None:
    """Return the storage that a PersistentVolume or a pod's volume names, if a CSI driver serves it."""
    if (csi := source["csi"])["volumeHandle"]:
        return CsiVolume(
            csi["driver"].required(),
            external_id=csi["volumeHandle"].required(),
            context=csi["volumeAttributes"].mapping(),
            fs_type=csi["fsType"].text(),
        )
    if nfs := source["nfs"]:
        server, share = nfs["server"].required(), nfs["path"].required()
        return CsiVolume(
            "nfs.csi.k8s.io",
            _ACCESS["ReadOnlyMany" if nfs["readOnly"].flag() else "ReadWriteMany"],
            external_id=f"{server}#{share}##",
            context={"server": server, "share": share},
        )
    for kind, (plugin, key) in _MIGRATED.items():
        if disk := source[kind]:
            volume_id = disk[key].required()
            volume_id = (
                volume_id.rpartition("/")[2] if volume_id.startswith("aws://") else volume_id
            )
            return CsiVolume(plugin, external_id=volume_id, fs_type=disk["fsType"].text())
    return None


def _bound(objects: Objects, claim: Field) -> CsiVolume | None:
    for manifest in objects.peek("PersistentVolume"):
        spec, requested = manifest["spec"], claim["spec"]["volumeName"].value
        holder = spec["claimRef"]
        is_bound = name_of(manifest) == requested or (
            holder["name"].value == claim["metadata"]["name"].value
            and holder["namespace"].value in (None, objects.namespace(claim))
        )
        if is_bound and (volume := existing_volume(spec)):
            objects.use(manifest)
            spec.ignore("capacity", "accessModes", "storageClassName", "claimRef")
            spec.accept(volumeMode="Filesystem", persistentVolumeReclaimPolicy="Retain")
            return volume._replace(mount_flags=spec["mountOptions"].texts())
    return None


def _provisioned(objects: Objects, spec: Field) -> CsiVolume | None:
    requested = spec["storageClassName"]
    for storage_class in objects.peek("StorageClass"):
        is_default = storage_class["metadata"]["annotations"][_DEFAULT_CLASS].flag()
        plugin = storage_class["provisioner"].text()
        if (
            name_of(storage_class) == requested.value if requested else is_default
        ) and "/" not in plugin:
            objects.use(storage_class)
            storage_class.ignore("allowVolumeExpansion", "volumeBindingMode")
            storage_class.accept(reclaimPolicy="Retain")
            parameters = storage_class["parameters"].entries()
            return CsiVolume(
                storage_class["provisioner"].required(),
                parameters={
                    k: v.text() for k, v in parameters.items() if not k.startswith(_RESERVED)
                },
                fs_type=storage_class["parameters"][f"{_RESERVED}fstype"].text(),
                mount_flags=storage_class["mountOptions"].texts(),
            )
    return None
