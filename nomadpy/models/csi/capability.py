"""Convert access modes and mount options to the CSI specification's `VolumeCapability` message."""

from collections.abc import Sequence
from typing import Any

Message = dict[str, Any]
"""A CSI request or response in protobuf's JSON mapping, with the field names of csi.proto."""


def volume_capability(
    access_mode: str, attachment_mode: str, fs_type: str, mount_flags: Sequence[str]
) -> Message:
    """Return the message. Mount options do not apply to block devices."""
    mode = {"access_mode": {"mode": access_mode.upper().replace("-", "_")}}
    if attachment_mode == "block-device":
        return {**mode, "block": {}}
    return {**mode, "mount": {"fs_type": fs_type, "mount_flags": list(mount_flags)}}
