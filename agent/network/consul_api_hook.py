"""Serve the built-in Consul API at 127.0.0.1:8500 inside an allocation's own network namespace.

Connections to the node's address and to a bridge gateway are redirected there too, so that jobs are identified however they
look for the local Consul agent.
"""

import asyncio
import socket
from collections.abc import Callable
from typing import Protocol

from nomadpy.agent import task_env
from nomadpy.agent.hooks.base import AllocHook, HookedAlloc, HookState, Prepared
from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.agent.network.alloc_networks import AllocNetworks, Record, gateways
from nomadpy.agent.network.plugins import PluginError
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import all_services

PORT = 8500
DOCKER_GATEWAY = "172.17.0.1"


class ConsulListeners(Protocol):
    """Serves the API on allocations' sockets. See api/consul/task_listeners.py."""

    async def open(
        self,
        alloc_id: str,
        namespace: str,
        listening: socket.socket,
        emit: Callable[[str], None] | None = None,
    ) -> None: ...

    def is_open(self, alloc_id: str) -> bool: ...

    async def close(self, alloc_id: str) -> None: ...


class ConsulApiHook(AllocHook):
    """Runs after the network hook. A failure is reported as an event, because most jobs never call Consul."""

    name = "consul-api"

    def __init__(
        self,
        listeners: Callable[[], ConsulListeners | None],
        networks: AllocNetworks,
        node_address: Callable[[], str],
        node_port: int,
    ) -> None:
        """`listeners` returns None if the node does not serve the API. `node_port` is its port outside the namespace."""
        self._listeners = listeners
        self._networks = networks
        self._node_address = node_address
        self._node_port = node_port

    async def prepare(self, subject: HookedAlloc, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        alloc, listeners = subject.alloc, self._listeners()
        if listeners is None or listeners.is_open(alloc.id) or uses_port(alloc, PORT):
            return Prepared()
        record = await asyncio.to_thread(self._networks.noted, alloc.id)
        if record is None or record.chain is None:
            return Prepared()
        try:
            await listeners.open(alloc.id, alloc.namespace, self._bind(record), subject.say)
            await asyncio.to_thread(self._redirect, record)
        except (OSError, PluginError) as cause:
            subject.say(f"Failed to set up the Consul API in the allocation's network: {cause}")
        return Prepared()

    async def stop(self, subject: HookedAlloc, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        if (listeners := self._listeners()) is not None:
            await listeners.close(subject.alloc.id)

    def _bind(self, record: Record) -> socket.socket:
        netns = self._networks.namespace(record.container)
        listening = socket_in(netns, socket.AF_INET, socket.SOCK_STREAM)
        try:
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listening.bind(("127.0.0.1", PORT))
            listening.listen()
        except OSError:
            listening.close()
            raise
        return listening

    def _redirect(self, record: Record) -> None:
        addresses = dict.fromkeys((self._node_address(), *gateways(record), DOCKER_GATEWAY))
        ipv4 = [ip for ip in addresses if "." in ip and not ip.startswith("127.")]
        self._networks.redirect_to_loopback(record, ipv4, self._node_port, PORT)


def uses_port(alloc: Allocation, port: int) -> bool:
    """Return whether the group declares this port inside its network, for a task, a service or an upstream."""
    group = task_env.group_of(alloc)
    services = all_services(group)
    return (
        any(
            (mapping.to if mapping.to > 0 else mapping.value) == port
            for mapping in task_env.ports_of(alloc, "")
        )
        or any(
            service.port_label == str(port) or service.local_port == port for service in services
        )
        or any(
            upstream.local_bind_port == port
            for service in services
            for upstream in service.upstreams
        )
    )
