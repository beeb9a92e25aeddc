"""What the Debian package runs when it is installed and removed.

The package has only archives, and unpacks them as setup does. dpkg would delete an old version's files while the agent and
the supervisors of its tasks still use them.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from nomadpy.provisioning.host import agent, switch, versions
from nomadpy.provisioning.host.process import HostError


def install(name: str, archives: str, runtime: list[list[str]], script: str) -> None:
    """Install a version, and select it. A running agent is not restarted."""
    os.umask(0o022)
    try:
        environment = versions.install(print, name, Path(archives), runtime, script, channel="")
        if agent.UNIT.exists():
            switch.select_for_restart(print, environment)
            print("To run this version: systemctl restart nomadpy")  # noqa: T201
        else:
            versions.select(environment)
        versions.prune(print)
    except (HostError, OSError) as error:
        sys.exit(str(error))


def remove() -> None:
    """Delete the software, unless an agent needs it."""
    if agent.UNIT.exists():
        print(f"Kept {versions.ROOT}, because {agent.UNIT.name} runs from it.")  # noqa: T201
    else:
        versions.uninstall(print)
