"""Track the allocations on this node that have their own network namespace, for the proxy.

The network hook registers an allocation before its first task starts, so its upstreams are listening by then.
"""

import asyncio
import contextlib
import os
import re
from collections.abc import Collection, Iterator, Mapping

import msgspec

from nomadpy.agent import task_env
from nomadpy.agent.proxy.table import ANYWHERE, ExposedPath, RelayedPort, Resident, Upstream
from nomadpy.jobspec.connect_variables import resolved_service
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.service import Service
from nomadpy.models.jobs.stack_meta import is_converted
from nomadpy.models.jobs.task import Task
from nomadpy.models.network.service_tags import IPV6_PORTS_KEY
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
        """alloc_dir: the root of the task directories, which hold their certificates. names: whether the proxy serves DNS."""
        self.names = names
        self._region = region
        self._alloc_dir = alloc_dir
        self._known: dict[str, Resident] = {}
        self._guarded: dict[str, str] = {}
        self._relayed: dict[str, list[RelayedPort]] = {}
        self._served: frozenset[str] = frozenset()
        self._dns_addresses: frozenset[str] = frozenset()
        self._dns_namespaces: frozenset[str] = frozenset()
        self._progress = ChangeNotifier()
        self._containers_served = False
        self.containers = False
        """Whether a container outside these networks has used the DNS server since the agent started."""
        self.changes = ChangeNotifier()

    def all(self) -> list[Resident]:
        """Return all residents, sorted by ID."""
        return [self._known[alloc_id] for alloc_id in sorted(self._known)]

    def relayed(self) -> list[RelayedPort]:
        """Return the mapped ports that the proxy serves over IPv6."""
        return [port for alloc_id in sorted(self._relayed) for port in self._relayed[alloc_id]]

    def relay(self, alloc_id: str, ports: list[RelayedPort]) -> None:
        """Have the proxy serve an allocation's mapped ports over IPv6 until it leaves."""
        if ports != self._relayed.get(alloc_id, []):
            self._relayed[alloc_id] = ports
            self.changes.beat()

    def inside_of(self, address: str) -> str:
        """Return the only network namespace that can reach an address, or "" if it is not restricted to one."""
        return self._guarded.get(address, "")

    async def join(
        self, alloc: Allocation, inside: str, addresses: list[str], gateway: str = ""
    ) -> None:
        """Register an allocation's network, and wait until its upstreams are open or time out. gateway: see Resident."""
        tasks = task_env.group_of(alloc).tasks or ()
        secrets = [f"{self._alloc_dir}/{alloc.id}/{task.name}" for task in tasks]
        resident = resident_of(alloc, self._region, inside, addresses, secrets)
        resident = msgspec.structs.replace(
            resident, gateway=gateway, made=await asyncio.to_thread(_number, inside)
        )
        if guarded_ports(alloc):
            self._guarded.update(dict.fromkeys(addresses, inside))
        if self._known.get(alloc.id) != resident:
            self._known[alloc.id] = resident
            self._served -= {alloc.id}
            self.changes.beat()
        if (resident.upstreams or resident.transparent) and not await self._is_served(alloc.id):
            log.warning("allocation upstreams are not listening yet", alloc_id=alloc.id)

    async def until_names(self, alloc_id: str) -> None:
        """Wait, with a timeout, until `name_server` is valid for an allocation."""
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
        served = self._dns_addresses if inside in self._dns_namespaces else ()
        return sorted(ip for ip in served if "." in ip and not ip.startswith("127."))

    def name_server(self, gateways: Collection[str]) -> str:
        """The first gateway of a network that serves DNS; "" if there is none."""
        return next((gateway for gateway in gateways if gateway in self._dns_addresses), "")

    async def _is_served(self, alloc_id: str) -> bool:
        """Wait until the proxy knows the allocation. Returns False on timeout."""
        try:
            async with asyncio.timeout(SERVED_S):
                while alloc_id not in self._served:
                    await self._progress.upcoming.wait()
        except TimeoutError:
            return False
        return True

    def leave(self, alloc_id: str) -> None:
        """Deregister an allocation before its network is removed."""
        self._relayed.pop(alloc_id, None)
        removed = self._known.pop(alloc_id, None)
        if removed is not None:
            for address in removed.addresses:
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
        self._dns_namespaces = frozenset(names_inside)
        self._dns_addresses = frozenset(names_at)
        self._served = frozenset(
            resident.alloc_id for resident in residents if self._is_current(resident)
        )
        self._progress.beat()

    def _is_current(self, resident: Resident) -> bool:
        return self._known.get(resident.alloc_id) == resident


def _number(namespace: str) -> int:
    try:
        return os.stat(namespace).st_ino
    except OSError:
        return 0


# -- pure -------------------------------------------------------------------------------------------------


def with_resolved_services(alloc: Allocation, on_node: Mapping[str, str]) -> Allocation:
    """Resolve `${...}` in the services, as the functions below expect. on_node: from `task_env.names_of`."""
    job, group, replace = alloc.job, task_env.group_of(alloc), msgspec.structs.replace
    assert job is not None

    def services(task: Task | None) -> list[Service]:
        blocks = (task or group).services or ()
        return [resolved_service(job, group, task, block, on_node) for block in blocks]

    tasks = [replace(task, services=services(task)) for task in group.tasks or ()]
    groups = [replace(group, services=services(None), tasks=tasks)]
    return replace(alloc, job=replace(job, task_groups=groups))


