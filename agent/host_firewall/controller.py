"""Keep the host firewall's exceptions in line with the node's listeners, and restore them after a firewall reload."""

import asyncio
import itertools
import os
import re
import socket
from collections.abc import Callable, Collection, Iterable
from pathlib import Path

from nomadpy.agent import task_env
from nomadpy.agent.host_firewall.access import Access, Port, load, owner_id, save
from nomadpy.agent.network.netlink import split_events
from nomadpy.agent.overlay.host import OverlayError
from nomadpy.agent.overlay.membership import BRIDGE, Membership
from nomadpy.agent.policy.kernel import open_events
from nomadpy.agent.proxy.listen_addresses import docker_bridges
from nomadpy.agent.proxy.table import ANYWHERE, LOOPBACK, Listener, Table, name_listeners, split
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.nodes.host_ports import static_ports
from nomadpy.runtime import logs
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.network.interface_scan import InterfaceScan
lazy from nomadpy.agent.host_firewall.ruleset import Ruleset, remove_exceptions

log = logs.get(__name__)

POLL_S = 10.0
"""How often to retry after an error, and to check iptables-legacy, which sends no events."""
RESYNC_S = 120.0
SETTLE_S = 0.5
"""A reload takes several transactions, which are handled together."""
_LAST_RULE_EVENT = 10 << 8 | 8
"""NFT_MSG_DELRULE. The types up to it concern tables, chains and rules."""
_ROUTINE = re.compile(rb"nomadpy_|CNI-|DOCKER|NOMAD-")
"""Names in the events that every task start causes."""


