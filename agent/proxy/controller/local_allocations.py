"""Track the allocations on this node that have their own network namespace, for the proxy.

The network hook registers an allocation before its first task starts, so its upstreams are listening by then.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
from collections.abc import Collection, Iterator

import msgspec

from nomadpy.agent import task_env
from nomadpy.agent.proxy.table import ExposedPath, Resident, Upstream
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.service import Service
from nomadpy.models.nodes.proxy import REDIRECTED_PREFIX
from nomadpy.pki.workload import job_identity
from nomadpy.runtime import logs
from nomadpy.runtime.event_loop.notifier import ChangeNotifier

log = logs.get(__name__)

SERVED_S = 10.0
"""How long the start of an allocation waits for its upstreams."""
LOCAL = "127.0.0.1"
SPARE_PORTS = range(63000, 65536)
"""For redirected upstreams; above the ports that Linux gives to outgoing connections."""
_REDIRECTED = re.compile(re.escape(REDIRECTED_PREFIX) + r"[0-9]{1,3}\.[0-9]{1,3}")


class Residents:
    """The allocations that have their own network. The agent creates one instance."""

    def __init__(self, region: str, alloc_dir: str, *, names: bool = False) -> None:
        """alloc_dir: where the folders of tasks are, in which their certificates are. names: whether the proxy answers names of services."""
        self.names = names
        self._region = region
        self._alloc_dir = alloc_dir
        self._known: dict[str, Resident] = {}
        self._guarded: dict[str, str] = {}
        self._served: frozenset[str] = frozenset()
        self._names_at: frozenset[str] = frozenset()
        self._names_inside: frozenset[str] = frozenset()
        self._progress = ChangeNotifier()
        self._containers_served = False
        self.containers = False
        """Whether a container outside these networks has used the DNS server since the agent started."""
        self.changes = ChangeNotifier()

    def all(self) -> list[Resident]:
        """All of them, in the order of their ids."""
        return [self._known[alloc_id] for alloc_id in sorted(self._known)]

    def inside_of(self, address: str) -> str:
        """The network namespace from which alone an address is reached; "" for any other address."""
        return self._guarded.get(address, "")

    async def join(
        self, alloc: Allocation, inside: str, addresses: list[str], gateway: str = ""
    ) -> None:
        """An allocation has its network. Returns when its upstreams are open, or have taken too long. gateway: see Resident."""
        tasks = task_env.group_of(alloc).tasks or ()
        secrets = [f"{self._alloc_dir}/{alloc.id}/{task.name}" for task in tasks]
        found = resident_of(alloc, self._region, inside, addresses, secrets)
        found = msgspec.structs.replace(
            found, gateway=gateway, made=await asyncio.to_thread(_number, inside)
        )
        if guarded_ports(alloc):
            self._guarded.update(dict.fromkeys(addresses, inside))
        if self._known.get(alloc.id) != found:
            self._known[alloc.id] = found
            self._served -= {alloc.id}
            self.changes.beat()
        if (found.upstreams or found.transparent) and not await self._is_served(alloc.id):
            log.warning("allocation upstreams are not listening yet", alloc_id=alloc.id)

    async def until_names(self, alloc_id: str) -> None:
        """Return when `name_server` can be asked for an allocation, or that has taken too long."""
        if self.names and not await self._is_served(alloc_id):
            log.warning("service DNS is not ready yet", alloc_id=alloc_id)

    def want_names_for_containers(self) -> None:
        """Serve DNS even while no allocation has a network of its own."""
        if not self.containers:
            self.containers = True
            self.changes.beat()

    async def until_names_for_containers(self) -> None:
        """Like `until_names`, for a container outside these networks."""
        self.want_names_for_containers()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SERVED_S):
                while not self._containers_served:
                    await self._progress.upcoming.wait()

    def redirected_name_servers(self, inside: str) -> list[str]:
        """Return the IPv4 addresses that a network's own DNS listener stands in for; none unless it has one."""
        served = self._names_at if inside in self._names_inside else ()
        return sorted(one for one in served if "." in one and not one.startswith("127."))

    def name_server(self, gateways: Collection[str]) -> str:
        """The first gateway of a network that serves DNS; "" if there is none."""
        return next((one for one in gateways if one in self._names_at), "")

    async def _is_served(self, alloc_id: str) -> bool:
        """Wait until the proxy knows the allocation; whether it does in time."""
        try:
            async with asyncio.timeout(SERVED_S):
                while alloc_id not in self._served:
                    await self._progress.upcoming.wait()
        except TimeoutError:
            return False
        return True

    def leave(self, alloc_id: str) -> None:
        """Its network is about to go."""
        gone = self._known.pop(alloc_id, None)
        if gone is not None:
            for address in gone.addresses:
                self._guarded.pop(address, None)
            self.changes.beat()

    def served(
        self,
        residents: Collection[Resident],
        names_at: Collection[str],
        names_inside: Collection[str] = (),
        *,
        has_names: bool = False,
    ) -> None:
        """Record what the proxy now serves. names_at, names_inside: see Status. has_names: whether its DNS server is enabled."""
        self._containers_served = has_names
        self._names_inside = frozenset(names_inside)
        self._names_at = frozenset(names_at)
        self._served = frozenset(one.alloc_id for one in residents if self._is(one))
        self._progress.beat()

    def _is(self, resident: Resident) -> bool:
        return self._known.get(resident.alloc_id) == resident