def resident_of(
    alloc: Allocation, region: str, inside: str, addresses: list[str], secrets: list[str]
) -> Resident:
    """Describe an allocation for the proxy."""
    services = list(_services(alloc))
    meta = (alloc.job.meta if alloc.job else None) or {}
    return Resident(
        alloc_id=alloc.id,
        identity=job_identity(region, alloc.namespace, alloc.job_id),
        inside=inside,
        addresses=addresses,
        ports={
            service.name: port
            for task, service in services
            if service.meshed
            and (port := service.local_port or _port(alloc, task, service.port_label))
        },
        service_loopbacks={
            service.name: service.local_address for _, service in services if service.local_address
        },
        mapped_ports={
            f"{port.host_ip}:{port.value}": port.to if port.to > 0 else port.value
            for port in task_env.ports_of(alloc, "")
        },
        secrets=secrets,
        upstreams=[listener for _, listener in _upstreams(alloc)],
        transparent=is_transparent(alloc),
        exposed=[
            ExposedPath(path=exposed.path, port=port, target=exposed.local_path_port)
            for task, service in services
            for exposed in service.exposed_paths
            # Where the ports are the same, the task serves the path itself.
            if (port := _port(alloc, task, exposed.listener_port))
            not in (0, exposed.local_path_port)
        ],
        namespace=alloc.namespace,
        job=(alloc.job.parent_id if alloc.job is not None else "") or alloc.job_id,
        group=alloc.task_group,
        stack=(owning_stack(alloc.job) or "") if is_converted(meta) else "",
        tasks=[task.name for task in task_env.group_of(alloc).tasks or ()],
    )


def relayed_ports(
    alloc: Allocation, addresses: Collection[str], *, any_address: bool
) -> list[RelayedPort]:
    """Return the mapped ports that must respond over IPv6 although the allocation has only an IPv4 address.

    Those are the ports that were assigned an IPv6 address, and those that the group lists. The others stay closed,
    because a host behind NAT usually has a public IPv6 address. any_address: see NetworkSettings.
    """
    if not addresses or any(":" in address for address in addresses):
        return []
    listed = (task_env.group_of(alloc).meta or {}).get(IPV6_PORTS_KEY, "").split()
    return [
        RelayedPort(
            address=ANYWHERE[1] if any_address else port.host_ip,
            port=port.value,
            alloc_id=alloc.id,
            target_address=next(iter(addresses)),
            target_port=port.to if port.to > 0 else port.value,
        )
        for port in task_env.ports_of(alloc, "")
        if ":" in port.host_ip or (any_address and port.label in listed)
    ]


def is_transparent(alloc: Allocation) -> bool:
    """Whether one of its services has a transparent proxy."""
    return any(service.transparent_proxy is not None for _, service in _services(alloc))


def redirects(alloc: Allocation) -> list[tuple[str, int, int]]:
    """Address, the port that tasks connect to and the port at which the proxy listens, where the two differ."""
    return [
        (upstream.address, port, upstream.port)
        for port, upstream in _upstreams(alloc)
        if port != upstream.port
    ]


def _upstreams(alloc: Allocation) -> Iterator[tuple[int, Upstream]]:
    """Yield each port that tasks connect to, with its listener.

    A listener on port 80 of any one address would keep tasks from binding port 80 on all addresses. Redirecting avoids
    that.
    """
    spare = iter(SPARE_PORTS)
    for _, service in _services(alloc):
        for upstream in service.upstreams:
            address = upstream.local_bind_address or LOCAL
            redirected = _REDIRECTED.fullmatch(address)
            listener = Upstream(
                address=address,
                port=next(spare, upstream.local_bind_port)
                if redirected
                else upstream.local_bind_port,
                namespace=upstream.destination_namespace or alloc.namespace,
                service=upstream.destination_name,
            )
            yield upstream.local_bind_port, listener


def guarded_ports(alloc: Allocation) -> list[tuple[str, int]]:
    """Return the (protocol, port) pairs that only the node's proxy may reach, because their services restrict callers."""
    return [
        (service.proxy.protocol or "tcp", port)
        for task, service in _services(alloc)
        if service.proxy is not None and service.proxy.allow is not None
        for port in sorted({service.local_port, _port(alloc, task, service.port_label)} - {0})
    ]


def upstream_variables(alloc: Allocation) -> dict[str, str]:
    """NOMAD_UPSTREAM_ADDR_x, NOMAD_UPSTREAM_IP_x and NOMAD_UPSTREAM_PORT_x of each upstream."""
    env = {}
    for _, service in _services(alloc):
        for upstream in service.upstreams:
            name = task_env.variable_part(upstream.destination_name)
            address, port = upstream.local_bind_address or LOCAL, str(upstream.local_bind_port)
            env[f"NOMAD_UPSTREAM_ADDR_{name}"] = f"{address}:{port}"
            env[f"NOMAD_UPSTREAM_IP_{name}"] = address
            env[f"NOMAD_UPSTREAM_PORT_{name}"] = port
    return env


def _services(alloc: Allocation) -> Iterator[tuple[str, Service]]:
    group = task_env.group_of(alloc)
    for service in group.services or ():
        yield "", service
    for task in group.tasks or ():
        for service in task.services or ():
            yield task.name, service


def _port(alloc: Allocation, task: str, label: str) -> int:
    """Resolve a label or number to the port inside the namespace; 0 if it is neither."""
    for port in task_env.ports_of(alloc, task):
        if label and port.label == label:
            return port.to if port.to > 0 else port.value
    return int(label) if label.isascii() and label.isdigit() else 0
