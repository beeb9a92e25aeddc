"""Show a node's reserved resources, its tasks' usage and its outside load side by side."""

from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.models.nodes.outside_load import Load
from nomadpy.runtime.printable import size

LOAD_HEADER = "Resource|Capacity|Reserved|Used|Outside Load|Overuse"
_LABELS = ("CPU", "Memory", "Disk")


def tasks_use(client: Client, node_id: str) -> Load | None:
    """Return what a node's tasks use now, or None if the node is unreachable or older, or the token cannot read it."""
    try:
        stats = client.get("/v1/client/stats", {"node_id": node_id}, doing="querying host stats")
    except CliError:
        return None
    tasks: dict[str, Any] | None = stats.get("Tasks")
    return Load(tasks["CPU"], tasks["MemoryMB"], tasks["DiskMB"]) if tasks else None


def load_rows(
    capacity: Load, reserved: Load, used: Load | None, outside: Load, overuse: Load
) -> list[list[str]]:
    """Return one row of LOAD_HEADER for each resource."""
    columns = [_amounts(load) for load in (capacity, reserved, used, outside, overuse)]
    return [list(row) for row in zip(_LABELS, *columns, strict=True)]


def _amounts(load: Load | None) -> list[str]:
    if load is None:
        return ["unknown"] * len(_LABELS)
    return [f"{load.cpu} MHz", size(load.memory << 20), size(load.disk << 20)]
