"""Decide whether a Kubernetes or Swarm stack uses the cluster network."""

from __future__ import annotations

from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Flag
from nomadpy.cli.core.output import warn
from nomadpy.importers.jobs.stack import NETWORK_KEY
from nomadpy.stacks.apply import stack_name
from nomadpy.stacks.cluster import has_network
from nomadpy.stacks.requests import readable

__all__: list[str] = []

CLUSTER_NETWORK = Flag(
    "cluster-network",
    "Move an existing Kubernetes or Swarm stack to the cluster network, which replaces its "
    "allocations, or generate job files for that network. New stacks use it if it is enabled.",
)


def joins_network(call: Call, name: str, namespaces: tuple[str, ...], *, live: bool) -> bool:
    """A deployed stack keeps its kind of network until the user asks. Raises CliError."""
    is_requested = call.options.on("cluster-network")
    if not live:
        return is_requested or _use_host_ports("To avoid that, add -cluster-network.")
    jobs = [
        job
        for namespace in namespaces
        for job in readable(call.client, "/v1/jobs", namespace=namespace, meta=True) or ()
        if stack_name(job) == name
    ]
    is_enabled = has_network(call.client)
    if is_requested or any(NETWORK_KEY in job["Meta"] for job in jobs):
        if is_enabled is False:
            raise CliError(
                f'No changes were made: stack "{name}" needs the cluster network, which is disabled '
                "or has no nodes. See `nomadpy network status`."
            )
        return True
    if is_enabled and not jobs:
        return True
    first = "" if is_enabled else "make sure that `nomadpy network enable` has been run, and "
    return _use_host_ports(f"To avoid that, {first}deploy again with -cluster-network.")


def _use_host_ports(advice: str) -> bool:
    warn(
        f"Every container port gets a host port that every task in the cluster can reach. {advice}"
    )
    return False
