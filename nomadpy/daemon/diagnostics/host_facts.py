"""Collect host details for bug reports: kernel, addresses, DNS configuration and disks. Contains no
secrets.
"""

import os
import platform
import re
from collections.abc import Mapping

import psutil

from nomadpy.daemon.diagnostics.agent_self import REDACTED, without_secrets
from nomadpy.models.cluster.agent import DiskUsage, HostData

MAX_FILE_BYTES = 64 * 1024
MAX_DISKS = 500
MEBIBYTE = 1024 * 1024

_NO_DISKS = frozenset(
    "autofs binfmt_misc bpf cgroup cgroup2 configfs debugfs devpts devtmpfs efivarfs fuse.lxcfs fusectl hugetlbfs mqueue nsfs "
    "proc pstore ramfs rpc_pipefs securityfs sysfs tmpfs tracefs".split()
)
_SAFE_VARIABLES = re.compile(
    "HOME|HOSTNAME|INVOCATION_ID|LANG|LC_[A-Z]+|LOGNAME|PATH|PWD|PYTHON(PATH|HASHSEED|UNBUFFERED|MALLOC|UTF8)|SHELL|SHLVL|TERM"
    "|TMPDIR|TZ|USER|MALLOC_[A-Z_]+|OMP_NUM_THREADS|(HTTP|HTTPS|NO|ALL)_PROXY|(http|https|no|all)_proxy"
    "|NOMAD_(ADDR|REGION|NAMESPACE|CACERT|CAPATH|CLIENT_CERT|SKIP_VERIFY|TLS_SERVER_NAME)"
)
"""Variables whose values are shown. Any other may hold a secret, whatever its name."""


def host_data() -> HostData:
    """Collect current host details. This reads files and queries every mount, so call it in a
    thread.
    """
    system = platform.uname()
    return HostData(
        os=f"{system.system} {system.node} {system.release} {system.version} {system.machine}",
        network=_network(),
        resolv_conf=_text("/etc/resolv.conf"),
        hosts=_text("/etc/hosts"),
        environment=shown_environment(os.environ),
        disk=_disks(),
    )


def shown_environment(environment: Mapping[str, str]) -> dict[str, str]:
    """Return every variable name, with values only for those known not to be secret."""
    return {
        name: without_secrets(value, "") if _SAFE_VARIABLES.fullmatch(name) else REDACTED
        for name, value in sorted(environment.items())
    }


def _network() -> list[dict[str, str]]:
    return [
        {
            "name": name,
            "type": address.family.name,
            "address": address.address,
            "netmask": address.netmask or "",
        }
        for name, addresses in sorted(psutil.net_if_addrs().items())
        for address in addresses
    ]


def _text(path: str) -> str:
    """Return the start of a file, or the error if it is unreadable."""
    try:
        with open(path, "rb") as file:
            return file.read(MAX_FILE_BYTES).decode("utf-8", "replace")
    except OSError as error:
        return str(error)


def _disks() -> dict[str, DiskUsage]:
    disks: dict[str, DiskUsage] = {}
    for part in psutil.disk_partitions(all=True):
        if part.fstype in _NO_DISKS or len(disks) >= MAX_DISKS:
            continue
        try:
            usage = psutil.disk_usage(part.mountpoint)
        except OSError:  # permission denied, or already gone
            continue
        # As in Nomad, space reserved for root counts as used.
        disks[part.mountpoint] = DiskUsage(
            disk_mb=usage.total // MEBIBYTE, used_mb=(usage.total - usage.free) // MEBIBYTE
        )
    return disks
