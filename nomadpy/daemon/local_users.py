"""Decide which of the host's users may connect to a dev agent."""

import os
import sys

from nomadpy.config.model import Config

_NOBODY = 65534
"""The user of a dev agent's `exec` tasks."""


def local_users(config: Config) -> frozenset[int]:
    """Return the UIDs that may use an agent that would run anyone's commands as root, or none if it has other protection."""
    acl = config.acl
    is_protected = acl.enabled or acl.allow_unauthenticated or config.tls.verify_https_client
    if is_protected or not config.dev_mode or sys.platform != "linux" or os.geteuid() != 0:
        return frozenset()
    return frozenset((0, _NOBODY, int(os.environ.get("SUDO_UID") or 0)))
