"""Check that a host can run an agent. These checks need no running agent, so `cluster init` and `join` use them too."""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path

from nomadpy.agent.alloc_dir._host_layout import is_noexec, noexec_fix
from nomadpy.config.interfaces import HostNetwork
from nomadpy.config.model import Config
from nomadpy.doctor import firewall, network, runtimes
from nomadpy.doctor.findings import Finding
from nomadpy.runtime import libc
from nomadpy.runtime.python_versions import SUPPORTED

_GIB = 1 << 30
MIN_FREE_BYTES = _GIB // 4
LOW_FREE_BYTES = 2 * _GIB
_TIME_ERROR = 5
"""What adjtimex(2) returns while no time daemon disciplines the clock."""


def check_host(host: HostNetwork) -> list[Finding]:
    """Run every host check that applies to the configured roles."""
    config = host.config
    findings = [check_python(sys.version_info[:2])]
    if config.client.enabled:
        findings += runtimes.check_runtimes(config)
        if is_noexec(alloc_dir := config.client.alloc_dir):
            message = f"{alloc_dir} is mounted noexec, so tasks cannot run artifacts or templates as programs"
            findings.append(Finding("mount", "warn", message, noexec_fix(alloc_dir)))
    return [
        *findings,
        network.check_address(host),
        network.check_ports(host),
        *firewall.firewall_findings(host),
        check_clock(libc.clock_state()),
        *check_disks(config),
    ]


def check_python(version: tuple[int, ...]) -> Finding:
    """Check the interpreter's major and minor version."""
    name, oldest, newest = (".".join(map(str, v)) for v in (version, SUPPORTED[0], SUPPORTED[-1]))
    if version in SUPPORTED:
        return Finding("python", "ok", f"Python {name}")
    fix = f"Install nomadpy with Python {oldest} to {newest}."
    return Finding("python", "warn", f"nomadpy is not tested on Python {name}", fix)


def check_clock(state: int) -> Finding:
    """Interpret the return value of adjtimex(2)."""
    if state < 0:
        fix = "Check it with `timedatectl`."
        return Finding("clock", "skip", "Cannot read the clock's synchronization state", fix)
    if state == _TIME_ERROR:
        return Finding(
            "clock",
            "warn",
            "The clock is not synchronized. Certificates and tokens are rejected if it drifts",
            "Install systemd-timesyncd or chrony, then run `timedatectl set-ntp true`.",
        )
    return Finding("clock", "ok", "The clock is synchronized")


def check_disks(config: Config) -> list[Finding]:
    """Check each file system that holds Raft data or allocations."""
    directories = [config.data_dir]
    directories += [config.server.data_dir] if config.server.enabled else []
    directories += [config.client.alloc_dir] if config.client.enabled else []
    by_device: dict[int, Finding] = {}
    for directory in directories:
        path = Path(directory).absolute()
        existing = next(one for one in (path, *path.parents) if os.path.exists(one))
        usage = shutil.disk_usage(existing)
        limit = config.client.pressure.disk if config.client.enabled else 0
        finding = check_disk(directory, used=usage.used, free=usage.free, max_percent=limit)
        by_device.setdefault(existing.stat().st_dev, finding)
    return list(by_device.values())


def check_disk(directory: str, *, used: int, free: int, max_percent: float) -> Finding:
    """used, free: bytes. max_percent: the usage at which a client stops accepting work, 0 for never."""
    percent = 100 * used / max(used + free, 1)
    message = f"{directory} has {free / _GIB:.1f} GiB free ({percent:.0f}% used)"
    fix = "Free up space (`nomadpy system gc`, `docker image prune`), or grow the file system."
    if free < MIN_FREE_BYTES or 0 < max_percent <= percent:
        return Finding("disk", "fail", message, fix)
    if free < LOW_FREE_BYTES or percent >= 90:
        return Finding("disk", "warn", message, fix)
    return Finding("disk", "ok", message)