class HostFirewall:
    """Does nothing until the node has an allocation or a listener, or joins the cluster network."""

    def __init__(
        self,
        state_dir: Path,
        membership: Membership,
        allocs: Callable[[], Iterable[Allocation]],
        *,
        bridge: str,
        agent_ports: Collection[Port],
        ingress_http_port: int,
        manage: bool,
        on_reload: Callable[[], None],
        end_with_agent: bool,
    ) -> None:
        """agent_ports: where the agent itself serves tasks. manage: if False, only remove earlier exceptions."""
        self._state_dir = state_dir
        self._membership = membership
        self._allocs = allocs
        self._bridges = (bridge, BRIDGE)
        self._agent_ports = agent_ports
        self._task_ports: set[Port] = set()
        self._proxy: tuple[Table, Collection[Listener]] | None = None
        self._ingress_http_port = ingress_http_port
        self._manage = manage
        self._on_reload = on_reload
        self._end_with_agent = end_with_agent
        self._access = self._saved = load(state_dir)
        self._needed = asyncio.Event()
        self._stale = asyncio.Event()
        self._lock = asyncio.Lock()
        self._docker_bridges = InterfaceScan(docker_bridges)
        self._may_deny = True
        self._polls = False
        self._error = ""

    async def allow_task_ports(self, ports: set[Port]) -> None:
        """Replace the ports on which the agent serves individual tasks."""
        if ports != self._task_ports:
            self._task_ports = ports
            if self._proxy is not None:
                await self.allow(*self._proxy)

    async def allow(self, table: Table, failed: Collection[Listener]) -> None:
        """Let tasks reach the table's listeners. failed: those whose port belongs to another process."""
        if not self._manage or os.geteuid() != 0:
            return
        self._proxy = table, failed
        ports, published = self._proxy_ports(table, failed)
        allocs = list(self._allocs())
        if not (self._access or allocs or ports or self._membership.member):
            return
        ports.update(self._agent_ports, self._task_ports)
        for alloc in allocs:
            ports.update(itertools.product(("tcp", "udp"), _dynamic_ports(alloc)))
        if table.partial and self._access:
            ports |= self._access.ports
        member = self._membership.member
        access = Access(
            bridges=self._bridges,
            docker_bridges=self._docker_bridges.blocking(),
            ports=frozenset(ports),
            published=frozenset(published),
            tunneled=member.host_ports.ports if member and member.host_ports else "",
        )
        if access != self._access:
            self._access = access
            if self._may_deny:
                await self._reconcile()
            self._needed.set()
            if self._error:
                self._stale.set()

    async def run(self) -> None:
        """Run until canceled. The exceptions stay afterward, as the tasks do."""
        if not self._manage:
            await self._remove()
            return
        if self._access is None:
            await self._needed.wait()
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._watch(), name="host-firewall-events")
                tasks.create_task(self._follow_membership(), name="host-firewall-membership")
                while True:
                    await asyncio.sleep(SETTLE_S)
                    was_changed = self._stale.is_set()
                    self._stale.clear()
                    # A flush also deletes port mappings, even on a host that needs no exceptions.
                    if await self._reconcile() or was_changed:
                        self._on_reload()
                    await wait_at_most(
                        self._stale, POLL_S if self._polls or self._error else RESYNC_S
                    )
        finally:
            if self._end_with_agent and self._may_deny:
                await self._remove()

    def _proxy_ports(
        self, table: Table, failed: Collection[Listener]
    ) -> tuple[set[Port], set[Port]]:
        """Return the ports that serve tasks, and those that also serve other hosts."""
        public = {*(table.dns_port_addresses or ())} - {*LOOPBACK, *table.addresses} | {*ANYWHERE}
        listeners = [
            listener
            for listener in (*split(table)[0], *name_listeners(table))
            if listener.port and not listener.inside and listener not in failed
        ]
        if table.haproxy_sockets:
            ingress_ports = (self._ingress_http_port, table.web_port)
            listeners += [Listener("tcp", ANYWHERE[0], port) for port in ingress_ports]
        return (
            {
                (listener.protocol, listener.port)
                for listener in listeners
                if listener.address not in LOOPBACK
            },
            {
                (listener.protocol, listener.port)
                for listener in listeners
                if listener.address in public
            },
        )

    async def _follow_membership(self) -> None:
        while True:
            upcoming = self._membership.changes.upcoming
            if self._proxy is not None:
                await self.allow(*self._proxy)
            await upcoming.wait()

    async def _watch(self) -> None:
        try:
            events = open_events()
        except OSError as error:
            log.warning("cannot watch for firewall reloads", error=str(error), poll_s=POLL_S)
            self._polls = True
            return
        with events:
            while True:
                if await _reports_change(events):
                    self._stale.set()

    async def _reconcile(self) -> bool:
        """Return whether any rule had to change."""
        async with self._lock:
            assert self._access is not None
            try:
                updated = await asyncio.to_thread(self._apply, self._access)
            except (OverlayError, OSError) as error:
                if str(error) != self._error:
                    log.warning("cannot allow task traffic in the host firewall", error=str(error))
                self._error = str(error)
                return False
            self._error = ""
            return updated

    def _apply(self, access: Access) -> bool:
        self._may_deny = True
        ruleset = Ruleset()
        self._may_deny = ruleset.denies_by_default
        self._polls |= ruleset.has_legacy_tables
        try:
            if self._may_deny and access != self._saved:
                save(self._state_dir, access)
                self._saved = access
        finally:
            # A full disk must not cut off the tasks.
            if updated := ruleset.reconcile(owner_id(self._state_dir), access):
                log.info("updated host firewall rules for tasks", firewalls=", ".join(updated))
        return bool(updated)

    async def _remove(self) -> None:
        try:
            async with self._lock:
                await asyncio.to_thread(remove_exceptions, self._state_dir)
        except (OverlayError, OSError) as error:
            log.warning("cannot remove host firewall rules for tasks", error=str(error))


def _dynamic_ports(alloc: Allocation) -> set[int]:
    """Static ports stay closed, or a job could reach any service of the host by declaring its port."""
    if alloc.job is None:
        return set()
    return {port.value for port in task_env.ports_of(alloc, "")} - {0, *static_ports(alloc.job)}


async def _reports_change(events: socket.socket) -> bool:
    """Wait for a datagram, and return whether the operator's firewall may have changed."""
    try:
        data = await asyncio.get_running_loop().sock_recv(events, 1 << 16)
    except OSError:
        return True  # The buffer overflowed.
    return any(
        kind <= _LAST_RULE_EVENT and not _ROUTINE.search(message)
        for kind, message in split_events(data)
    )
