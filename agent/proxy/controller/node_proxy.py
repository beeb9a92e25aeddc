"""The agent's side of the service proxy: watches the servers' table and pushes it to the proxy process.

The process keeps serving without the agent. So nothing is pushed until the servers have responded, and only a dev
agent stops the process on exit.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import NoReturn

import msgspec

from nomadpy.agent.dependencies.base import Dependency
from nomadpy.agent.dns.feed import NameFeed
from nomadpy.agent.dns.settings import PORT as DNS_PORT
from nomadpy.agent.host_firewall.controller import HostFirewall
from nomadpy.agent.ingress.controller import IngressController
from nomadpy.agent.ingress.meter import Meter, measure
from nomadpy.agent.ingress.supervision import haproxy_dependency
from nomadpy.agent.network.task_interfaces import TaskInterfaces
from nomadpy.agent.proxy.controller.client import ProxyClient, ProxyError
from nomadpy.agent.proxy.controller.local_allocations import Residents
from nomadpy.agent.proxy.controller.local_destinations import BlockedDestinations, LocalDestinations
from nomadpy.agent.proxy.controller.return_routes import ReturnRoutes
from nomadpy.agent.proxy.controller.supervision import ProxySupervision
from nomadpy.agent.proxy.controller.table_watcher import tables
from nomadpy.agent.proxy.controller.traffic import TrafficReports
from nomadpy.agent.proxy.instance_resolver import Names
from nomadpy.agent.proxy.listen_addresses import dns_port_addresses
from nomadpy.agent.proxy.messages import ListenerError, Request, Status
from nomadpy.agent.proxy.stats import RouteCounts, ServiceFigures, _RouteTotals
from nomadpy.agent.proxy.table import ANYWHERE, Resident, Table
from nomadpy.agent.services.certificates import NodeProof
from nomadpy.models.calls import ProxyTable
from nomadpy.models.calls.services import ServiceTraffic
from nomadpy.models.network.ingress import reachable_route
from nomadpy.models.network.requests import InstanceRequests, NodeInProgress, NodeInProgressRequest
from nomadpy.models.nodes.proxy import ProxiedService, reachable
from nomadpy.pki.workload import job_identity
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import proxies
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.event_loop.notifier import ChangeNotifier
from nomadpy.runtime.event_loop.ticks import until_tick_s
from nomadpy.runtime.network.interface_scan import InterfaceScan
lazy from nomadpy.agent.resets.resetter import ConnectionResetter, HostConnections

log = logs.get(__name__)

WAIT_S = 300.0
REPORT_S = 5.0
"""How often the proxy process is polled for stats."""
LOOK_S = 5.0
"""How often to check for added or removed bridges."""
SETTLE_STEP_S, SETTLE_STEPS = 0.1, 600
"""How often a new agent is checked for having restored its allocations; until then its tables are partial."""


class NodeProxy:
    """Manages the proxy process from within the agent."""

    def __init__(
        self,
        client: ProxyClient,
        caller: Caller,
        proof: Callable[[], NodeProof],
        entropy: Entropy,
        *,
        registered: asyncio.Event,
        settled: Callable[[], bool],
        addresses: Callable[[], tuple[str, ...]],
        residents: Residents,
        names: NameFeed,
        region: str,
        settings: Table,
        errors_changed: Callable[[list[ListenerError]], None],
        ingress: IngressController | None = None,
        on_ingress_counts: Callable[[list[RouteCounts]], None] = lambda _: None,
        end_with_agent: bool = False,
        in_cluster_network: Callable[[], bool] = lambda: False,
        on_stats: Callable[[list[ServiceFigures]], None] = lambda _: None,
        deny_local: bool = False,
        firewall: HostFirewall | None = None,
        task_interfaces: Callable[[], Awaitable[TaskInterfaces]] | None = None,
        node_address: Callable[[], str] = lambda: "",
    ) -> None:
        """registered: set once the node is registered. addresses: where unpublished services listen; may block.

        settled: whether all earlier allocations have been restored; until then, a missing allocation may still have
        upstreams. settings: the operator's proxy settings. errors_changed: called with the listeners that failed to
        open. end_with_agent: stop the process when `run` exits. on_stats: called with each report of its counters.
        deny_local: see local_destinations.py. node_address: where other nodes reach this one.
        """
        self._client = client
        self._firewall = firewall
        self._node_address = node_address
        self._task_interfaces = task_interfaces
        self._caller = caller
        self._proof = proof
        self._entropy = entropy
        self._registered = registered
        self._settled = settled
        self._in_cluster_network = in_cluster_network
        self._addresses = InterfaceScan(addresses)
        self._residents = residents
        self._name_feed = names
        self._region = region
        self._settings = settings
        self._errors_changed = errors_changed
        self._end_with_agent = end_with_agent
        self._on_stats = on_stats
        self.ingress = ingress
        self._on_ingress_counts = on_ingress_counts
        self._has_routes = asyncio.Event()
        self._traffic = TrafficReports(caller, proof)
        self._known: ProxyTable | None = None
        self._names = Names()
        self._return_routes = ReturnRoutes()
        self._blocked = BlockedDestinations()
        self._local = LocalDestinations() if deny_local else None
        self._changes = ChangeNotifier()
        self._feed_updated = ChangeNotifier()
        self._problems: list[ListenerError] = []
        self._dns_addresses: list[str] = []
        self._dns_namespaces: list[str] = []
        self._runs = self._is_needed = False
        self._restoring = True
        self.figures: list[ServiceFigures] = []
        self.ingress_totals = _RouteTotals()

    async def run(self) -> None:
        """Watch the table, update the process and poll its stats, forever."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._follow(), name="proxy-table")
                group.create_task(self._settle(), name="proxy-settle")
                group.create_task(self._name_feed.follow(), name="proxy-names")
                group.create_task(self._feed(), name="proxy-feed")
                group.create_task(self._watch(), name="proxy-watch")
                group.create_task(self._traffic.run(), name="proxy-traffic")
                group.create_task(self._reset_connections(), name="connection-resets")
                if self._firewall is not None:
                    group.create_task(self._firewall.run(), name="host-firewall")
                if self.ingress is not None:
                    group.create_task(self.ingress.run(), name="ingress")
                    haproxy = self.ingress.haproxy
                    meter = Meter(haproxy.workers, self.ingress.access_log)
                    measuring = measure(haproxy.api, self._has_routes, self._measured, meter)
                    group.create_task(measuring, name="ingress-meter")
        finally:
            if self._end_with_agent and self._runs:
                try:
                    await self._client.request(Request(op="stop"))
                except ProxyError as error:
                    log.warning("failed to stop service proxy", error=error.message)

    def dependencies(self) -> list[Dependency]:
        """See HasDependencies."""
        own = ProxySupervision(self._client, lambda: self._is_needed).dependencies()
        return [*own, haproxy_dependency(self.ingress.haproxy)] if self.ingress else own

    async def refresh(self) -> None:
        """Fetch the latest stats."""
        if self._runs:
            try:
                self._apply_status(await self._client.request(Request(op="status")))
            except ProxyError:
                # `_feed` reports the error.
                return

    async def requests_in_progress(
        self, _: object, request: NodeInProgressRequest
    ) -> NodeInProgress:
        """Client.RequestsInProgress: add up those of the ingress and of the proxy process."""
        allocs: dict[str, InstanceRequests] = {}
        if self.ingress is not None:
            allocs = await self.ingress.requests_in_progress(set(request.alloc_ids))
        try:
            # A process that is no longer needed keeps running until its connections close.
            status = await self._client.request(Request(op="in_progress"))
        except ProxyError:
            # Nothing waits for requests that a missing process cannot finish. `_feed` reports the error.
            return NodeInProgress(allocs=allocs)
        for alloc_id in request.alloc_ids:
            ingress = allocs.get(alloc_id, InstanceRequests())
            unfinished = ingress.unfinished + status.unfinished.get(alloc_id, 0)
            is_routed = ingress.is_routed or alloc_id in status.routed
            if unfinished or is_routed:
                allocs[alloc_id] = InstanceRequests(unfinished=unfinished, is_routed=is_routed)
        return NodeInProgress(allocs=allocs)

    async def _settle(self) -> None:
        """Notice when all allocations are restored. Feeding must not wait for that: restoring one waits for the proxy."""
        await self._registered.wait()
        for _ in range(SETTLE_STEPS):
            if self._settled():
                break
            await asyncio.sleep(SETTLE_STEP_S)
        self._restoring = False
        self._changes.beat()

    async def _reset_connections(self) -> None:
        """Start once something on this node can connect to an instance, so that other nodes pay nothing."""
        await self._registered.wait()
        while not (self._runs or self._has_routes.is_set() or self._residents.all()):
            changes = [self._feed_updated.upcoming, self._residents.changes.upcoming]
            await _wait_for_any([*changes, self._has_routes], within_s=WAIT_S)
        host = HostConnections(self._residents.all)
        await ConnectionResetter(host, self._caller, self._proof, self._entropy).run()

    async def _follow(self) -> None:
        """Watch the servers for table changes."""
        await self._registered.wait()
        async for table in tables(
            proxies.TABLE, self._caller, self._proof, self._entropy, wait_s=WAIT_S
        ):
            if self._known is None or table.mark != self._known.mark:
                self._known = table
                self._changes.beat()

    async def _feed(self) -> NoReturn:
        """Push each new table to the process, and keep it running while there are services."""
        backoff = Backoff(self._entropy, first_s=0.2, most_s=5.0)
        sent: tuple[int, Table] | None = None
        pulses = (self._changes, self._residents.changes, self._name_feed.changes)
        while True:
            changes = [pulse.upcoming for pulse in pulses]
            try:
                if self._known is not None and self._name_feed.is_ready:
                    sent = await self._send(self._known, sent)
                backoff.reset()
                pause_s = until_tick_s(LOOK_S)
            except ProxyError as error:
                log.error("service proxy is unavailable on this node", error=error.message)
                pause_s = backoff.next_s()
            await _wait_for_any(changes, within_s=pause_s)

    async def _send(
        self, known: ProxyTable, sent: tuple[int, Table] | None
    ) -> tuple[int, Table] | None:
        """Send the table unless the process already has it. Returns the process's PID and its table."""
        residents = self._residents.all()
        settings = msgspec.structs.replace(
            self._settings, lookups=known.lookups, partial=self._restoring
        )
        services = await self._names.resolved(known.services)
        services = await self._blocked.removed_from(services)
        if self._local is not None:
            services = self._local.removed_from(services)
        table = local_table(services, residents, self._region, settings)
        table = msgspec.structs.replace(
            table, addresses=await self._addresses.current(), relayed=self._residents.relayed()
        )
        if table.peers is not None and ":" in self._node_address():
            peers = msgspec.structs.replace(table.peers, address=ANYWHERE[1])
            table = msgspec.structs.replace(table, peers=peers)
        table = await self._name_feed.add_to(table)
        location = (self._proof().node_id, self._in_cluster_network())
        table = await self._with_published_ports(reachable_from(table, *location), residents)
        if self.ingress is not None:
            routes = [reachable_route(route, *location) for route in known.routes]
            self.ingress.reaches_cluster = all(
                route.instances or not whole.instances
                for route, whole in zip(routes, known.routes, strict=True)
            )
            self.ingress.set_role(
                known.floating_peers,
                is_drained=location[0] in known.drained_nodes,
                is_excluded=known.is_excluded,
            )
            table = await self.ingress.take(routes, table)
            if routes and table.haproxy_sockets:
                self._has_routes.set()
            else:
                self._has_routes.clear()
        has_upstreams = any(resident.upstreams for resident in residents)
        needed = bool(table.services or table.dns or table.relayed or has_upstreams)
        self._is_needed = needed
        if not needed and not self._runs and not await self._is_process_running():
            await self._open_firewall(table)
            self._residents.served(residents, [])
            return None
        if self._task_interfaces is not None:
            host = await self._task_interfaces()
            table = msgspec.structs.replace(
                table, gateways=host.gateways, interfaces=host.indexes, subnets=host.subnets
            )
        status = await self._client.ensure()
        self._runs = True
        if sent != (status.pid, table):
            status = await self._client.request(Request(op="table", table=table))
            self._apply_status(status)
            self._feed_updated.beat()
        await self._open_firewall(table)
        self._residents.served(
            residents, self._dns_addresses, self._dns_namespaces, has_names=table.dns is not None
        )
        if not needed:
            # The process exits on its own.
            self._runs = False
        return status.pid, table

    async def _with_published_ports(self, table: Table, residents: list[Resident]) -> Table:
        if self._residents.names and any(service.port == DNS_PORT for service in table.services):
            reserved = [resident.gateway for resident in residents]
            if table.dns is not None:
                reserved += [address for address, port in table.dns.listen if port == DNS_PORT]
            addresses = await asyncio.to_thread(dns_port_addresses, reserved)
            table = msgspec.structs.replace(table, dns_port_addresses=addresses)
        preserving = await self._return_routes.prepare(table.services, residents)
        return msgspec.structs.replace(table, preserving=preserving)

    async def _open_firewall(self, table: Table) -> None:
        """Call this before `Residents.served`, which lets waiting tasks start."""
        if self._firewall is not None:
            await self._firewall.allow(table, {problem.listener for problem in self._problems})

    async def _is_process_running(self) -> bool:
        """Whether an earlier agent's proxy process is running. It may still serve deleted services."""
        try:
            await self._client.request(Request(op="status"))
        except ProxyError:
            return False
        return True

    async def _watch(self) -> NoReturn:
        """Poll stats every few seconds, and return immediately when a connection is waiting for an instance."""
        alarms = 0
        while True:
            upcoming = self._feed_updated.upcoming
            if not self._runs:
                self.figures = []
                await upcoming.wait()
            try:
                status = await self._client.request(
                    Request(op="status", alarms=alarms, wait_s=REPORT_S)
                )
            except ProxyError:
                # `_feed` restarts it.
                self._changes.beat()
                await asyncio.sleep(1.0)
                continue
            alarms = status.alarms
            self._apply_status(status)
            self._traffic.put(status.services, asyncio.get_running_loop().time())

    def _measured(self, counts: list[RouteCounts], rates: list[ServiceTraffic]) -> None:
        self._on_ingress_counts(counts)
        self.ingress_totals.add(counts)
        self._traffic.put_ingress(rates)

    def _apply_status(self, status: Status) -> None:
        self.figures = status.services
        self._on_stats(status.services)
        self._dns_addresses, self._dns_namespaces = status.names_at, status.names_inside
        self._name_feed.take(status)
        if status.problems != self._problems:
            for problem in status.problems:
                if problem not in self._problems:
                    log.warning(
                        "cannot listen on a service's proxy port",
                        listener=str(problem.listener),
                        reason=problem.reason,
                    )
            self._problems = status.problems
            self._errors_changed(status.problems)


