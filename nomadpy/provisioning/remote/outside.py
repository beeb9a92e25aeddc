"""Find what refers to a cluster's hosts from outside, and so does not follow a change: DNS records and shared contexts."""

import re

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.runtime.printable import one_line

_SHARED_TOKEN = re.compile(r"(.+) \((?:viewer|planner|cluster-planner|on-call|ci|deployer|admin)\)")
"""How `context share` names a token."""
_MAX_NAMED = 5
_ENOUGH_SERVERS = 2


def serves_sites(client: Client) -> bool:
    """Whether the cluster has ingress routes."""
    try:
        return bool(client.get("/v1/ingress/routes", {"namespace": "*"}))
    except CliError:
        return False


def report_shared_contexts(client: Client, *, has_lost_server: bool = False) -> None:
    """After the servers have changed, name the recipients of `context share` whose list of servers is outdated.

    has_lost_server: the change removed a server. That affects no context that lists enough others to fail over.
    """
    try:
        tokens = client.get("/v1/acl/tokens") or []
        joined = _server_join_indexes(client) if has_lost_server and tokens else []
    except CliError:  # The change itself has succeeded.
        return
    if len(joined) >= _ENOUGH_SERVERS:
        tokens = [token for token in tokens if token["CreateIndex"] < joined[_ENOUGH_SERVERS - 1]]
    matches = (_SHARED_TOKEN.fullmatch(token["Name"]) for token in tokens)
    if names := sorted({match[1] for match in matches if match}):
        listed = ", ".join(names[:_MAX_NAMED]) + (", ..." if len(names) > _MAX_NAMED else "")
        client.report(
            one_line(
                f"The contexts that you shared ({listed}) list the earlier servers. If CI imports one "
                "for each run, replace it: nomadpy context share RECIPIENT"
            )
        )


def _server_join_indexes(client: Client) -> list[int]:
    """Return the log indexes at which the servers that also run jobs joined, in order."""
    names = {server["Name"] for server in client.get("/v1/cluster/status")["Servers"]}
    nodes = client.get("/v1/nodes") or []
    return sorted(node["CreateIndex"] for node in nodes if node["Name"] in names)