def _number(namespace: str) -> int:
    try:
        return os.stat(namespace).st_ino
    except OSError:
        return 0


# -- pure -------------------------------------------------------------------------------------------------


def resident_of(
    alloc: Allocation, region: str, inside: str, addresses: list[str], secrets: list[str]
) -> Resident:
    """What the proxy needs to know of an allocation."""
    services = list(_services(alloc))
    return Resident(
        alloc_id=alloc.id,
        identity=job_identity(region, alloc.namespace, alloc.job_id),
        inside=inside,
        addresses=addresses,
        ports={
            service.name: port
            for task, service in services
            if service.meshed and (port := _port(alloc, task, service.port_label))
        },
        mapped_ports={
            f"{port.host_ip}:{port.value}": port.to if port.to > 0 else port.value
            for port in task_env.ports_of(alloc, "")
        },
        secrets=secrets,
        upstreams=[listener for _, listener in _upstreams(alloc)],
        transparent=is_transparent(alloc),
        exposed=[
            ExposedPath(path=one.path, port=port, target=one.local_path_port)
            for task, service in services
            for one in service.exposed_paths
            # Where the ports are the same, the task serves the path itself.
            if (port := _port(alloc, task, one.listener_port)) not in (0, one.local_path_port)
        ],
        namespace=alloc.namespace,
        job=(alloc.job.parent_id if alloc.job is not None else "") or alloc.job_id,
        group=alloc.task_group,
        tasks=[task.name for task in task_env.group_of(alloc).tasks or ()],
    )


def is_transparent(alloc: Allocation) -> bool:
    """Whether one of its services has a transparent proxy."""
    return any(service.transparent_proxy is not None for _, service in _services(alloc))


def redirects(alloc: Allocation) -> list[tuple[str, int, int]]:
    """Address, the port that tasks connect to and the port at which the proxy listens, where the two differ."""
    return [(one.address, port, one.port) for port, one in _upstreams(alloc) if port != one.port]


def _upstreams(alloc: Allocation) -> Iterator[tuple[int, Upstream]]:
    """The port that tasks connect to, and the listener behind it.

    A listener at port 80 of any address keeps tasks from listening at port 80 of all addresses. A redirected one does not.
    """
    spare = iter(SPARE_PORTS)
    for _, service in _services(alloc):
        for one in service.upstreams:
            address = one.local_bind_address or LOCAL
            redirected = _REDIRECTED.fullmatch(address)
            listener = Upstream(
                address=address,
                port=next(spare, one.local_bind_port) if redirected else one.local_bind_port,
                namespace=one.destination_namespace or alloc.namespace,
                service=one.destination_name,
            )
            yield one.local_bind_port, listener


def guarded_ports(alloc: Allocation) -> list[tuple[str, int]]:
    """Protocols and ports inside that only the node's proxy may reach: those of services that choose who may connect."""
    return [
        (service.proxy.protocol or "tcp", port)
        for task, service in _services(alloc)
        if service.proxy is not None
        and service.proxy.allow is not None
        and (port := _port(alloc, task, service.port_label))
    ]


def upstream_variables(alloc: Allocation) -> dict[str, str]:
    """NOMAD_UPSTREAM_ADDR_x, NOMAD_UPSTREAM_IP_x and NOMAD_UPSTREAM_PORT_x of each upstream."""
    found = {}
    for _, service in _services(alloc):
        for one in service.upstreams:
            name = task_env.variable_part(one.destination_name)
            address, port = one.local_bind_address or LOCAL, str(one.local_bind_port)
            found[f"NOMAD_UPSTREAM_ADDR_{name}"] = f"{address}:{port}"
            found[f"NOMAD_UPSTREAM_IP_{name}"] = address
            found[f"NOMAD_UPSTREAM_PORT_{name}"] = port
    return found


def _services(alloc: Allocation) -> Iterator[tuple[str, Service]]:
    group = task_env.group_of(alloc)
    for service in group.services or ():
        yield "", service
    for task in group.tasks or ():
        for service in task.services or ():
            yield task.name, service


def _port(alloc: Allocation, task: str, label: str) -> int:
    """A label or a number as the port inside; 0 for neither."""
    for port in task_env.ports_of(alloc, task):
        if label and port.label == label:
            return port.to if port.to > 0 else port.value
    return int(label) if label.isascii() and label.isdigit() else 0
