"""Stop a service whose data disk is not mounted, because the mount point may hold an outdated copy or nothing."""

from pathlib import Path

import psutil

from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.files.atomic_file import ensure_file, remove_file
from nomadpy.runtime.files.presence import exists

log = logs.get(__name__)

RECORDS = Path("/var/lib")
"""The record cannot be in the data directory, which is what may be missing."""


def require_link_target(data_dir: Path) -> None:
    """Raise ConfigError if the directory is a dangling symlink."""
    if data_dir.is_symlink() and not exists(data_dir):
        raise ConfigError(
            f"data_dir {data_dir} is a link to {data_dir.readlink()}, which does not exist. Mount its disk"
        )


def require_data_mount(data_dir: Path, service: str) -> None:
    """Raise ConfigError if the mount that held the directory at the service's last start is gone."""
    record = RECORDS / f"{service.removesuffix('.service')}-data-mount"
    mounted = {Path(mount.mountpoint) for mount in psutil.disk_partitions(all=True)}
    directory = data_dir.resolve()
    if exists(record):
        expected = Path(record.read_text().removesuffix("\n"))
        if directory.is_relative_to(expected) and expected not in mounted:
            raise ConfigError(
                f"data_dir {data_dir} is on a disk that is no longer mounted at {expected}. Mount it, and add it to "
                f"/etc/fstab. To start with the files that are there now, delete {record}"
            )
    current = next((path for path in (directory, *directory.parents) if path in mounted), Path("/"))
    try:
        if record.is_relative_to(current):
            remove_file(record)
        else:
            ensure_file(record, f"{current}\n".encode(), 0o644)
    except OSError as error:
        log.warning("failed to record the data directory's mount", error=str(error))
