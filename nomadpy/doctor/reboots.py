"""Find out whether this host has installed updates that need a reboot."""

import os
import re
from pathlib import Path

from nomadpy.runtime.files.presence import exists


def reboot_reason(root: Path = Path("/"), running: str = "") -> str:
    """Return why the host needs a reboot, or "". running: the kernel release, by default this host's."""
    running = running or os.uname().release
    # Debian creates the marker file only if unattended-upgrades is installed.
    installed = (path.name.removeprefix("vmlinuz-") for path in root.glob("boot/vmlinuz-*"))
    candidates = [release for release in installed if _flavor(release) == _flavor(running)]
    if (newest := max([running, *candidates], key=_version)) != running:
        return f"kernel {newest} is installed, but {running} is running"
    return "updated packages require it" if exists(root / "run/reboot-required") else ""


def _flavor(release: str) -> list[str]:
    """A suffix of the version, such as "+deb13", changes with the distribution and is not part of the flavor."""
    return re.findall(r"[a-z]+", re.sub(r"\+(deb|bpo)", "", release))


def _version(release: str) -> list[list[int]]:
    """Keep dotted numbers together, so that the 1 of "deb13.1-amd64" is not compared with the 64 of "deb13-amd64"."""
    groups = re.findall(r"[0-9]+(?:[.+][0-9]+)*", release)
    return [[int(number) for number in re.split(r"[.+]", group)] for group in groups]
