"""Find out whether the cluster network's tunnels pass traffic."""

from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.polling import poll
from nomadpy.api_client.routes.lookups import readable
from nomadpy.api_client.views import views
from nomadpy.models.network.overlay import NOT_JOINED, VXLAN_PORT, WIREGUARD_PORT, TunnelCheck

SETTLE_S = 8.0
"""How long nodes get to follow a change of the settings."""
_POLL_S = 0.25
_FIX = (
    f"Allow UDP {WIREGUARD_PORT} (WireGuard) or {VXLAN_PORT} (VXLAN) between the hosts, in their firewalls and the provider's. "
    "For ufw and firewalld, run: nomadpy cluster add -open-firewall USER@HOST..."
)


def tunnel_problems(client: Client) -> list[str]:
    """Return a line for each node with lost pings, followed by the next step. Returns none if the token cannot check."""
    try:
        checks = views(TunnelCheck, readable(client, "/v1/network/tunnels"))
    except CliError as error:
        return [f"The tunnels were not checked: {error}"]
    unchecked = [f"{check.name} was not checked: {check.error}" for check in checks if check.error]
    broken = [
        f"{check.name} cannot reach {', '.join(check.unreachable)} through the cluster network."
        for check in checks
        if check.unreachable
    ]
    return [*unchecked, *broken, _FIX] if broken else unchecked


def settled_tunnel_problems(client: Client, timeout_s: float = SETTLE_S) -> list[str]:
    """Like `tunnel_problems`, after a change. Nodes that are still joining, and tunnels that are still opening, get time."""
    for _ in poll(timeout_s, _POLL_S):
        status = readable(client, "/v1/network/status")
        if status is None or not any(_is_joining(status, node) for node in status["Nodes"] or ()):
            break
    for _ in poll(timeout_s, _POLL_S):
        if not (problems := tunnel_problems(client)):
            break
    return problems


def _is_joining(status: dict[str, Any], node: dict[str, Any]) -> bool:
    if node["Status"] != "ready":
        return False
    awaits_vxlan = status["Config"]["AllowUnencrypted"] and "vxlan" not in node["Backend"]
    has_other_obstacle = node["Problem"] and "-allow-unencrypted" not in node["Problem"]
    return bool(node["Problem"] == NOT_JOINED or (awaits_vxlan and not has_other_obstacle))
