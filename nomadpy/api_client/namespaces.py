"""What a namespace requires of the jobs that commands generate for it."""

from __future__ import annotations

import msgspec

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError
from nomadpy.models.access.namespace import Namespace


def requires_group_network(client: Client, name: str) -> bool:
    """Return whether a namespace is known to reject host mode. Raises CliError."""
    try:
        row = client.get(f"/v1/namespace/{escaped(name)}", doing="reading the namespace")
    except ApiError as error:
        if error.code not in (403, 404):
            raise
        return False
    return not msgspec.convert(row, Namespace).allows_host_mode
