"""Set up the network that an allocation's tasks share, from the group's `network` block.

| Mode | What the tasks get |
|---|---|
| `host`, none given | the host's network; only the `dns` block has an effect, on containers |
| `none` | a namespace with nothing but a loopback interface |
| `bridge` | a namespace on the node's bridge, in the cluster network if there is one, with the group's ports mapped |
| `cni/NAME` | a namespace connected by the operator's CNI network NAME |
"""

import asyncio
import errno
import os
import socket
from collections.abc import Callable

import msgspec

from nomadpy.agent import task_env
from nomadpy.agent.alloc_dir import name_files
from nomadpy.agent.dns.settings import DOCKER_RESOLVER, INSIDE, PORT
from nomadpy.agent.drivers.base import DriverError, TaskMount
from nomadpy.agent.hooks.base import (
    AllocHook,
    HookedAlloc,
    HookNetwork,
    HookState,
    Prepared,
    SetupError,
)
from nomadpy.agent.network import chains
from nomadpy.agent.network.alloc_networks import (
    AllocNetworks,
    NamespaceError,
    Record,
    addresses,
    gateways,
)
from nomadpy.agent.network.consul_api_hook import uses_port
from nomadpy.agent.network.firewall import Diversion
from nomadpy.agent.network.plugins import PluginError
from nomadpy.agent.network.settings import NetworkSettings
from nomadpy.agent.overlay.host import OverlayError
from nomadpy.agent.overlay.membership import BRIDGE, Member, Membership
from nomadpy.agent.policy.enforcer import PolicyEnforcer
from nomadpy.agent.policy.view import port_of
from nomadpy.agent.proxy.controller.local_allocations import (
    Residents,
    guarded_ports,
    is_transparent,
    redirects,
    relayed_ports,
    upstream_variables,
    with_resolved_services,
)
from nomadpy.agent.proxy.sockets import transparent
from nomadpy.jobspec.interpolate import interpolate, interpolate_value
from nomadpy.jobspec.validation.patterns import valid_hostname
from nomadpy.models.allocations.allocation import Allocation, AllocNetworkStatus
from nomadpy.models.jobs.job import all_services
from nomadpy.models.jobs.resources import NetworkResource, PortMapping
from nomadpy.models.jobs.stack_meta import is_converted
from nomadpy.models.network.service_tags import DNSRR_TAG, PORT_ALIASES_KEY, parse_port_aliases
from nomadpy.models.nodes.host_ports import INGRESS, agent_ports
from nomadpy.models.nodes.node import Node
from nomadpy.runtime import logs
from nomadpy.runtime.event_loop.notifier import ChangeNotifier, wait_at_most
from nomadpy.runtime.event_loop.ticks import until_tick_s

log = logs.get(__name__)

LOOK_S = 30.0
STOP_LIMIT_S = 60.0
JOIN_WAIT_S = 30.0
"""How long an allocation waits for a new node to join the cluster network."""
_CONCURRENT_PLUGINS = min(16, (os.cpu_count() or 1) + 1)
"""Fewer than asyncio's threads, so that a burst of new networks does not delay all other blocking calls."""
HOST_MODES = ("", "host")
HOSTNAME_LENGTH = 64
"""The Linux limit."""


