"""Describe the bridge network and the operator's CNI networks as plugin chains.

A chain is a CNI network configuration list: {"name", "cniVersion", "plugins": [...]}. Each plugin receives the
previous plugin's result. Pure, except for `load`.
"""

from __future__ import annotations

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
    """The chain of the mode "bridge". Addresses to the outside are rewritten by a rule of the whole bridge, see firewall.py."""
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
    """The chain of the mode "bridge" on a node in the cluster network."""
    chain = bridge(replace(settings, bridge=member.bridge, subnet=member.subnet, subnet_ipv6=""))
    chain["name"] = cni_network(member.subnet)
    chain["plugins"][0]["mtu"] = member.mtu
    return chain


def load(folder: str) -> dict[str, Chain]:
    """The operator's networks by name, out of *.conflist, *.conf and *.json. A file with an error is logged and left out."""
    found: dict[str, Chain] = {}
    try:
        names = sorted(os.listdir(folder))
    except OSError:
        return found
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
        found.setdefault(chain["name"], chain)
    return found


def parse(data: bytes) -> Chain:
    """A file of the operator as a chain; a single plugin is a chain of one. Raises ValueError."""
    if len(data) > MAX_FILE_BYTES:
        raise ValueError(f"the file is larger than {MAX_FILE_BYTES} bytes")
    found = json.loads(read_text(data))
    if not isinstance(found, dict) or not isinstance(found.get("name"), str) or not found["name"]:
        raise ValueError("the network has no name")
    version = found.get("cniVersion", SPEC_VERSION)
    if "plugins" not in found:
        found = {"name": found["name"], "cniVersion": version, "plugins": [found]}
    plugins = found["plugins"]
    if not isinstance(plugins, list) or not plugins:
        raise ValueError("the network has no plugins")
    if not all(isinstance(one, dict) and isinstance(one.get("type"), str) for one in plugins):
        raise ValueError("every plugin needs a type")
    return {**found, "cniVersion": version}


def can_check(chain: Chain) -> bool:
    """Whether its plugins may get the command CHECK, which exists since version 0.4.0 of CNI."""
    is_old = str(chain["cniVersion"]).startswith(("0.1.", "0.2.", "0.3."))
    return not is_old and chain.get("disableCheck") not in (True, "true")


def plugin_input(
    chain: Chain, plugin: dict[str, Any], runtime: dict[str, Any], previous: dict[str, Any] | None
) -> dict[str, Any]:
    """What one plugin of the chain reads. runtime: values by capability; a plugin gets those that it declares."""
    wanted = {name for name, on in (plugin.get("capabilities") or {}).items() if on}
    config = {key: value for key, value in plugin.items() if key != "capabilities"}
    config |= {"name": chain["name"], "cniVersion": chain["cniVersion"]}
    if given := {name: value for name, value in runtime.items() if name in wanted}:
        config["runtimeConfig"] = given
    if previous:
        config["prevResult"] = previous
    return config


def port_mappings(
    ports: list[PortMapping], *, any_address: bool, kept: Collection[int] = ()
) -> list[dict[str, Any]]:
    """The capability "portMappings": every port for TCP and UDP. any_address: not only of the address that was assigned.

    kept: ports at which the node itself answers its tasks; they are mapped at the assigned address alone.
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
    """What the API shows of a network: the first interface inside with an address. dns: the job's, before the plugins'."""
    result = result or {}
    interfaces = result.get("interfaces") or []
    name, address, address_ipv6 = "", "", ""
    for one in result.get("ips") or []:
        index = one.get("interface")
        where = interfaces[index] if isinstance(index, int) and 0 <= index < len(interfaces) else {}
        # The index is optional, and Calico gives none.
        if where and not where.get("sandbox"):
            continue
        found = ipaddress.ip_interface(one["address"]).ip
        name = name or str(where.get("name", ""))
        if found.version == 4:
            address = address or str(found)
        else:
            address_ipv6 = address_ipv6 or str(found)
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
