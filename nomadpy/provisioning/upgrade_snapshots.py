"""Name the snapshots that `cluster upgrade` saves on this machine, and delete them once the upgrade is finalized."""

import re
import time
from pathlib import Path

from nomadpy.api_client.client import Client
from nomadpy.api_client.config_directory import config_directory
from nomadpy.api_client.logins import private_directory

_DIRECTORY = "snapshots"
_NAME = re.compile(r"before-upgrade-(\w{1,8})-\d{8}-\d{6}(?:-format(\d+))?\.snap")
_UNNAMED_FORMAT = 15
"""The highest log format of the releases that left it out of the name."""


def new_path(cluster_id: str, log_format: int) -> Path:
    """Return a path outside the working directory, which may be a repository or a build context. Raises CliError."""
    stamp = time.strftime("%Y%m%d-%H%M%S")
    name = f"before-upgrade-{cluster_id[:8]}-{stamp}-format{log_format}.snap"
    return private_directory(_DIRECTORY) / name


def delete_finalized(client: Client, cluster_id: str, log_format: int) -> None:
    """Delete this cluster's snapshots from before it switched to `log_format`. A failure is only reported."""
    if not config_directory():
        return
    for path in sorted(Path(config_directory(), _DIRECTORY).glob("before-upgrade-*")):
        match = _NAME.fullmatch(path.name)
        if match and match[1] == cluster_id[:8] and int(match[2] or _UNNAMED_FORMAT) < log_format:
            try:
                path.unlink(missing_ok=True)
            except OSError as error:
                client.warn(f"Warning: cannot delete {path}: {error.strerror}.")
            else:
                client.warn(f"Deleted {path}, because its upgrade is finalized.")