class NetworkHook(AllocHook):
    """The group's `network` block."""

    name = "network"
    limit_s = STOP_LIMIT_S

    def __init__(
        self,
        settings: NetworkSettings,
        networks: AllocNetworks,
        node: Callable[[], Node],
        *,
        region: str,
        residents: Residents | None = None,
        resolves_consul: bool = False,
        consul_port: int = 0,
        membership: Membership | None = None,
        policy: PolicyEnforcer | None = None,
        firewall_reloads: ChangeNotifier | None = None,
    ) -> None:
        """residents: notified of each network, for the node's proxy.

        resolves_consul: whether the node answers `.consul` names. consul_port: an additional port for them, or 0.
        """
        self._resolves_consul = resolves_consul
        self._consul_port = consul_port
        self._membership = membership
        self._policy = policy
        self._firewall_reloads = firewall_reloads or ChangeNotifier()
        self._settings = settings
        self._networks = networks
        self._node = node
        self._region = region
        self._checking = asyncio.Lock()
        self._plugin_slots = asyncio.Semaphore(_CONCURRENT_PLUGINS)
        self._residents = residents or Residents(region, "")

    async def prepare(self, subject: HookedAlloc, state: HookState) -> Prepared:
        """See Hook. An existing network is checked, and repaired if necessary."""
        requested = self._interpolated(subject.alloc)
        if requested is None or (requested.mode in HOST_MODES and requested.dns is None):
            return Prepared()
        try:
            record = await self._existing_network(state) or await self._create_network(
                subject, requested, state
            )
            await self._enforce_policy(record)
            if record.isolated:
                resolved = self._with_resolved_services(subject.alloc)
                await asyncio.to_thread(self._networks.guard, record, guarded_ports(resolved))
                await asyncio.to_thread(self._networks.redirect, record, redirects(resolved))
                if aliases := _port_aliases(subject.alloc):
                    await asyncio.to_thread(self._networks.alias_ports, record, aliases)
                if is_transparent(subject.alloc):
                    virtual = [Diversion(transparent.NETWORK, "tcp", 0, transparent.PORT)]
                    await asyncio.to_thread(self._networks.divert, record, "virtual", virtual)
                namespace = self._networks.namespace(subject.alloc.id)
                gateway = next(iter(gateways(record)), "") if record.bridge else ""
                if record.bridge:
                    relayed = relayed_ports(
                        resolved, addresses(record), any_address=self._settings.any_address
                    )
                    self._residents.relay(subject.alloc.id, relayed)
                await self._residents.join(resolved, namespace, addresses(record), gateway)
                if record.bridge and not record.name_server and not has_servers(requested):
                    await self._residents.until_names(subject.alloc.id)
                    record = await self._with_name_server(record, state)
                if record.bridge:
                    record = await self._divert_dns(subject.alloc, record, state)
            prepared = await asyncio.to_thread(self._describe, subject, requested, record)
        except (PluginError, NamespaceError, OverlayError) as cause:
            raise SetupError(
                f"failed to create network {requested.mode!r}: {cause.message}", recoverable=True
            ) from cause
        except OSError as cause:
            raise SetupError(f"failed to write network files: {cause}", recoverable=True) from cause
        return prepared

    async def run(self, subject: HookedAlloc, state: HookState) -> None:
        """See Hook: the host's firewall and interfaces can be reset at any time, as by a restart of Docker."""
        reloaded = self._firewall_reloads.upcoming
        # The first wait is a whole interval, because the cached rules may be older than this network.
        wait_s = LOOK_S
        while True:
            await wait_at_most(reloaded, wait_s or until_tick_s(LOOK_S))
            wait_s = 0.0
            reloaded = self._firewall_reloads.upcoming
            record = decode(state.saved)
            if record is None or not record.bridge:
                return
            requested = None if record.name_server else self._interpolated(subject.alloc)
            try:
                if requested is not None and not has_servers(requested):
                    # The network did not exist when the tasks started.
                    record = await self._with_name_server(record, state)
                    if record.name_server:
                        await asyncio.to_thread(
                            self._write_resolv_conf, subject.alloc, requested, record
                        )
                if not record.diverts_dns:
                    record = await self._divert_dns(subject.alloc, record, state)
                if not await self._is_whole(record):
                    await self._enforce_policy(await self._repair(record, state))
                    subject.say(
                        "The allocation's network was damaged on the host and has been repaired"
                    )
            except (PluginError, SetupError, OverlayError, OSError) as cause:
                log.warning(
                    "failed to repair allocation network",
                    alloc_id=subject.alloc.id,
                    error=str(cause),
                )

    async def _is_whole(self, record: Record) -> bool:
        """All allocations check at the same tick, and share the first one's reading of the rules."""
        async with self._checking:
            return await asyncio.to_thread(
                lambda: self._networks.is_whole(record, self._networks.rules())
            )

    async def stop(self, subject: HookedAlloc, state: HookState) -> None:
        """See Hook."""
        record = decode(state.saved)
        self._residents.leave(subject.alloc.id)
        if record is not None:
            await self._remove(record)

    async def end_strays(self, alloc_id: str, root: str) -> int:  # noqa: ARG002
        """See EndsStrays. Removes the network of an allocation that the agent has no record of."""
        record = await asyncio.to_thread(self._networks.noted, alloc_id)
        if record is not None:
            try:
                await self._remove(record)
            except (PluginError, NamespaceError) as cause:
                raise DriverError(
                    f"failed to remove the allocation's network: {cause.message}"
                ) from cause
        return 0

    # -- setup -------------------------------------------------------------------------------------

    def _interpolated(self, alloc: Allocation) -> NetworkResource | None:
        """The group's network, with `${...}` resolved in its `dns` block and its CNI arguments."""
        requested = wanted_network(alloc)
        if requested is None:
            return None
        known = task_env.names_of(alloc, self._node(), self._region)
        blocks = {
            name: msgspec.convert(interpolate_value(msgspec.to_builtins(block), known), type(block))
            for name, block in (("dns", requested.dns), ("cni", requested.cni))
            if block is not None
        }
        return msgspec.structs.replace(requested, **blocks)

    def _with_resolved_services(self, alloc: Allocation) -> Allocation:
        return with_resolved_services(alloc, task_env.names_of(alloc, self._node(), self._region))

    async def _existing_network(self, state: HookState) -> Record | None:
        """Return the network that an earlier agent process created, if it still exists. Otherwise, clean up its remains."""
        record = decode(state.saved)
        if record is None:
            return None
        finished = record.chain is None or record.result is not None
        exists = await asyncio.to_thread(self._networks.exists, record)
        if finished and exists:
            return await self._repair(record, state)
        await self._remove(record)
        return None

    async def _remove(self, record: Record) -> None:
        await asyncio.to_thread(self._networks.remove, record)
        if self._policy is not None:
            await self._policy.detach(record.container)

    async def _enforce_policy(self, record: Record) -> None:
        if self._policy is not None and record.bridge == BRIDGE:
            await self._policy.attach(port_of(record), self._networks.namespace(record.container))

    async def _repair(self, record: Record, state: HookState) -> Record:
        repaired = await asyncio.to_thread(self._networks.mend, record)
        await self._save_record(repaired, state)
        return repaired

    async def _create_network(
        self, subject: HookedAlloc, requested: NetworkResource, state: HookState
    ) -> Record:
        """Save each step before the next, so that everything can be undone after an agent crash."""
        alloc = subject.alloc
        member = await self._cluster_network(subject) if requested.mode == "bridge" else None
        if requested.mode == "bridge" and member is None and alloc.job and alloc.job.network_policy:
            raise SetupError(
                "the job has a network_policy, but this node is not in the cluster network: see "
                "`nomadpy network status`"
            )
        former = _former_address(subject, decode(state.saved)) if member else ""
        record = self._record(alloc, requested, member)
        if "portMappings" in record.runtime:
            await asyncio.to_thread(check_free, task_env.ports_of(alloc, ""))
        await self._save_record(record, state)
        await asyncio.to_thread(self._networks.create, record)
        for step in range(self._networks.steps(record)):
            async with self._plugin_slots:
                if former and step == 0:
                    record = await asyncio.to_thread(self._networks.add_at, record, former)
                else:
                    record = await asyncio.to_thread(self._networks.add, record, step)
            await self._save_record(record, state)
        if former and former not in addresses(record):
            subject.say(f"The instance has a new address, because {former} is not available here")
        await asyncio.to_thread(self._networks.expect, record)
        return record

    async def _cluster_network(self, subject: HookedAlloc) -> Member | None:
        """Return the cluster network that a new allocation joins, or None for the local bridge."""
        membership = self._membership
        if membership is None:
            return None
        try:
            async with asyncio.timeout(JOIN_WAIT_S):
                await membership.decided.wait()
            problem = membership.problem
        except TimeoutError:
            problem = "the servers have not assigned the node a subnet yet"
        if problem:
            subject.say(f"Using the node's local bridge instead of the cluster network: {problem}")
        return membership.for_new_allocations

    async def _with_name_server(self, record: Record, state: HookState) -> Record:
        dns_server = self._residents.name_server(gateways(record))
        if dns_server:
            record = msgspec.structs.replace(record, name_server=dns_server)
            await self._save_record(record, state)
        return record

    async def _divert_dns(self, alloc: Allocation, record: Record, state: HookState) -> Record:
        """Send DNS queries to the listener inside the network, which identifies the caller."""
        is_imported = alloc.job is not None and is_converted(alloc.job.meta)
        if not (self._resolves_consul or is_imported or record.diverts_dns):
            return record
        endpoints: list[tuple[str, int]] = []
        if is_imported and self._residents.names:
            endpoints.append((DOCKER_RESOLVER, PORT))
        if self._resolves_consul:
            await self._residents.until_names(alloc.id)
            servers = self._residents.redirected_name_servers(self._networks.namespace(alloc.id))
            if not servers and record.diverts_dns:
                # The proxy outlives the agent, and may not have been queried yet.
                return record
            if not servers:
                endpoints = []  # Without any rule, `run` tries again.
            endpoints += [(server, PORT) for server in servers]
            if servers and self._consul_port and not uses_port(alloc, self._consul_port):
                node_ip = (self._node().attributes or {}).get("unique.network.ip-address", "")
                hosts = dict.fromkeys(ip for ip in (INSIDE[0], node_ip, *servers) if "." in ip)
                endpoints += [(host, self._consul_port) for host in hosts]
        rules = [
            Diversion(f"{address}/32", protocol, port, INSIDE[1])
            for address, port in endpoints
            for protocol in ("udp", "tcp")
        ]
        if rules:
            record = msgspec.structs.replace(record, diverts_dns=True)
            await self._save_record(record, state)
        if record.diverts_dns:
            await asyncio.to_thread(self._networks.divert, record, "dns", rules)
        if record.diverts_dns and not rules:
            record = msgspec.structs.replace(record, diverts_dns=False)
            await self._save_record(record, state)
        return record

    async def _save_record(self, record: Record, state: HookState) -> None:
        await state.save(msgspec.json.encode(record))
        await asyncio.to_thread(self._networks.note, record)

    def _record(
        self, alloc: Allocation, requested: NetworkResource, member: Member | None
    ) -> Record:
        settings = self._settings
        record = Record(container=alloc.id, isolated=requested.mode not in HOST_MODES)
        if requested.mode in (*HOST_MODES, "none"):
            return record
        ports = task_env.ports_of(alloc, "")
        mappings = chains.port_mappings(
            ports,
            any_address=settings.any_address,
            # A task must not receive what is sent to the agent on loopback or on the bridges.
            kept=[*([PORT] if self._residents.names else []), *self._agent_ports()],
        )
        runtime = {"portMappings": mappings}
        if member is not None:
            return msgspec.structs.replace(
                record,
                chain=chains.cluster_bridge(settings, member),
                runtime=runtime,
                bridge=member.bridge,
                subnets=[member.subnet],
                routed=member.config.cidr,
            )
        if requested.mode == "bridge":
            return msgspec.structs.replace(
                record,
                chain=chains.bridge(settings),
                runtime=runtime,
                bridge=settings.bridge,
                subnets=[subnet for subnet in (settings.subnet, settings.subnet_ipv6) if subnet],
            )
        name = requested.mode.removeprefix("cni/")
        chain = chains.load(settings.config_dir).get(name)
        if chain is None:
            raise SetupError(f"CNI network {name!r} not found in {settings.config_dir}")
        arguments = {
            "NOMAD_ALLOC_ID": alloc.id,
            "NOMAD_GROUP_NAME": alloc.task_group,
            "NOMAD_JOB_ID": alloc.job_id,
            "NOMAD_NAMESPACE": alloc.namespace,
            **((requested.cni.args if requested.cni else None) or {}),
        }
        return msgspec.structs.replace(record, chain=chain, runtime=runtime, arguments=arguments)

    def _agent_ports(self) -> list[int]:
        """Without the ingress port: a job can only have that one while the ingress is unused."""
        return [entry.port for entry in agent_ports(self._node()) if entry.use != INGRESS]

    # -- task files and variables ------------------------------------------------------------------

    def _describe(
        self, subject: HookedAlloc, requested: NetworkResource, record: Record
    ) -> Prepared:
        """Write the tasks' network files and return the hook's result. Raises OSError."""
        alloc = subject.alloc
        path, resolv_conf = self._write_resolv_conf(alloc, requested, record)
        mounts = [TaskMount(host_path=path, task_path=name_files.RESOLV_CONF)]
        if requested.mode in HOST_MODES:
            return Prepared(mounts=mounts)
        if requested.mode != "none" and not name_files.servers(resolv_conf):
            subject.say(
                "No DNS server is reachable from the allocation's network: set one in network { dns "
                "{ servers } }"
            )
        hostname = self._hostname(alloc, requested)
        hosts = name_files.hosts_file(hostname, addresses(record) or ["127.0.1.1"])
        mounts.append(
            TaskMount(
                host_path=self._networks.write(alloc.id, "hosts", hosts), task_path=name_files.HOSTS
            ),
        )
        status = chains.status(record.result, requested.dns)
        network = HookNetwork(
            namespace=self._networks.namespace(alloc.id),
            status=status,
            hostname=hostname,
            prevents_spoofing=requested.mode == "none"
            or (record.bridge == BRIDGE and self._policy is not None),
        )
        env = {
            **variables(alloc, status),
            **upstream_variables(self._with_resolved_services(alloc)),
        }
        if record.bridge == BRIDGE:
            env["NOMAD_ALLOC_IP"] = status.address
        return Prepared(env=env, mounts=mounts, network=network)

    def _write_resolv_conf(
        self, alloc: Allocation, requested: NetworkResource, record: Record
    ) -> tuple[str, str]:
        """Returns its path and its contents. Raises OSError."""
        node_dns = record.name_server if self._residents.names else ""
        # Without a dns block in the job, the CNI plugins' result applies.
        dns = chains.status(record.result, requested.dns).dns
        search = name_files.virtual_domain(alloc.namespace) if record.bridge == BRIDGE else ""
        text = name_files.resolv_conf(dns, name_files.host_resolv_conf(), node_dns, search)
        return self._networks.write(record.container, "resolv.conf", text), text

    def _hostname(self, alloc: Allocation, requested: NetworkResource) -> str:
        """Return the job's hostname, or else the short allocation ID. Raises SetupError for an invalid hostname."""
        known = task_env.names_of(alloc, self._node(), self._region)
        hostname = interpolate(requested.hostname, known) or alloc.id[:8]
        if not valid_hostname(hostname) or len(hostname) > HOSTNAME_LENGTH:
            raise SetupError(f"{hostname!r} is not a valid hostname: change network {{ hostname }}")
        return hostname


