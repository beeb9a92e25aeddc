"""Parse CSI volume specifications, and hold the example for `volume init -type=csi`."""

from typing import Any

from nomadpy.api_client.errors import CliError
from nomadpy.cli.files.spec_values import Spec, as_blocks, as_bytes, as_map, as_text, named

_TEXT_FIELDS = {
    "id": "ID",
    "name": "Name",
    "namespace": "Namespace",
    "plugin_id": "PluginID",
    "external_id": "ExternalID",
    "snapshot_id": "SnapshotID",
    "clone_id": "CloneID",
}
_SIZES = {"capacity_min": "RequestedCapacityMin", "capacity_max": "RequestedCapacityMax"}
_MAPS = {"secrets": "Secrets", "parameters": "Parameters", "context": "Context"}
_CAPABILITY = {"access_mode": "AccessMode", "attachment_mode": "AttachmentMode"}
FIELDS = {
    **_TEXT_FIELDS,
    **_SIZES,
    **_MAPS,
    "capability": "RequestedCapabilities",
    "mount_options": "MountOptions",
    "topology_request": "RequestedTopologies",
}
"""The wire name of each field of a CSI volume file, except `type`."""

EXAMPLE_HCL = """# A volume that a CSI plugin provides. Jobs refer to it by its ID.
id        = "example"
name      = "example"
namespace = "default"
type      = "csi"
plugin_id = "example-plugin"

# For `volume register`: the storage provider's ID for an existing volume.
# external_id = "vol-0123456789"

# For `volume create`. To expand the volume, raise capacity_min and run the command again.
capacity_min = "10GiB"
capacity_max = "20GiB"

# How jobs can access the volume. At least one block is required.
# access_mode: single-node-reader-only, single-node-writer, multi-node-reader-only,
# multi-node-single-writer, multi-node-multi-writer
capability {
  access_mode     = "single-node-writer"
  attachment_mode = "file-system"
}

mount_options {
  fs_type     = "ext4"
  mount_flags = ["noatime"]
}

# Passed to the plugin unchanged. Secrets are stored encrypted and never shown.
# parameters { type = "ssd" }
# secrets { password = "..." }
"""

EXAMPLE_JSON: Spec = {
    "id": "example",
    "name": "example",
    "namespace": "default",
    "type": "csi",
    "plugin_id": "example-plugin",
    "capacity_min": "10GiB",
    "capacity_max": "20GiB",
    "capability": [{"access_mode": "single-node-writer", "attachment_mode": "file-system"}],
    "mount_options": {"fs_type": "ext4", "mount_flags": ["noatime"]},
}


def csi_volume(raw: Spec, name: str) -> Spec:
    """Convert a parsed file without its `type` to a volume in wire case. Raises CliError."""
    volume: Spec = {}
    legacy = {key: raw.pop(key) for key in _CAPABILITY if key in raw}
    for key, value in raw.items():
        if key in _TEXT_FIELDS:
            volume[_TEXT_FIELDS[key]] = as_text(value, name, key)
        elif key in _SIZES:
            volume[_SIZES[key]] = as_bytes(value, name, key)
        elif key in _MAPS:
            volume[_MAPS[key]] = _strings(value, name, key)
        elif key == "capability":
            volume[FIELDS[key]] = [
                named(block, _CAPABILITY, name, key) for block in as_blocks(value, name, key)
            ]
        elif key == "mount_options":
            volume[FIELDS[key]] = _mount_options(_merged(value, name, key), name)
        elif key == "topology_request":
            volume[FIELDS[key]] = _topology_request(_merged(value, name, key), name)
        else:
            from nomadpy.hcl.suggest import did_you_mean

            known = (*FIELDS, "type")
            hint = did_you_mean(key, known) or f"Valid fields: {', '.join(known)}."
            raise CliError(f"{name}: unknown CSI volume field {key!r}. {hint.strip()}")
    # Files for Nomad 1.0 give their only capability at the top level.
    capabilities = volume.setdefault("RequestedCapabilities", [])
    if legacy and (capability := named(legacy, _CAPABILITY, name, "the file")) not in capabilities:
        capabilities.append(capability)
    return volume


def _merged(value: Any, name: str, label: str) -> Spec:
    blocks = as_blocks(value, name, label)
    return {key: item for block in blocks for key, item in as_map(block, name, label).items()}


def _strings(value: Any, name: str, label: str) -> dict[str, str]:
    return {k: as_text(v, name, f"{label}.{k}") for k, v in _merged(value, name, label).items()}


def _only(block: Spec, fields: tuple[str, ...], name: str, label: str) -> Spec:
    for key in block:
        if key not in fields:
            raise CliError(
                f"{name}: unknown field {key!r} in {label}. Valid fields: {', '.join(fields)}"
            )
    return block


def _mount_options(block: Spec, name: str) -> Spec:
    flags = _only(block, ("fs_type", "mount_flags"), name, "mount_options").get("mount_flags", [])
    if not isinstance(flags, list):
        raise CliError(f"{name}: mount_options.mount_flags must be a list of strings")
    return {
        "FSType": as_text(block.get("fs_type", ""), name, "mount_options.fs_type"),
        "MountFlags": [as_text(flag, name, "mount_options.mount_flags") for flag in flags],
    }


def _topology_request(block: Spec, name: str) -> Spec:
    request: Spec = {}
    for kind, value in _only(block, ("required", "preferred"), name, "topology_request").items():
        listed = _only(_merged(value, name, kind), ("topology",), name, kind).get("topology", [])
        topologies = [
            _only(as_map(topology, name, "topology"), ("segments",), name, "topology")
            for topology in as_blocks(listed, name, "topology")
        ]
        request[kind.title()] = [
            {"Segments": _strings(topology.get("segments", {}), name, "segments")}
            for topology in topologies
        ]
    return request
