"""What a namespace requires of its jobs, and what it cannot enforce."""

import msgspec

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ignoring_status
from nomadpy.models.access.namespace import Namespace


def requires_group_network(client: Client, name: str) -> bool:
    """Return whether a namespace rejects host mode, or probably does. Raises CliError."""
    with ignoring_status(403, 404):
        row = client.get(f"/v1/namespace/{escaped(name)}", doing="reading the namespace")
        namespace = msgspec.convert(row, Namespace)
        if not namespace.allows_host_mode:
            return True
        return not namespace.isolated().allows_host_mode and _may_isolate(client)
    return False


def _may_isolate(client: Client) -> bool:
    with ignoring_status(403):
        network = client.get("/v1/network/configuration", doing="reading the cluster network")
        return bool(network["Enabled"] and network["IsolateNamespaces"])
    return True


def separation_gaps(client: Client, name: str) -> list[str]:
    """Return what a team's namespace cannot enforce in this cluster, each with its remedy. Needs a management token."""
    gaps = []
    if client.raw("GET", "/v1/acl/policies").status != 200:
        gaps.append(
            "ACLs are disabled, so everyone can use every namespace. Set acl { enabled = true }."
        )
    network = client.get("/v1/network/status", doing="reading the cluster network's status")
    joined = [bool(node["Backend"]) for node in network["Nodes"] or ()]
    if not (network["Config"]["Enabled"] and network["Config"]["IsolateNamespaces"]):
        gaps.append(
            "Tasks can connect to other namespaces. Run `nomadpy network enable -isolate-namespaces`."
        )
    elif not all(joined):
        gaps.append(
            "Tasks on nodes outside the cluster network can connect to other namespaces. See `nomadpy network status`."
        )
    jobs = client.get("/v1/jobs", {"namespace": name}, doing="listing jobs") or ()
    if any(job["Status"] != "dead" for job in jobs):
        gaps.append(
            "Changed rules apply to the namespace's existing jobs only when they are submitted again."
        )
    return gaps
