"""Find what refers to a cluster's hosts from outside, and so does not follow a change: DNS records and shared contexts."""

import re

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.runtime.printable import one_line

_SHARED_TOKEN = re.compile(r"(.+) \((?:viewer|planner|cluster-planner|on-call|ci|deployer|admin)\)")
"""How `context share` names a token."""
_MAX_NAMED = 5


def serves_sites(client: Client) -> bool:
    """Whether the cluster has ingress routes."""
    try:
        return bool(client.get("/v1/ingress/routes", {"namespace": "*"}))
    except CliError:  # An older server has no ingress.
        return False


def report_shared_contexts(client: Client) -> None:
    """After the servers have changed, name the recipients of `context share`, if there are any."""
    try:
        tokens = client.get("/v1/acl/tokens") or []
    except CliError:  # The change itself has succeeded.
        return
    matches = (_SHARED_TOKEN.fullmatch(token["Name"]) for token in tokens)
    if names := sorted({match[1] for match in matches if match}):
        listed = ", ".join(names[:_MAX_NAMED]) + (", ..." if len(names) > _MAX_NAMED else "")
        client.report(
            one_line(
                f"The contexts that you shared ({listed}) list the earlier servers. If CI imports one "
                "for each run, replace it: nomadpy context share RECIPIENT"
            )
        )
