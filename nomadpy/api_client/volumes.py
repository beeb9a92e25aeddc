"""Place a new host volume, and wait for it to become usable."""

from http import HTTPStatus
from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError
from nomadpy.api_client.routes.lookups import find

_WAITS = 7
_WAIT = "10s"
"""The first response returns immediately."""


def finish_creation(client: Client, stub: dict[str, Any]) -> None:
    """Repeat the creation of a listed volume if it is pending, as it stays when its node or the leader fails midway."""
    if stub["State"] == "pending" and stub["PluginID"]:
        scope, doing = {"namespace": stub["Namespace"]}, f'creating volume "{stub["Name"]}"'
        volume = client.get(f"/v1/volume/host/{stub['ID']}", scope, doing=doing)
        client.put("/v1/volume/host/create", {"Volume": volume}, scope, doing=doing)
        wait_until_offered(client, volume)


def wait_until_offered(client: Client, volume: dict[str, Any]) -> bool:
    """Wait up to a minute for the node to report the volume as available.

    A token that cannot read nodes does not wait: the volume exists, and a job that is submitted too early waits for it.
    """
    index = 0
    for _ in range(_WAITS):
        try:
            node, index = client.get_indexed(
                f"/v1/node/{volume['NodeID']}",
                {"index": index or None, "wait": _WAIT},
                doing="querying node",
            )
        except ApiError as error:
            if error.code == HTTPStatus.FORBIDDEN:
                return True
            raise
        reported = (node.get("HostVolumes") or {}).values()
        if any(offered.get("ID") == volume["ID"] for offered in reported):
            return True
    return False


def default_pool(client: Client, namespace: str) -> str:
    """Return the node pool of the volumes for jobs that do not specify one."""
    row = find(client, f"/v1/namespace/{escaped(namespace)}", namespace) or {}
    return str((row.get("NodePoolConfiguration") or {}).get("Default") or "default")
