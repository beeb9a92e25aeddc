"""Fingerprint the allocation disk and the host volumes available to jobs."""

import os

import psutil

from nomadpy.agent.fingerprint.parts import FingerprintConfig, Part
from nomadpy.models.nodes.node import HostVolumeInfo
from nomadpy.runtime import logs

log = logs.get(__name__)

_MEGABYTE = 1024 * 1024


def fingerprint(config: FingerprintConfig) -> Part:
    """The file system that holds the data directory, or its nearest parent that exists."""
    path = os.path.abspath(config.data_dir or "/")
    while not os.path.isdir(path):
        path = os.path.dirname(path)
    total = psutil.disk_usage(path).total
    if config.disk_total_mb:
        total = config.disk_total_mb * _MEGABYTE
    return Part(
        attributes={
            "unique.storage.bytestotal": str(total),
            "unique.storage.volume": _device(path),
        },
        disk_mb=total // _MEGABYTE,
    )


def volumes(config: FingerprintConfig) -> Part:
    """Report the configured volumes whose path exists, including files and sockets.

    A job must not get an empty directory in place of a missing volume.
    """
    existing: dict[str, HostVolumeInfo] = {}
    for name, volume in config.host_volumes.items():
        if os.path.isabs(volume.path) and os.path.exists(volume.path):
            existing[name] = volume
        else:
            log.warning("host volume path does not exist", volume=name, path=volume.path)
    return Part(host_volumes=existing)


def _device(path: str) -> str:
    """The device of the longest mount point above `path`; "" when the kernel names none."""
    real = os.path.realpath(path)
    best, device = "", ""
    for part in psutil.disk_partitions(all=True):
        point = part.mountpoint.rstrip("/")
        if f"{real}/".startswith(f"{point}/") and len(point) >= len(best):
            best, device = point, part.device
    return device
