"""The setup steps that are the same on this host and over SSH."""

from collections.abc import Collection

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.polling import poll

_POLL_S = 0.05
_STILL_JOINING = "the node has not joined yet"


def enable_acme(client: Client, email: str) -> None:
    """Have the ingress get its certificates from an ACME CA."""
    settings = {"acme.accept_terms": "true", "acme.email": email}
    client.put("/v1/cluster/settings", {"Set": settings}, doing="enabling ACME")
    client.report(
        f"The ingress gets its certificates with ACME, with {email} as the contact.", "step"
    )


def report_network(client: Client, node_ids: Collection[str] | None, timeout_s: float) -> None:
    """Wait for nodes to join the cluster network, and warn about those that cannot. None means every node."""
    for _ in poll(timeout_s, _POLL_S):
        try:
            nodes = client.get("/v1/network/status")["Nodes"]
        except CliError:  # The setup itself has succeeded.
            client.warn("Warning: could not check the cluster network. Run: nomadpy network status")
            return
        # A first host without a tunnel drops out when a second one joins the network.
        failing = [
            node
            for node in nodes
            if node["Problem"]
            and (node_ids is None or node["ID"] in node_ids or node.get("Subnet"))
        ]
        if not any(node["Problem"].startswith(_STILL_JOINING) for node in failing):
            break
    for node in failing:
        client.warn(
            f"Warning: the cluster network did not start on {node['Name']}: {node['Problem']}"
        )
    if failing:
        client.warn(
            "Until it does, other hosts reach the tasks there only through mapped ports and the proxy, without encryption. "
            "Check with: nomadpy network status"
        )
