"""Free the addresses that CNI's host-local plugin leaks in a power cut."""

import fcntl
from pathlib import Path
from typing import Any

from nomadpy.config.addresses import is_ip
from nomadpy.runtime import logs

log = logs.get(__name__)

_DEFAULT_DATA_DIR = "/var/lib/cni/networks"


def remove_empty_leases(chain: dict[str, Any]) -> None:
    """Delete the lease files that have lost their owner's ID, which the plugin never frees. Blocking; logs a failure."""
    ipam = chain["plugins"][0].get("ipam") or {}
    directory = Path(ipam.get("dataDir") or _DEFAULT_DATA_DIR, chain["name"])
    try:
        # A new lease is empty too, until the plugin releases this lock.
        with (directory / "lock").open("rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            for lease in directory.iterdir():
                if is_ip(lease.name) and not lease.read_bytes().strip(b"\0"):
                    lease.unlink()
    except FileNotFoundError, BlockingIOError:
        return
    except OSError as error:
        log.warning("failed to free leaked addresses", path=directory, error=str(error))
