"""Check that a host can run an agent. These checks need no running agent, so `cluster init` and `join` use them too."""

from __future__ import annotations

import os
import sys

from nomadpy.agent.alloc_dir.host_layout import is_noexec, noexec_fix
from nomadpy.config.interfaces import HostNetwork
from nomadpy.config.model import Config
from nomadpy.doctor import disks, firewall, network, runtimes
from nomadpy.doctor.findings import Finding
from nomadpy.runtime import libc
from nomadpy.runtime.python_versions import SUPPORTED

MIN_FREE_BYTES = disks.MIN_FREE_BYTES
LOW_FREE_BYTES = disks.LOW_FREE_BYTES
check_disk = disks.check_disk
_MAX_INODES_PERCENT = 90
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
    """Check each file system that holds the agent's data."""
    return [
        disk.finding if disk.finding.is_problem else _check_writable(disk.directory) or disk.finding
        for disk in disks.measure_disks(config)
    ]


def _check_writable(directory: str) -> Finding | None:
    """Return a warning if a file system with free space cannot take new files, or soon will not."""
    try:
        status = os.statvfs(directory)
    except OSError:  # The agent has not created it yet.
        return None
    if status.f_flag & os.ST_RDONLY:
        fix = "Check `dmesg` for disk errors, and then remount it read-write."
        return Finding("disk", "warn", f"{directory} is on a read-only file system", fix)
    # A file system without a fixed number of inodes reports zero.
    percent = 100 * (status.f_files - status.f_favail) / max(status.f_files, 1)
    if percent >= _MAX_INODES_PERCENT:
        message = f"The file system of {directory} has used {percent:.0f}% of its inodes"
        fix = "Find the directories with the most files with `du --inodes -x`, and delete what is not needed."
        return Finding("disk", "warn", message, fix)
    return None
