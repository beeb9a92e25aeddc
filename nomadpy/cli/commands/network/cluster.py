"""The commands that show and configure the cluster network."""

from collections.abc import Callable
from typing import Any

from nomadpy.api_client.monitoring.tunnels import settled_tunnel_problems, tunnel_problems
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, number, text
from nomadpy.cli.core.output import pairs, say, section, short, table, warn
from nomadpy.runtime.printable import each_line

_CONFIGURATION = "/v1/network/configuration"


@command(
    "network status [options]",
    "Show the cluster network's settings, each node's subnet and tunnel, and why a node does not take part. "
    "With `operator:read`, it also tests the tunnels.",
    flags=(JSON, VERBOSE),
    operands=(0, 0),
)
def status(call: Call) -> int:
    """Show the cluster network."""
    network = call.client.get("/v1/network/status", doing="querying the cluster network")
    if call.formatted(network):
        return 0
    config, nodes = network["Config"], network["Nodes"]
    settings = [
        ("Enabled", config["Enabled"]),
        ("Allocation range", f"{config['CIDR']} (/{config['NodePrefix']} per node)"),
        ("Service range", config["ServiceCIDR"]),
        ("Allow unencrypted", config["AllowUnencrypted"]),
        ("Isolate namespaces", config["IsolateNamespaces"]),
    ]
    say(pairs(settings))
    columns = ("Name", "Status", "Subnet", "Address", "Backend")
    rows = [
        [short(node["ID"], call.id_length), *(node[name] for name in columns)] for node in nodes
    ]
    if rows:
        section("Nodes", table("ID|Name|Status|Subnet|Address|Tunnel", rows))
    if problems := [f"{node['Name']}: {node['Problem']}" for node in nodes if node["Problem"]]:
        section("Using the local bridge", each_line(problems))
    if sum(bool(node["Subnet"]) for node in nodes) > 1 and (lost := tunnel_problems(call.client)):
        section("Tunnel problems", each_line(lost))
    return 0


@command(
    "network enable [options]",
    "Enable the cluster network, or change its settings. Running allocations keep their addresses, and new "
    "allocations in bridge mode join it. Settings that you leave out stay as they are.",
    flags=(
        text("cidr", "The private IPv4 range for allocations.", "cidr"),
        number("node-prefix", "The prefix length of each node's subnet.", "length"),
        text("service-cidr", "The private IPv4 range for virtual service addresses.", "cidr"),
        Flag(
            "allow-unencrypted",
            "Let nodes without WireGuard use VXLAN, which is neither encrypted nor authenticated. "
            "Use -allow-unencrypted=false to withdraw that.",
        ),
        Flag(
            "isolate-namespaces",
            "Block connections between namespaces unless a job allows them. Use "
            "-isolate-namespaces=false to allow them all.",
        ),
    ),
    operands=(0, 0),
    examples=("nomadpy network enable", "nomadpy network enable -cidr 10.64.0.0/12"),
)
def enable(call: Call) -> int:
    """Enable the cluster network."""
    options = call.options
    values: dict[str, tuple[str, Callable[[str], object]]] = {
        "cidr": ("CIDR", options.text),
        "node-prefix": ("NodePrefix", options.number),
        "service-cidr": ("ServiceCIDR", options.text),
        "allow-unencrypted": ("AllowUnencrypted", options.on),
        "isolate-namespaces": ("IsolateNamespaces", options.on),
    }
    changes = {name: read(flag) for flag, (name, read) in values.items() if flag in options.given}
    _update(call, {**changes, "Enabled": True})
    say("The cluster network is enabled. Run `nomadpy network status` to see the nodes join.")
    if not call.client.get(_CONFIGURATION, doing="querying the cluster network")[
        "AllowUnencrypted"
    ]:
        say(
            "Nodes without WireGuard stay on their local bridge, unless you add -allow-unencrypted. "
            "A single node needs neither."
        )
    if problems := settled_tunnel_problems(call.client):
        warn(each_line(["Warning: the cluster network may not work yet.", *problems]))
    return 0


@command(
    "network disable [options]",
    "Put new allocations on each node's local bridge. Running allocations stay connected.",
    operands=(0, 0),
)
def disable(call: Call) -> int:
    """Disable the cluster network."""
    _update(call, {"Enabled": False})
    say("The cluster network is disabled for new allocations.")
    warn(
        "Warning: New allocations are not isolated by namespace, and cannot use virtual addresses. "
        "Jobs with a network policy, which includes Compose stacks and databases, depend on the cluster network."
    )
    return 0


@command(
    "network release [options] <subnet>...",
    "Allow the subnets of removed nodes to be assigned again. `nomadpy network status` shows them as retired.\n\n"
    "Release a subnet only if its former host is shut down or was cleaned up. Otherwise, two allocations can "
    "have the same address.",
    operands=(1, None),
    examples=("nomadpy network release 10.160.7.0/24",),
)
def release(call: Call) -> int:
    """Release retired subnets."""
    call.client.put("/v1/network/release", {"Subnets": call.operands}, doing="releasing subnets")
    say(f"Released {', '.join(call.operands)}")
    warn("If a former host still runs, shut it down, or two allocations can get the same address.")
    return 0


def _update(call: Call, changes: dict[str, Any]) -> None:
    config = call.client.get(_CONFIGURATION, doing="querying the cluster network")
    call.client.put(_CONFIGURATION, config | changes, doing="updating the cluster network")
