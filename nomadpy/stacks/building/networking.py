"""Decide whether a Kubernetes or Swarm stack uses the cluster network."""

from collections.abc import Callable

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes import job_filters
from nomadpy.api_client.routes.lookups import readable
from nomadpy.importers.jobs.stack import NETWORK_KEY
from nomadpy.stacks.cluster import has_network
from nomadpy.stacks.jobs import stack_name


def uses_network(
    client: Client, name: str, namespaces: tuple[str, ...], *, is_requested: bool
) -> bool:
    """A deployed stack keeps its kind of network until the user asks. Raises CliError."""
    query = {"meta": True, "filter": job_filters.in_stack(name)}
    jobs = [
        job
        for namespace in namespaces
        for job in readable(client, "/v1/jobs", namespace=namespace, **query) or ()
        if stack_name(job) == name
    ]
    is_enabled = has_network(client)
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
    return use_host_ports(client.warn, f"To avoid that, {first}deploy again with -cluster-network.")


def use_host_ports(warn: Callable[[str], None], advice: str) -> bool:
    """Warn that a stack stays off the cluster network, and return False."""
    warn(
        f"Every container port gets a host port that every task in the cluster can reach. {advice}"
    )
    return False
