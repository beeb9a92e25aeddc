"""Warn about the host volumes that a drain leaves behind, or move them first."""

from __future__ import annotations

from http import HTTPStatus

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.cli.commands.volume import read_volume
from nomadpy.cli.commands.volume_backup import follow_operation
from nomadpy.cli.core.id_lookup import Row, in_namespace
from nomadpy.cli.core.output import say, short


def volumes_on(client: Client, node_id: str) -> list[Row]:
    """Return the node's dynamic host volumes in every namespace that the token can read."""
    query = {"type": "host", "node_id": node_id, "namespace": "*"}
    rows = client.get("/v1/volumes", query, doing="querying the node's volumes")
    return [read_volume(client, row) for row in rows]


def volume_warnings(client: Client, node_id: str) -> list[str]:
    """Describe each allocation that a drain would separate from a host volume that it writes to."""
    try:
        allocs = client.get(f"/v1/node/{node_id}/allocations", doing="querying allocations")
    except ApiError as error:
        if error.code not in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):
            raise
        return []
    return sorted(
        {
            f'job "{alloc["JobID"]}" in namespace "{alloc["Namespace"]}" writes to host volume "{request["Source"]}"'
            for alloc in allocs or ()
            if alloc.get("ClientStatus") in ("pending", "running")
            and alloc.get("DesiredStatus") == "run"
            and (job := alloc.get("Job") or {}).get("Type") in ("service", "batch")
            for group in job["TaskGroups"]
            if group["Name"] == alloc["TaskGroup"]
            for request in (group.get("Volumes") or {}).values()
            if request["Type"] == "host" and not request["ReadOnly"]
        }
    )


def move_volumes(client: Client, node_id: str) -> list[Row]:
    """Move a node's dynamic host volumes to other nodes, print the progress, and return the moved volumes.

    Volumes that only system jobs use stay, because every node has its own. Call this before the drain, so that jobs keep running
    during the first copy. It can be interrupted and called again. Raises CliError, before any move if one is known to be impossible.
    """
    volumes = [volume for volume in volumes_on(client, node_id) if not _is_per_node(volume)]
    problems = [
        f'  Volume "{volume["Name"]}" ({short(volume["ID"])}): {problem}'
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
        plan = client.get(_route(volume), in_namespace(volume), doing="planning the move")
    except ApiError as error:
        return str(error)
    return "; ".join(plan["Warnings"])


def _move(client: Client, volume: Row, node_id: str) -> Row:
    say(f'Moving volume "{volume["Name"]}" ({short(volume["ID"])})')
    volume = read_volume(client, volume)
    while volume["NodeID"] == node_id:
        operation = volume.get("Operation") or {}
        if not operation.get("Step"):
            query = in_namespace(volume)
            operation = client.put(_route(volume), None, query, doing="starting the move")
        volume = follow_operation(client, volume, operation)
    say(f'Moved volume "{volume["Name"]}" to node {short(volume["NodeID"])}')
    return volume


def _route(volume: Row) -> str:
    return f"/v1/volume/host/{volume['ID']}/move"
