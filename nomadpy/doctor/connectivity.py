"""Send real packets from a client and its running tasks: to the node's DNS server, and to other nodes.

Probes use the network namespaces of existing tasks, so they meet the same rules as the tasks and change nothing on the host.
"""

import contextlib
import ipaddress
import itertools
import json
import os
import socket
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import psutil

from nomadpy.agent.drivers.shutdown import running_tasks
from nomadpy.agent.host_firewall.access import DOCKER_BRIDGE, MANAGE
from nomadpy.agent.overlay.host import OverlayError, routes, run
from nomadpy.agent.overlay.membership import BRIDGE
from nomadpy.config.addresses import is_loopback, split_host_port
from nomadpy.config.interfaces import HostNetwork
from nomadpy.doctor import packets
from nomadpy.doctor.cluster import Get
from nomadpy.doctor.findings import Finding
from nomadpy.doctor.firewall import TUNNEL_PORTS
from nomadpy.doctor.network import server_addresses
from nomadpy.doctor.packets import HOST
from nomadpy.models.network.overlay import gateway_of
from nomadpy.models.nodes.proxy import PEER_ATTRIBUTE
from nomadpy.runtime.errors import ConfigError

MAX_NODES = 10
MAX_TASKS = 3
"""Per bridge. One success is enough, because a job's network policy may block its own task."""
_MAX_POLICY_CHECKS = 10
"""Per node, in the search for two tasks that may connect."""
_MAX_ERRORS = 4
_AGENT_RULES = (
    f'The agent allows this in the host firewall while it runs, unless "{MANAGE}" is "false". '
    "Look for a firewall rule that denies it explicitly"
)


class _Target(NamedTuple):
    """probe: takes a network namespace; see packets.py."""

    label: str
    probe: Callable[[str], str]
    is_tunnel: bool = False


class _Nodes(NamedTuple):
    """The nodes on this host, and some ready ones on other hosts."""

    local: list[Any]
    peers: list[Any]


class _TaskPath(NamedTuple):
    """attempts: source namespaces with destination addresses. One success is enough, because a task may have just exited."""

    label: str
    attempts: list[tuple[str, str]]

    def probe(self) -> str:
        error = ""
        for namespace, address in self.attempts[:MAX_TASKS]:
            if not (error := packets.ping(namespace, address)):
                return ""
        return f"{self.label} ({error})"


class _Bridge(NamedTuple):
    name: str
    gateway: str
    namespaces: list[str]

    def probe(self, target: _Target) -> str:
        error = ""
        for namespace in self.namespaces:
            if not (error := target.probe(namespace)):
                return ""
        return f"{target.label} from {self.name} ({error})"


def check_connectivity(host: HostNetwork, get: Get | None) -> list[Finding]:
    """get: queries the cluster for its nodes. Without it, only the configured servers and tunnel peers are probed."""
    if not host.config.client.enabled:
        return []
    if os.geteuid() != 0:
        return [Finding("packets", "skip", "Cannot send test packets", "Run this as root.")]
    bridges = _task_bridges(host)
    nodes = _list_nodes(host, get)
    targets = [
        *(_node_targets(host, get, nodes.peers) or _server_targets(host)),
        *_tunnel_targets(),
    ]
    with ThreadPoolExecutor(32) as pool:
        errors = list(pool.map(lambda target: target.probe(HOST), targets))
        results = list(zip(targets, errors, strict=True))
        return [
            _check_dns(bridges, pool),
            *_check_nodes(results),
            *_check_tasks(bridges, [target for target, error in results if not error], pool),
            *check_routes(),
            *_check_forwarding(list(_task_paths(host, get, nodes)), pool),
        ]


def _check_dns(bridges: Sequence[_Bridge], pool: ThreadPoolExecutor) -> Finding:
    if not bridges:
        message = "No task is running on a bridge, so no packets were sent from tasks"
        return Finding("task-dns", "skip", message, "Run this again while a job is running here.")
    served = [bridge for bridge in bridges if not packets.query_dns(HOST, bridge.gateway)]
    if not served:
        fix = 'If tasks need service names, check the "dns.enabled" option and the agent\'s log.'
        return Finding("task-dns", "skip", "The node serves no DNS on its tasks' bridges", fix)
    servers = [_Target(b.gateway, partial(packets.query_dns, address=b.gateway)) for b in served]
    if errors := list(filter(None, pool.map(_Bridge.probe, served, servers))):
        message = f"Tasks cannot reach the node's DNS server: {_summary(errors)}"
        return Finding("task-dns", "fail", message, f"{_AGENT_RULES}.")
    return Finding("task-dns", "ok", f"The node's DNS server answers tasks on {_names(served)}")


