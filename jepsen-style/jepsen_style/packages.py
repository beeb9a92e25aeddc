"""Install what a run needs, if `./run jepsen` has allowed that."""

import importlib
import os
import subprocess
from collections.abc import Iterable

from jepsen_style import launch
from jepsen_style.fixtures.registry import missing

_HOSTS = "iproute2 iptables"
_BY_NEED = {
    "hosts": _HOSTS,
    "addresses": _HOSTS,
    "managed-ca": _HOSTS,
    "wire": "iproute2",
    "lab": "@lab",
    "docker": "@docker",
    "skew": "gcc libc6-dev",
    "disk": "fuse3 @python",
    "backups": "restic rsync",
    "bucket": "restic rsync @python",
    "postgres": "postgresql",
    "mmdebstrap": "mmdebstrap @network",
    "release": "git",
}
"""Debian packages, and the groups that `./run packages` defines."""
_BY_WORKLOAD = {
    "addresses": "@network",
    "subnets": "@network",
    "leaks": "@network",
    "soak": "@network busybox-static haproxy",
    "stack": "@network busybox-static haproxy",
}


def packages_for(workload: str, needs: Iterable[str]) -> list[str]:
    """Return the packages for a workload's tasks, and for a run's fixtures."""
    lists = [_BY_WORKLOAD.get(workload, ""), *(_BY_NEED.get(need, "") for need in needs)]
    return sorted({package for names in lists for package in names.split()})


def install(workload: str, needs: Iterable[str]) -> None:
    """Install the missing packages. Raises ValueError."""
    packages = packages_for(workload, needs)
    if packages and os.environ.get("NOMADPY_KIT_INSTALLS"):
        if subprocess.run([launch.KIT.parent / "run", "packages", *packages]).returncode:
            raise ValueError("failed to install the packages for this run; see the error above")
        importlib.invalidate_caches()
        missing.cache_clear()
