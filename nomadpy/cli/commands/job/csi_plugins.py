"""Warn when a job that is being stopped runs a CSI plugin whose volumes are in use."""

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError
from nomadpy.cli.core.id_lookup import Row, in_namespace

_MAX_LISTED = 5
"""The maximum number of volumes listed in a warning."""


def plugin_warnings(client: Client, stub: Row) -> list[str]:
    """Return a warning for each of the job's plugins that has volumes in use, as far as the token can see.

    An error response never prevents the stop: a token may be allowed to stop a job but not to read it.
    """
    try:
        job = client.get(f"/v1/job/{escaped(stub['ID'])}", in_namespace(stub))
    except ApiError:
        return []
    plugin_ids = {
        block["ID"]
        for group in job.get("TaskGroups") or ()
        for task in group.get("Tasks") or ()
        if (block := task.get("CSIPluginConfig"))
    }
    return [text for plugin_id in sorted(plugin_ids) if (text := _warning(client, plugin_id))]


def _warning(client: Client, plugin_id: str) -> str:
    consequence = "cannot be unmounted or moved to another node while the plugin is stopped."
    query = {"type": "csi", "plugin_id": plugin_id, "namespace": "*"}
    try:
        volumes: list[Row] = client.get("/v1/volumes", query)
    except ApiError:
        return f'Could not list the volumes of CSI plugin "{plugin_id}". Any that are in use {consequence}'
    used = [
        volume["ID"] for volume in volumes if volume["CurrentReaders"] or volume["CurrentWriters"]
    ]
    if not used:
        return ""
    suffix = f" and {len(used) - _MAX_LISTED} more" if len(used) > _MAX_LISTED else ""
    return (
        f'CSI plugin "{plugin_id}" has volumes in use: {", ".join(used[:_MAX_LISTED])}{suffix}. '
        f"They {consequence} To release them, run this job again and stop their jobs first."
    )
