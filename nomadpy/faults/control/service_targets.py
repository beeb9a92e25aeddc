"""Find the network namespaces and cgroups that a service fault acts on. Those of the host are never among them."""

import contextlib
import os
import re
from typing import TYPE_CHECKING, NamedTuple

from nomadpy.agent.network.hook import HOST_MODES, wanted_network
from nomadpy.agent.proxy.controller import local_allocations
from nomadpy.agent.proxy.sockets import transparent
from nomadpy.agent.proxy.table import ANYWHERE
from nomadpy.agent.volumes.capture import freezer
from nomadpy.faults.control.preflight import may_change_network
from nomadpy.faults.injector.instructions import Link
from nomadpy.faults.injector.iptables_rules import program_for
from nomadpy.faults.injector.traffic import Traffic
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls.service_faults import FaultDestination, ServiceFaultOrder
from nomadpy.runtime.errors import InvalidRequestError

if TYPE_CHECKING:
    from nomadpy.agent.runner.alloc_runner import AllocRunner
    from nomadpy.agent.runner.task_runner import TaskRunner


class Target(NamedTuple):
    """A network namespace, or a cgroup's freezer control. The inode changes when a restart creates a new one."""

    alloc_id: str
    path: str
    inode: int

    def is_current(self) -> bool:
        """Whether the path still leads to this object."""
        return inode_of(self.path) == self.inode


def inode_of(path: str) -> int:
    """Return a file's inode, or 0 if it is gone."""
    with contextlib.suppress(OSError):
        return os.stat(path).st_ino
    return 0


async def targets_of(kind: str, runner: AllocRunner) -> list[Target]:
    """Return what exists now. Raises InvalidRequestError if the allocation cannot have the fault."""
    if kind == "kill":
        return []
    if kind == "freeze":
        # A task that is being stopped must thaw to handle its signal.
        paths = [_freezer_of(task) for task in runner.tasks.values() if task.is_steady]
    elif not may_change_network() or not program_for(Link()):
        raise InvalidRequestError(f"{kind} requires iptables, and an agent that runs as root")
    else:
        paths = [await _namespace_of(task) for task in runner.tasks.values()]
    targets = [Target(runner.alloc.id, path, inode_of(path)) for path in dict.fromkeys(paths)]
    return [target for target in targets if target.inode]


def traffic_of(order: ServiceFaultOrder, alloc: Allocation) -> Traffic:
    """Return the allocation's traffic that a network fault applies to. Pure."""
    destination = _other_groups(order, alloc) if order.members else order.destination
    is_link = bool(order.stored.status.caller or order.members)
    alloc = local_allocations.with_resolved_services(alloc, {})
    resident = local_allocations.resident_of(alloc, "", "", [], [])
    dialed = {listener: port for _, port, listener in local_allocations.redirects(alloc)}
    peers = [
        (
            local_allocations.LOCAL if upstream.address in ANYWHERE else upstream.address,
            dialed.get(upstream.port, upstream.port),
        )
        for upstream in resident.upstreams
        if not is_link
        or (upstream.namespace == alloc.namespace and upstream.service in destination.services)
    ]
    if not is_link and (port := order.stored.status.port):
        mesh_ports = tuple(own for own in resident.ports.values() if own == port)
        return Traffic(external=True, local_port=port, mesh_ports=mesh_ports)
    if not is_link:
        return Traffic(external=True, peers=tuple(peers), mesh_ports=tuple(resident.ports.values()))
    if resident.transparent:
        peers += [(transparent.preferred_address(name), 0) for name in destination.services]
    return Traffic(
        peers=(*peers, *destination.endpoints),
        gateway_ports=destination.proxy_ports,
        names=destination.names,
    )


def _other_groups(order: ServiceFaultOrder, alloc: Allocation) -> FaultDestination:
    others: list[FaultDestination] = []
    for group, destinations in zip(order.stored.groups, order.members, strict=True):
        if not any(member.covers(alloc) for member in group):
            others += destinations
    return FaultDestination(
        endpoints=tuple(endpoint for other in others for endpoint in other.endpoints),
        proxy_ports=tuple(port for other in others for port in other.proxy_ports),
        services=tuple(name for other in others for name in other.services),
    )


def _freezer_of(task: TaskRunner) -> str:
    cgroups = task.cgroups()
    control = freezer.control_of(cgroups)
    # The cgroups of a task that has just exited are gone.
    if not control and all(map(os.path.exists, cgroups)):
        raise InvalidRequestError(
            f'task "{task.name}" has no cgroup that the agent can freeze; run the agent as root'
        )
    return control


async def _namespace_of(runner: TaskRunner) -> str:
    """Return the path of a task's network namespace, or "" if it has none now."""
    task, network = runner.hooked.task, wanted_network(runner.hooked.alloc)
    is_container = task.driver in ("docker", "podman")
    mode = str((task.config or {}).get("network_mode") or "") if is_container else ""
    if not mode and network is not None and network.mode not in HOST_MODES:
        return shared.namespace if (shared := runner.hooked.alloc_network) else ""
    # Modes such as container:NAME join a network that may belong to someone else.
    if is_container and mode != "host" and re.fullmatch(r"[\w.-]*", mode):
        pids = await runner.hooked.process_ids() if runner.is_running else []
        path = f"/proc/{min(pids)}/ns/net" if pids else ""
        if inode_of(path) != inode_of("/proc/self/ns/net"):
            return path
    raise InvalidRequestError(
        f'task "{task.name}" shares the network of its host or of another container; '
        'use network { mode = "bridge" }, or inject the fault into a caller\'s link to it'
    )
