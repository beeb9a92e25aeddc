"""Take part in the election for the ingress's floating IP, and pass the address on before a drain.

The servers only list the peers. keepalived runs the election, so failover needs neither the servers nor the agent.
"""

import asyncio
import contextlib
import os
import socket
from collections.abc import AsyncIterator, Callable
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import NoReturn

import psutil

from nomadpy.agent.ingress.haproxy import Haproxy
from nomadpy.agent.ingress.keepalived import Keepalived, configuration
from nomadpy.agent.ingress.settings import FLOATING_IP_HOOK, IngressSettings
from nomadpy.agent.overlay import host
from nomadpy.agent.proxy.table import ANYWHERE
from nomadpy.config.interfaces import FLOATING_LABEL
from nomadpy.models.network.ingress import FloatingPeer
from nomadpy.runtime import logs
from nomadpy.runtime.error_text import without_errno

log = logs.get(__name__)

_CHECK_S = 1.0
_CHECKS_WITHOUT_PEERS = 15
"""After a boot, the servers get this long to list the peers. Then the election runs with the last known ones."""
_CHECKS_PER_UPDATE = 30
_QUIESCE_S = 2.0
"""How long requests in progress get to finish. TCP retries a new connection after 1 and 3 seconds."""
_TABLE = "nomadpy_handover"


