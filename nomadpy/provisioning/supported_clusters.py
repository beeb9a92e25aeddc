"""Refuse to operate on a cluster that is behind the previous release."""

import re

from nomadpy.api_client.errors import CliError
from nomadpy.fsm.formats import PREVIOUS, too_old_to_upgrade
from nomadpy.models.cluster.cluster_status import ClusterStatus
from nomadpy.runtime.printable import one_line
from nomadpy.version import PREVIOUS_RELEASE


def require_supported(status: ClusterStatus) -> None:
    """Raise CliError, with the upgrade step. A client that is down counts, because it can return."""
    oldest = _numbers(PREVIOUS_RELEASE)
    names = sorted(c.name for c in status.clients or () if () < _numbers(c.version) < oldest)
    if status.upgrade.log_format < PREVIOUS:
        reason = f"This cluster uses log format {status.upgrade.log_format}"
    elif names:
        reason = one_line(f"These clients are too old: {', '.join(names)}")
    else:
        return
    raise CliError(f"{too_old_to_upgrade(reason)}. Nothing was changed.")


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"[0-9]{1,9}", version.partition("+")[0])))
