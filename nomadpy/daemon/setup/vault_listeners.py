"""The sockets of the built-in Vault's HTTP API, one for each task. Imported only once a task needs one."""

import asyncio
import contextlib
import socket
from collections.abc import Callable
from typing import NamedTuple

from nomadpy.agent.host_firewall.controller import HostFirewall
from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.agent.proxy.listen_addresses import docker_gateways
from nomadpy.agent.vault.api_hook import LOOPBACK, Endpoint
from nomadpy.api.consul.node_listener import local_interfaces
from nomadpy.api.context import Api
from nomadpy.api.vault import Identify, Routes, VaultServer
from nomadpy.runtime.network.interface_filter import accept_only_from


class _Listener(NamedTuple):
    endpoint: Endpoint
    sock: socket.socket
    cleanup: contextlib.AsyncExitStack


class TaskVaultListeners:
    """A listener that is not on loopback accepts packets only from this host and its container bridges."""

    def __init__(self, api: Api, firewall: HostFirewall, node_address: Callable[[], str]) -> None:
        """api: the context of the agent's own API."""
        self._api = api
        self._firewall = firewall
        self._node_address = node_address
        self._open: dict[str, _Listener] = {}

    async def container_gateway(self) -> str:
        """Return the address at which containers on Docker's or Podman's networks reach this host."""
        gateways = await asyncio.to_thread(docker_gateways)
        return gateways[0] if gateways else self._node_address() or LOOPBACK

    async def open(self, key: str, endpoint: Endpoint, routes: Routes, identify: Identify) -> None:
        """Serve a task. If it is already served, only admit the bridges that its start created. Raises OSError."""
        if key in self._open:
            await _restrict(self._open[key].sock, endpoint)
            return
        family = socket.AF_INET6 if ":" in endpoint.host else socket.AF_INET
        async with contextlib.AsyncExitStack() as cleanup:
            sock = cleanup.enter_context(socket_in(endpoint.netns, family, socket.SOCK_STREAM))
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            await _restrict(sock, endpoint)
            sock.bind((endpoint.host, endpoint.port))
            sock.listen()
            server = VaultServer(self._api, routes, identify)
            cleanup.push_async_callback(server.stop)
            await server.start()
            cleanup.callback((await server.serve_socket(sock)).close)
            self._open[key] = _Listener(endpoint, sock, cleanup.pop_all())
        await self._update_firewall()

    async def close(self, key: str) -> None:
        """Close a task's listener and connections; may be called twice."""
        if listener := self._open.pop(key, None):
            await listener.cleanup.aclose()
            await self._update_firewall()

    async def stop(self) -> None:
        """Close every listener. The next agent process opens them again."""
        listeners, self._open = self._open, {}
        await asyncio.gather(*(listener.cleanup.aclose() for listener in listeners.values()))

    async def _update_firewall(self) -> None:
        endpoints = (listener.endpoint for listener in self._open.values())
        await self._firewall.allow_task_ports(
            {("tcp", endpoint.port) for endpoint in endpoints if endpoint.host != LOOPBACK}
        )


async def _restrict(sock: socket.socket, endpoint: Endpoint) -> None:
    if endpoint.host != LOOPBACK:
        _, indexes = await asyncio.to_thread(local_interfaces, "")
        accept_only_from(sock, indexes)