def _check_nodes(results: Sequence[tuple[_Target, str]]) -> Iterator[Finding]:
    if errors := [f"{target.label} ({error})" for target, error in results if error]:
        fix = (
            "Run `nomadpy doctor` on both hosts for the commands that open their firewalls. "
            "If it prints none, check the rules' source addresses and any cloud firewall or NAT."
        )
        yield Finding("node-to-node", "warn", f"Cannot reach {_summary(errors)}", fix)
    elif results:
        labels = [target.label for target, _ in results]
        yield Finding("node-to-node", "ok", f"Reached {_summary(labels)}")


def _check_tasks(
    bridges: Sequence[_Bridge], reachable: Sequence[_Target], pool: ThreadPoolExecutor
) -> Iterator[Finding]:
    """Probe only what the host itself reaches, so that a failure points to this node's forwarding."""
    probes = [
        (bridge, pool.submit(bridge.probe, target))
        for bridge in bridges
        for target in reachable
        # Network policy keeps tasks away from other nodes' tunnel addresses.
        if not target.is_tunnel
    ]
    if failed := {error: bridge.name for bridge, probe in probes if (error := probe.result())}:
        fix = f"{_AGENT_RULES}, and for `egress` in the jobs' network policies."
        if DOCKER_BRIDGE in failed.values():
            fix += (
                " If a firewall reload flushed Docker's own rules, run `systemctl restart docker`."
            )
        yield Finding("task-to-node", "warn", f"Tasks cannot reach {_summary(list(failed))}", fix)
    elif probes:
        names = _names([bridge for bridge, _ in probes])
        yield Finding("task-to-node", "ok", f"Tasks on {names} reach other nodes")


def check_routes() -> Iterator[Finding]:
    """Report a route that takes precedence over the cluster network's, as those in Tailscale's table do."""
    own = [(name, subnet) for name, subnet in routes() if name in (BRIDGE, *TUNNEL_PORTS)]
    for name, subnet in own[: MAX_NODES + 1]:
        try:
            [route] = json.loads(
                run("ip", "-json", "route", "get", str(subnet.network_address + 2))
            )
            if route["dev"] == name:
                continue
            reason = f"routing table {route.get('table', 'main')} sends it to {route['dev']}"
        except OverlayError as error:
            reason = error.message
        fix = "Remove the overlapping route, which a VPN may have added, or choose a free range with `nomadpy network enable -cidr`."
        yield Finding("network", "warn", f"Traffic for {subnet} bypasses {name}: {reason}", fix)
        return


def _check_forwarding(paths: Sequence[_TaskPath], pool: ThreadPoolExecutor) -> Iterator[Finding]:
    """Unlike a ping between the tunnel's ends, these packets pass the hosts' forward rules."""
    if errors := list(filter(None, pool.map(_TaskPath.probe, paths))):
        message = f"The cluster network does not deliver packets {_summary(errors)}"
        fix = f"{_AGENT_RULES}, in the forward chains of both hosts."
        yield Finding("network-path", "warn", message, fix)
    elif paths:
        labels = [path.label for path in paths]
        yield Finding("network-path", "ok", f"Delivered packets {_summary(labels)}")
    elif _tunnel_targets():
        message = "Found no task on another node to send packets to"
        fix = "Run this again while a job is running there, with a token that can read it."
        yield Finding("network-path", "skip", message, fix)


def _task_paths(host: HostNetwork, get: Get | None, nodes: _Nodes) -> Iterator[_TaskPath]:
    """Yield the paths to each peer's tasks: from the host, and from a task that network policy lets through."""
    subnets = [subnet for name, subnet in routes() if name in TUNNEL_PORTS]
    if not subnets:
        return
    alloc_dir = host.config.client.alloc_dir
    namespaces = {
        directory.name: f"/proc/{task.pid}/ns/net"
        for directory in Path(alloc_dir).glob("*")
        for _, task in running_tasks(alloc_dir, directory.name)
    }
    own = (alloc for node in nodes.local for alloc in _running(get, node))
    local = [alloc for alloc in own if alloc["ID"] in namespaces]
    for peer in nodes.peers:
        remote = {
            address: alloc
            for alloc in _running(get, peer)
            if (address := (alloc.get("NetworkStatus") or {}).get("Address"))
            and any(ipaddress.ip_address(address) in subnet for subnet in subnets)
        }
        destination = f"to tasks on {peer['Name']}"
        if remote:
            yield _TaskPath(f"from the host {destination}", [(HOST, address) for address in remote])
        # The tasks of one job are the most likely to be allowed, and then those of one namespace.
        pairs = sorted(
            ([alloc[key] != other[key] for key in ("Namespace", "JobID")], alloc["ID"], address)
            for alloc in local
            for address, other in remote.items()
        )
        allowed = (
            (namespaces[alloc_id], address)
            for _, alloc_id, address in pairs[:_MAX_POLICY_CHECKS]
            if (_fetch(get, f"/v1/network/check?from={alloc_id}&to={address}") or {}).get("Allowed")
        )
        if attempts := list(itertools.islice(allowed, MAX_TASKS)):
            yield _TaskPath(f"from tasks {destination}", attempts)


