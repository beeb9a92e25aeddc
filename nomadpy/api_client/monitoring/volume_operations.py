"""Follow an operation on a host volume, and move all volumes off a node."""

from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.models.nodes.volume_backup import COPY_SOURCE

Row = dict[str, Any]

_STEPS = {
    "backup": "Backing up",
    "create": "Creating the volume on node {node}",
    "stop": "Stopping the allocations that use it",
    "final-backup": "Backing up the last changes",
    "restore": "Restoring backup {backup}",
    "cleanup": "Deleting the copy on node {node}",
}
_REPLICA_STEPS = _STEPS | {
    "backup": "Copying to node {node}",
    "final-backup": "Copying the last changes",
    "restore": "Switching to node {node}",
    "cleanup": "Cleaning up on node {node}",
}


def read_volume(client: Client, row: Row) -> Row:
    """Return the full volume for a row of a listing."""
    volume: Row = client.get(f"/v1/volume/host/{row['ID']}", _scope(row), doing="querying volume")
    return volume


def follow_operation(client: Client, volume: Row, started: Row) -> Row:
    """Report an operation's steps, and return the volume once it has succeeded. Raises CliError."""
    kind = "recovery" if started["Kind"] == "recover" else started["Kind"]
    namespace, source_id = _scope(volume), volume["NodeID"]
    index, reported = 0, ""
    while True:
        volume, index = RetryingReader(client, client.warn).get_indexed(
            f"/v1/volume/host/{volume['ID']}",
            {**namespace, "index": index or None, "wait": "30s"},
            doing=f"following the {kind}",
        )
        operation = volume["Operation"]
        if operation["ID"] != started["ID"]:
            if volume["NodeID"] == started["NodeID"] != source_id:
                # It succeeded, and a scheduled backup that was overdue has already started.
                return {**volume, "Operation": started}
            raise CliError(f"The {kind} ended, and another operation has replaced its result")
        names = {"node": operation["NodeID"][:8], "backup": operation["BackupID"]}
        if not operation["Step"]:
            if operation["Error"]:
                raise CliError(f"The {kind} failed: {operation['Error']}")
            return dict(volume)
        line = (_REPLICA_STEPS if operation.get("VolumeIDs") else _STEPS)[operation["Step"]].format(
            **names
        )
        if operation["BackupID"].startswith(COPY_SOURCE):
            line = "Restoring the set-aside copy"
        line += f": {operation['Waiting']}" if operation["Waiting"] else ""
        if line != reported:
            client.report(f"==> {line}")
            reported = line


def volumes_on(client: Client, node_id: str) -> list[Row]:
    """Return the node's dynamic host volumes in every namespace that the token can read."""
    query = {"type": "host", "node_id": node_id, "namespace": "*"}
    rows = client.get("/v1/volumes", query, doing="querying the node's volumes")
    return [read_volume(client, row) for row in rows]


def move_volumes(client: Client, node_id: str) -> list[Row]:
    """Move a node's dynamic host volumes to other nodes, report the progress, and return the moved volumes.

    Volumes that only system jobs use stay, because every node has its own. Call this before the drain, so that jobs keep running
    during the first copy. It can be interrupted and called again. Raises CliError, before any move if one is known to be impossible.
    """
    volumes = [volume for volume in volumes_on(client, node_id) if not _is_per_node(volume)]
    problems = [
        f'  Volume "{volume["Name"]}" ({volume["ID"][:8]}): {problem}'
        for volume in volumes
        if (problem := _obstacle(client, volume))
    ]
    if problems:
        raise CliError(
            "\n".join(["Cannot move the node's volumes. Nothing was changed.", *problems])
        )
    # A job is down until all of its volumes have arrived, so they move one after the other.
    volumes.sort(key=lambda row: sorted(alloc["ID"] for alloc in row.get("Allocations") or ()))
    return [_move(client, volume, node_id) for volume in volumes]


def _is_per_node(volume: Row) -> bool:
    types = {alloc["JobType"] for alloc in volume.get("Allocations") or ()}
    return bool(types) and types <= {"system", "sysbatch"}


def _obstacle(client: Client, volume: Row) -> str:
    operation = volume.get("Operation") or {}
    if operation.get("Step") and operation["Kind"] == "move":
        return ""
    try:
        plan = client.get(_route(volume), _scope(volume), doing="planning the move")
    except ApiError as error:
        return str(error)
    return "; ".join(plan["Warnings"])


def _move(client: Client, volume: Row, node_id: str) -> Row:
    client.report(f'Moving volume "{volume["Name"]}" ({volume["ID"][:8]})')
    volume = read_volume(client, volume)
    while volume["NodeID"] == node_id:
        operation = volume.get("Operation") or {}
        if not operation.get("Step"):
            query = _scope(volume)
            operation = client.put(_route(volume), None, query, doing="starting the move")
        volume = follow_operation(client, volume, operation)
    client.report(f'Moved volume "{volume["Name"]}" to node {volume["NodeID"][:8]}')
    return volume


def _route(volume: Row) -> str:
    return f"/v1/volume/host/{volume['ID']}/move"


def _scope(volume: Row) -> dict[str, str]:
    return {"namespace": volume["Namespace"]}