def _former_address(subject: HookedAlloc, saved: Record | None) -> str:
    """Return the address that an instance had before a reboot or an update, if its peers know it by address, or ""."""
    services = all_services(task_env.group_of(subject.alloc))
    if not any(DNSRR_TAG in (service.tags or ()) for service in services):
        return ""
    candidates = addresses(saved) if saved else []
    for alloc in (subject.alloc, *subject.handover.predecessors):
        if alloc.network_status and alloc.network_status.address:
            candidates.append(alloc.network_status.address)
    return next(iter(candidates), "")


def _port_aliases(alloc: Allocation) -> list[tuple[str, int, int]]:
    try:
        return parse_port_aliases((task_env.group_of(alloc).meta or {}).get(PORT_ALIASES_KEY, ""))
    except ValueError as error:
        raise SetupError(f"invalid group metadata: {error}") from error


def check_free(ports: list[PortMapping]) -> None:
    """Raise SetupError if a host process is listening on a port, since mapping it would hijack its connections."""
    for port in ports:
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            family = socket.AF_INET6 if ":" in port.host_ip else socket.AF_INET
            with socket.socket(family, kind) as probe:
                if kind == socket.SOCK_STREAM:
                    # Ignore connections in TIME_WAIT.
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                try:
                    probe.bind((port.host_ip, port.value))
                except OSError as cause:
                    if cause.errno == errno.EADDRINUSE:
                        raise SetupError(
                            f'port {port.value} ("{port.label}") is in use by another process on this '
                            "node: stop that process, reserve the port on the node, or use a "
                            "different port"
                        ) from cause