class FloatingIp:
    """`attribute` and `problem` are what the node reports. The owner sets `peers` and `is_drained` from the servers' table."""

    def __init__(
        self,
        haproxy: Haproxy,
        settings: IngressSettings,
        node_address: Callable[[], str],
        on_change: Callable[[], None],
    ) -> None:
        self._haproxy = haproxy
        self._keepalived = Keepalived(haproxy.directory)
        self._settings = settings
        self._address = settings.floating_ip
        self._node_address = node_address
        self._on_change = on_change
        self.peers: list[FloatingPeer] = []
        self.is_drained = False
        self.attribute = self.problem = ""
        self._checks = 0
        self._has_departed = False
        self._changing = asyncio.Lock()
        # A node that registered without this would be dropped by its peers, hear nothing from them, and claim the address.
        with contextlib.suppress(OSError, ValueError):
            self.attribute = self._attribute(self._keepalived.source(self._address))

    async def depart(self) -> None:
        """Pass the address on before the host shuts down. The configuration stays for the next boot."""
        async with self._changing:
            try:
                if self._has_successor(self._keepalived.source(self._address)):
                    self._has_departed = True
                    await self._hand_over()
            except (host.OverlayError, OSError) as error:
                log.warning("failed to pass on the floating IP", error=str(error))

    async def run(self, *, end_with_agent: bool) -> NoReturn:
        """Supervise keepalived until canceled."""
        try:
            while True:
                async with self._changing:
                    attribute, problem = await self._check()
                if (attribute, problem) != (self.attribute, self.problem):
                    log.info("floating IP changed", state=attribute)
                    self.attribute, self.problem = attribute, problem
                    self._on_change()
                await asyncio.sleep(_CHECK_S)
        finally:
            if end_with_agent:
                await self._keepalived.stop()

    async def _check(self) -> tuple[str, str]:
        source = problem = ""
        self._checks += 1
        try:
            if f" {self._address}/32 " not in self._keepalived.installed():
                # The setting was changed or removed.
                await self._keepalived.stop()
            if self._address:
                source = self._keepalived.source(self._address)
                self._check_host()
                try:
                    interface, source = self._interface()
                except ValueError:
                    # keepalived keeps the floating IP on a host that lost its own address, and so its route.
                    # An agent that has just started may not know its address yet.
                    if self._node_address():
                        await self._keepalived.release()
                    raise
                await self._reconcile(interface, source)
        except (host.OverlayError, OSError, ValueError) as error:
            problem = f"cannot serve floating IP {self._address}: {without_errno(error)}"
        return self._attribute(source), problem

    def _attribute(self, source: str) -> str:
        state = "standby" if self._keepalived.is_running() else "stopped"
        state = "active" if self._is_held() else state
        return f"{self._address} {state} via {source}" if source else ""

    def _check_host(self) -> None:
        if os.geteuid() != 0:
            raise ValueError("the agent must run as root")
        host.find("keepalived")
        if hook := self._settings.floating_ip_hook:
            path = Path(hook).resolve(strict=True)
            # keepalived would skip such a script, and only log that.
            entries = [entry.stat() for entry in (path, *path.parents)]
            if not os.access(path, os.X_OK) or any(
                entry.st_uid or (entry.st_mode & 0o022 and not entry.st_mode & 0o1000)
                for entry in entries
            ):
                raise ValueError(
                    f"{hook} must be executable, and only root may be able to change it"
                )

    def _interface(self) -> tuple[str, str]:
        """Return the interface for the floating IP, and this node's own address there."""
        host_addresses = [
            (name.partition(":")[0], entry)
            for name, entries in psutil.net_if_addrs().items()
            for entry in entries
            if entry.family == socket.AF_INET and name != FLOATING_LABEL
        ]
        if any(entry.address == self._address for _, entry in host_addresses):
            raise ValueError("this host is already configured with it; choose an unused address")
        for name, entry in host_addresses:
            if IPv4Address(self._address) in IPv4Network(
                f"{entry.address}/{entry.netmask}", strict=False
            ):
                return name, entry.address
        for name, entry in host_addresses:
            if self._settings.floating_ip_hook and entry.address == self._node_address():
                return name, entry.address
        raise ValueError(
            f'it is in none of this host\'s subnets; if your provider routes it, set "{FLOATING_IP_HOOK}"'
        )

    async def _reconcile(self, interface: str, source: str) -> None:
        keepalived = self._keepalived
        peers = {p.address: p for p in self.peers if p.floating_ip == self._address}
        ports = sorted(port for address, port in self._haproxy.bound() if address == ANYWHERE[0])
        if self._has_departed:
            return
        if not ports:
            await keepalived.stop()
        elif source not in peers:
            # The others send no advertisements to a node that they do not know, so it would claim the address.
            lacks_servers = not self.peers and self._checks > _CHECKS_WITHOUT_PEERS
            if (installed := keepalived.installed()) and (lacks_servers or keepalived.is_running()):
                await keepalived.apply(installed)
        elif not (self.is_drained and self._has_successor(source)):
            # The holder keeps its process, because moving the address would break open connections.
            is_due = self._checks % _CHECKS_PER_UPDATE == 0
            if is_due and (files := keepalived.replaced_files()) and not self._is_held():
                log.info("restarting keepalived after an update", files=files)
                await keepalived.release()
            hook = self._settings.floating_ip_hook
            await keepalived.apply(
                configuration(self._address, interface, source, peers, port=ports[0], hook=hook)
            )
        else:
            await self._hand_over()
            await keepalived.stop()

    def _has_successor(self, source: str) -> bool:
        return any(
            peer.available and peer.floating_ip == self._address and peer.address != source
            for peer in self.peers
        )

    def _is_held(self) -> bool:
        entries = psutil.net_if_addrs().get(FLOATING_LABEL, ())
        return any(entry.address == self._address for entry in entries)

    async def _hand_over(self) -> None:
        """Connections cannot move with the address, so let them finish while new ones wait for the next holder."""
        try:
            if self._is_held():
                async with _new_connections_held(self._address):
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(_QUIESCE_S):
                            while await _has_connections(self._address):  # noqa: ASYNC110
                                await asyncio.sleep(0.05)
                    await self._keepalived.release()
        finally:
            await self._keepalived.release()


@contextlib.asynccontextmanager
async def _new_connections_held(address: str) -> AsyncIterator[None]:
    """Drop SYN packets, which clients retransmit. The rule expires automatically in case the agent dies."""
    script = f"""
table ip {_TABLE}
delete table ip {_TABLE}
table ip {_TABLE} {{
  set held {{ type ipv4_addr; flags timeout; elements = {{ {address} timeout 10s }}; }}
  chain hold {{
    type filter hook prerouting priority raw;
    ip daddr @held tcp flags & (syn | ack) == syn drop
  }}
}}
"""
    await asyncio.to_thread(host.run, "nft", "-f", "-", stdin=script)
    try:
        yield
    finally:
        await asyncio.to_thread(host.run, "nft", "delete", "table", "ip", _TABLE)


async def _has_connections(address: str) -> bool:
    states = ("state", "connected", "exclude", "time-wait", "exclude", "fin-wait-2")
    return bool(await asyncio.to_thread(host.run, "ss", "-Htn", *states, "src", address))