def _task_bridges(host: HostNetwork) -> list[_Bridge]:
    """Return the bridges that have running tasks of this agent."""
    client = host.config.client
    by_gateway: dict[str, dict[int, str]] = {}
    for _, task in running_tasks(client.alloc_dir):
        namespace = f"/proc/{task.pid}/ns/net"
        with contextlib.suppress(OSError):  # The task may have exited.
            inode = os.stat(namespace).st_ino
            by_gateway.setdefault(_default_gateway(task.pid), {})[inode] = namespace
    addresses = psutil.net_if_addrs()
    return [
        _Bridge(name, entry.address, list(by_gateway[entry.address].values())[:MAX_TASKS])
        for name in (BRIDGE, client.bridge_network_name, DOCKER_BRIDGE)
        for entry in addresses.get(name, ())
        if entry.address in by_gateway
    ]


def _default_gateway(pid: int) -> str:
    for line in Path(f"/proc/{pid}/net/route").read_text(errors="replace").split("\n"):
        match line.split("\t"):
            case [_, "00000000", gateway, _, _, _, _, mask, *_] if mask == "00000000":
                return socket.inet_ntoa(int(gateway, 16).to_bytes(4, sys.byteorder))
    return ""


def _running(get: Get | None, node: Any) -> list[Any]:
    allocs = _fetch(get, f"/v1/node/{node['ID']}/allocations") or ()
    return [alloc for alloc in allocs if alloc["ClientStatus"] == "running"]


def _list_nodes(host: HostNetwork, get: Get | None) -> _Nodes:
    nodes = _fetch(get, "/v1/nodes") or []
    local = [node for node in nodes if not _is_remote(host, node["Address"])]
    if not local:
        # The API belongs to another cluster, or the token cannot list nodes.
        return _Nodes([], [])
    peers = [node for node in nodes if node["Status"] == "ready" and node not in local]
    return _Nodes(local[:MAX_NODES], peers[:MAX_NODES])


def _node_targets(host: HostNetwork, get: Get | None, peers: Sequence[Any]) -> list[_Target]:
    targets = []
    for stub in peers:
        if node := _fetch(get, f"/v1/node/{stub['ID']}"):
            targets.append(_tcp_target(node["Name"], *split_host_port(node["HTTPAddr"])))
            address, proxy_port = split_host_port(node["Attributes"].get(PEER_ATTRIBUTE, ""))
            if _is_remote(host, address):
                # The proxy listens only on demand, and one dynamic port stands for the range.
                targets += [
                    _tcp_target(node["Name"], address, port, needs_listener=False)
                    for port in (proxy_port, node["NodeResources"]["MaxDynamicPort"])
                ]
    return targets


def _server_targets(host: HostNetwork) -> list[_Target]:
    servers = [server for server in server_addresses(host.config) if _is_remote(host, server[0])]
    return [_tcp_target(address, address, port) for address, port in servers[:MAX_NODES]]


def _tunnel_targets() -> list[_Target]:
    peers = [(name, gateway_of(str(subnet))) for name, subnet in routes() if name in TUNNEL_PORTS]
    return [
        _Target(
            f"{gateway} through the tunnel on UDP {TUNNEL_PORTS[name]}",
            partial(packets.ping, address=gateway),
            is_tunnel=True,
        )
        for name, gateway in peers[:MAX_NODES]
    ]


def _tcp_target(name: str, address: str, port: int, *, needs_listener: bool = True) -> _Target:
    probe = partial(packets.connect, address=address, port=port, needs_listener=needs_listener)
    return _Target(f"{name} on TCP {port}", probe)


def _is_remote(host: HostNetwork, address: str) -> bool:
    with contextlib.suppress(ValueError):
        if ipaddress.ip_address(address).is_link_local:
            return False
    local_ips = {ip for addresses in host.interfaces.values() for ip in addresses}
    with contextlib.suppress(ConfigError):
        local_ips.add(split_host_port(host.advertise("http"))[0])
    return bool(address) and not is_loopback(address) and address not in local_ips


def _fetch(get: Get | None, path: str) -> Any:
    """Return None on an error status, which the cluster checks report."""
    response = get(path) if get else None
    return json.loads(response.body) if response and response.status == 200 else None


def _names(bridges: Sequence[_Bridge]) -> str:
    return " and ".join(dict.fromkeys(bridge.name for bridge in bridges))


def _summary(items: Sequence[str]) -> str:
    omitted = len(items) - _MAX_ERRORS
    return ", ".join(items[:_MAX_ERRORS]) + (f" and {omitted} more" if omitted > 0 else "")