async def _wait_for_any(events: list[asyncio.Event], *, within_s: float) -> None:
    async with asyncio.TaskGroup() as group:
        waiting = [group.create_task(event.wait(), name="proxy-change") for event in events]
        await asyncio.wait(waiting, timeout=within_s, return_when=asyncio.FIRST_COMPLETED)
        for waiter in waiting:
            waiter.cancel()


def local_table(
    services: list[ProxiedService], residents: list[Resident], region: str, settings: Table
) -> Table:
    """Adapt the servers' table for this node's process, identifying jobs by their certificate names."""
    meshed = any(service.meshed for service in services)
    if not meshed and not any(resident.upstreams for resident in residents):
        # Restricted lookups need the residents to tell who is calling.
        callers = residents if settings.lookups is not None else []
        return msgspec.structs.replace(settings, services=services, peers=None, residents=callers)
    identities = {
        instance.alloc_id: job_identity(region, service.namespace, instance.job)
        for service in services
        if service.meshed
        for instance in service.instances
    }
    return msgspec.structs.replace(
        settings,
        services=[
            service
            if service.allow is None
            else msgspec.structs.replace(
                service,
                allow=[_identity(region, service.namespace, rule) for rule in service.allow],
            )
            for service in services
        ],
        residents=residents,
        identities=identities,
        peers=settings.peers if meshed else None,
    )


def reachable_from(table: Table, node_id: str, in_cluster_network: bool) -> Table:
    """Return the table without the addresses that lead nowhere from this node, or to another task."""
    consul = table.consul and msgspec.structs.replace(
        table.consul, services=reachable(table.consul.services, node_id, in_cluster_network)
    )
    return msgspec.structs.replace(
        table,
        services=reachable(table.services, node_id, in_cluster_network),
        names=reachable(table.names, node_id, in_cluster_network),
        consul=consul,
    )


def _identity(region: str, namespace: str, rule: str) -> str:
    """rule: `job` or `namespace/job`. A job name may contain slashes, but a namespace cannot."""
    before, slash, job = rule.partition("/")
    return job_identity(region, before, job) if slash else job_identity(region, namespace, rule)


def attribute_of(problems: list[ListenerError]) -> dict[str, str]:
    """Return the node attribute that reports listener errors, or {} if there are none."""
    if not problems:
        return {}
    summary = "; ".join(f"{problem.listener}: {problem.reason}" for problem in problems[:10])
    return {"unique.proxy.faults": summary}
