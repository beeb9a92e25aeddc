"""Reboot the host."""

from __future__ import annotations

from pathlib import Path

from nomadpy.provisioning.host.process import HostError, Report, attempt, run


def boot_id() -> str:
    """Return the ID of the current boot, or "" on a system that has none."""
    file = Path("/proc/sys/kernel/random/boot_id")
    return file.read_text().strip() if file.exists() else ""


def check_boot(_report: Report) -> str:
    """Return the boot ID. Raises HostError if the agent would not start after a reboot."""
    if attempt("systemctl", "is-enabled", "nomadpy").stdout.strip() != "enabled":
        raise HostError(
            "The agent would not start after a reboot. Run there: systemctl enable nomadpy"
        )
    return boot_id()


def reboot(_report: Report, boot: str) -> str:
    """End the boot with this ID, and return the current one. It is safe to repeat until the two differ."""
    if boot == boot_id() and attempt("systemctl", "is-system-running").stdout.strip() != "stopping":
        run("systemctl", "reboot", doing="rebooting")
    return boot_id()
