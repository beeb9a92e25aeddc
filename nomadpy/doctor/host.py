"""Check that a host can run an agent. These checks need no running agent, so `cluster init` and `join` use them too."""

import contextlib
import datetime
import platform
import sys
from collections.abc import Iterator
from pathlib import Path

from nomadpy.agent.alloc_dir.host_layout import is_noexec, noexec_fix
from nomadpy.agent.ingress.keepalived import Keepalived
from nomadpy.config.interfaces import HostNetwork
from nomadpy.config.model import Config
from nomadpy.doctor import disks, firewall, network, runtimes
from nomadpy.doctor.findings import Finding
from nomadpy.runtime import libc
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.files import presence
from nomadpy.runtime.files.data_dir_lock import LOCK_FILE, is_locked
from nomadpy.runtime.programs import replaced_files

MIN_FREE_BYTES = disks.MIN_FREE_BYTES
LOW_FREE_BYTES = disks.LOW_FREE_BYTES
check_disk = disks.check_disk
_RUNTIME_AGE_DAYS = 180
_TIME_ERROR = 5
"""What adjtimex(2) returns while no time daemon disciplines the clock."""


def check_host(host: HostNetwork) -> list[Finding]:
    """Run every host check that applies to the configured roles."""
    config = host.config
    today = datetime.datetime.fromtimestamp(SystemClock().now_ns() / 1e9, datetime.UTC).date()
    findings = [check_python(Path(sys.base_prefix), today)]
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
        *check_updates(config),
    ]


def check_updates(config: Config) -> Iterator[Finding]:
    """Report the processes that do not pick up installed updates on their own."""
    with contextlib.suppress(OSError, ValueError):  # `check_ports` reports missing permissions.
        pid = int(Path(config.data_dir, LOCK_FILE).read_text())
        if is_locked(config.data_dir) and (files := replaced_files(pid)):
            fix = "Run `systemctl restart nomadpy`, on one host at a time. Tasks keep running."
            yield Finding("updates", "warn", f"The agent runs an outdated {files[0]}", fix)
        if files := Keepalived(Path(config.client.state_dir, "ingress")).replaced_files():
            fix = "It restarts once this node gives up the floating IP. Drain the node, or run `nomadpy cluster reboot`."
            yield Finding("updates", "warn", f"keepalived runs an outdated {files[0]}", fix)


def check_python(prefix: Path, today: datetime.date) -> Finding:
    """Check the age of the runtime in `prefix`, if setup has installed it. The distribution does not update it."""
    name, marker = f"Python {platform.python_version()}", prefix / ".complete"
    if not presence.is_file(marker):
        return Finding("python", "ok", name)
    locked_on = datetime.date.fromisoformat(marker.read_text())
    if (today - locked_on).days <= _RUNTIME_AGE_DAYS:
        return Finding("python", "ok", f"{name}, from {locked_on}")
    message = f"{name} and its OpenSSL have had no security fixes since {locked_on}"
    return Finding("python", "warn", message, "Upgrade nomadpy, which brings its own Python.")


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
    return [disk.finding for disk in disks.measure_disks(config)]
