"""Wait for a new host volume to become usable."""

from __future__ import annotations

from typing import Any

from nomadpy.api_client.client import Client

_WAITS = 7
_WAIT = "10s"
"""The first response returns immediately."""


def wait_until_offered(client: Client, volume: dict[str, Any]) -> bool:
    """Wait up to a minute for the node to report the volume as available."""
    index = 0
    for _ in range(_WAITS):
        node, index = client.get_indexed(
            f"/v1/node/{volume['NodeID']}",
            {"index": index or None, "wait": _WAIT},
            doing="querying node",
        )
        there = (node.get("HostVolumes") or {}).get(volume["Name"]) or {}
        if there.get("ID") == volume["ID"]:
            return True
    return False
