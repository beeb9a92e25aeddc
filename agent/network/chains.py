"""Describe the bridge network and the operator's CNI networks as plugin chains.

A chain is a CNI network configuration list: {"name", "cniVersion", "plugins": [...]}. Each plugin receives the
previous plugin's result. Pure, except for `load`.
"""

import ipaddress
import json
import os
from collections.abc import Collection
from typing import Any

from msgspec.structs import replace

from nomadpy.agent.network.plugins import SPEC_VERSION
from nomadpy.agent.network.settings import NetworkSettings
from nomadpy.agent.overlay.membership import Member, cni_network
from nomadpy.hcl.text_files import read_text
from nomadpy.models.allocations.allocation import AllocNetworkStatus
from nomadpy.models.jobs.resources import DNSConfig, PortMapping
from nomadpy.runtime import logs

log = logs.get(__name__)

MAX_FILE_BYTES = 64 * 1024
ADMIN_CHAIN = "NOMAD-ADMIN"
"""The firewall chain with the rule that allows traffic to tasks. The name matches Nomad's."""

Chain = dict[str, Any]


def bridge(settings: NetworkSettings) -> Chain:
    """Return the chain for bridge mode. Outbound traffic is masqueraded by a bridge-wide rule; see firewall.py."""
    ranges = [[{"subnet": settings.subnet}]]
    routes = [{"dst": "0.0.0.0/0"}]
    if settings.subnet_ipv6:
        ranges.append([{"subnet": settings.subnet_ipv6}])
        routes.append({"dst": "::/0"})
    return {
        "cniVersion": SPEC_VERSION,
        "name": settings.bridge,
        "plugins": [
            {
                "type": "bridge",
                "bridge": settings.bridge,
                "isGateway": True,
                "hairpinMode": settings.hairpin,
                "ipam": {"type": "host-local", "ranges": ranges, "routes": routes},
            },
            {"type": "firewall", "backend": "iptables", "iptablesAdminChainName": ADMIN_CHAIN},
            {"type": "portmap", "capabilities": {"portMappings": True}, "snat": True},
        ],
    }


def cluster_bridge(settings: NetworkSettings, member: Member) -> Chain:
    """Return the chain for bridge mode on a node in the cluster network."""
    chain = bridge(replace(settings, bridge=member.bridge, subnet=member.subnet, subnet_ipv6=""))
    chain["name"] = cni_network(member.subnet)
    chain["plugins"][0]["mtu"] = member.mtu
    return chain


def load(folder: str) -> dict[str, Chain]:
    """Load the operator's networks by name from *.conflist, *.conf and *.json. Invalid files are logged and skipped."""
    chains: dict[str, Chain] = {}
    try:
        names = sorted(os.listdir(folder))
    except OSError:
        return chains
    for file_name in names:
        if not file_name.endswith((".conflist", ".conf", ".json")):
            continue
        path = os.path.join(folder, file_name)
        try:
            with open(path, "rb") as file:
                chain = parse(file.read(MAX_FILE_BYTES + 1))
        except (OSError, ValueError) as error:
            log.warning("skipping CNI network", file=path, error=str(error))
            continue
        chains.setdefault(chain["name"], chain)
    return chains


def parse(data: bytes) -> Chain:
    """Parse a CNI configuration file. A single plugin becomes a chain of one. Raises ValueError."""
    if len(data) > MAX_FILE_BYTES:
        raise ValueError(f"the file is larger than {MAX_FILE_BYTES} bytes")
    config = json.loads(read_text(data))
    if (
        not isinstance(config, dict)
        or not isinstance(config.get("name"), str)
        or not config["name"]
    ):
        raise ValueError("the network has no name")
    version = config.get("cniVersion", SPEC_VERSION)
    if "plugins" not in config:
        config = {"name": config["name"], "cniVersion": version, "plugins": [config]}
    plugins = config["plugins"]
    if not isinstance(plugins, list) or not plugins:
        raise ValueError("the network has no plugins")
    if not all(
        isinstance(plugin, dict) and isinstance(plugin.get("type"), str) for plugin in plugins
    ):
        raise ValueError("every plugin needs a type")
    return {**config, "cniVersion": version}


def can_check(chain: Chain) -> bool:
    """Whether the chain supports the CHECK command, which was added in CNI 0.4.0."""
    is_old = str(chain["cniVersion"]).startswith(("0.1.", "0.2.", "0.3."))
    return not is_old and chain.get("disableCheck") not in (True, "true")


def plugin_input(
    chain: Chain, plugin: dict[str, Any], runtime: dict[str, Any], previous: dict[str, Any] | None
) -> dict[str, Any]:
    """Build one plugin's input. runtime: values by capability, of which the plugin gets those that it declares."""
    enabled = {name for name, enabled in (plugin.get("capabilities") or {}).items() if enabled}
    config = {key: value for key, value in plugin.items() if key != "capabilities"}
    config |= {"name": chain["name"], "cniVersion": chain["cniVersion"]}
    if runtime_config := {name: value for name, value in runtime.items() if name in enabled}:
        config["runtimeConfig"] = runtime_config
    if previous:
        config["prevResult"] = previous
    return config


def port_mappings(
    ports: list[PortMapping], *, any_address: bool, kept: Collection[int] = ()
) -> list[dict[str, Any]]:
    """Build the "portMappings" capability, for both TCP and UDP. any_address: map on all host addresses.

    kept: ports on which the node serves its tasks; these are mapped only on the assigned address.
    """
    return [
        {
            "hostPort": port.value,
            "containerPort": port.to if port.to > 0 else port.value,
            "protocol": protocol,
            **(
                {"hostIP": port.host_ip}
                if port.host_ip and (port.value in kept or not any_address)
                else {}
            ),
        }
        for port in ports
        for protocol in ("tcp", "udp")
    ]


def status(result: dict[str, Any] | None, dns: DNSConfig | None) -> AllocNetworkStatus:
    """Build the API's network status from the namespace's first interface with an address.

    dns: the job's settings, which override the plugins'.
    """
    result = result or {}
    interfaces = result.get("interfaces") or []
    name, address, address_ipv6 = "", "", ""
    for entry in result.get("ips") or []:
        index = entry.get("interface")
        where = interfaces[index] if isinstance(index, int) and 0 <= index < len(interfaces) else {}
        # The index is optional, and Calico gives none.
        if where and not where.get("sandbox"):
            continue
        ip = ipaddress.ip_interface(entry["address"]).ip
        name = name or str(where.get("name", ""))
        if ip.version == 4:
            address = address or str(ip)
        else:
            address_ipv6 = address_ipv6 or str(ip)
    dns_result = result.get("dns") or {}
    if dns is None and dns_result.get("nameservers"):
        dns = DNSConfig(
            servers=dns_result["nameservers"],
            searches=dns_result.get("search"),
            options=dns_result.get("options"),
        )
    return AllocNetworkStatus(
        interface_name=name, address=address or address_ipv6, address_ipv6=address_ipv6, dns=dns
    )