def wanted_network(alloc: Allocation) -> NetworkResource | None:
    """Return the group's network. A group has at most one."""
    return next(iter(task_env.group_of(alloc).networks or []), None)


def has_servers(wanted: NetworkResource) -> bool:
    """Whether the job sets its own DNS servers."""
    return wanted.dns is not None and bool(wanted.dns.servers)


def variables(alloc: Allocation, status: AllocNetworkStatus) -> dict[str, str]:
    """Return NOMAD_ALLOC_INTERFACE_x, NOMAD_ALLOC_IP_x and NOMAD_ALLOC_ADDR_x for each port, as seen in the namespace."""
    env: dict[str, str] = {}
    if not status.address:
        return env
    joined = f"[{status.address}]" if ":" in status.address else status.address
    for port in task_env.ports_of(alloc, ""):
        label = task_env.variable_part(port.label)
        inner_port = port.to if port.to > 0 else port.value
        env[f"NOMAD_ALLOC_INTERFACE_{label}"] = status.interface_name
        env[f"NOMAD_ALLOC_IP_{label}"] = status.address
        env[f"NOMAD_ALLOC_ADDR_{label}"] = f"{joined}:{inner_port}"
    return env


def decode(saved: bytes) -> Record | None:
    """The stored record; None without one."""
    return msgspec.json.decode(saved, type=Record) if saved else None
