"""Serve the Consul API inside allocations' network namespaces, where the socket identifies the caller.

Requests without a token use the task group's workload identity, which never leaves this process.
"""

import asyncio
import dataclasses
import math
import socket
from collections.abc import Callable

from nomadpy.api.consul.app import create_consul_app
from nomadpy.api.consul.context import ConsulApi, Workload
from nomadpy.api.listener.server import ApiServer
from nomadpy.models import calls
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import allocs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.printable import one_line

RENEW_S = 300.0
"""Well within the identity's lifetime, so that requests for stale data keep working without a leader."""
RETRY_S = 30.0
_SIGN_TIMEOUT_S = 10.0
_MAX_DENIALS = 3
"""More would push a task's other events out."""


class TaskListeners:
    """One listener for each allocation, with its own connection and rate limits."""

    def __init__(
        self, new_context: Callable[[], ConsulApi], credentials: Callable[[], tuple[str, str]]
    ) -> None:
        """`credentials` returns the node's ID and secret."""
        self._new_context = new_context
        self._credentials = credentials
        self._open: dict[str, tuple[asyncio.Server, ApiServer]] = {}

    async def open(
        self,
        alloc_id: str,
        namespace: str,
        listening: socket.socket,
        emit: Callable[[str], None] | None = None,
    ) -> None:
        """Serve an allocation of a Nomad namespace on a bound socket, and take ownership of the socket.

        `emit` adds a task event. Many Consul clients hide a denied request, so each reason is reported once.
        """
        reported: set[str] = set()

        def report_denial(reason: str) -> None:
            if emit is not None and reason not in reported and len(reported) < _MAX_DENIALS:
                reported.add(reason)
                emit(one_line(f"A Consul API request was denied: {reason[:300]}"))

        api = self._new_context()
        identity = _GroupIdentity(api.caller, alloc_id, self._credentials)
        workload = Workload(namespace=namespace, token=identity.token, report_denial=report_denial)
        config = dataclasses.replace(api.config, single_client=True)
        api = dataclasses.replace(api, workload=workload, config=config)
        server = ApiServer(create_consul_app(api))
        await server.start()
        self._open[alloc_id] = await server.serve_socket(listening), server

    def is_open(self, alloc_id: str) -> bool:
        """Return whether this process serves the allocation."""
        return alloc_id in self._open

    async def close(self, alloc_id: str) -> None:
        """Close an allocation's listener and connections; may be called twice."""
        if alloc_id in self._open:
            listener, server = self._open.pop(alloc_id)
            listener.close()
            await server.stop()

    async def stop(self) -> None:
        """Close every listener. The next agent process opens them again."""
        await asyncio.gather(*map(self.close, list(self._open)))


class _GroupIdentity:
    """An allocation's workload identity, signed on first use."""

    def __init__(
        self, caller: Caller, alloc_id: str, credentials: Callable[[], tuple[str, str]]
    ) -> None:
        self._caller = caller
        self._alloc_id = alloc_id
        self._credentials = credentials
        self._signing = asyncio.Lock()
        self._token = ""
        self._due_s = -math.inf

    async def token(self) -> str:
        now_s = asyncio.get_running_loop().time()
        if now_s < self._due_s or (self._token and self._signing.locked()):
            return self._token
        async with self._signing:
            if now_s >= self._due_s:
                try:
                    self._token, self._due_s = await self._sign(), now_s + RENEW_S
                except NomadError:
                    if not self._token:
                        raise
                    self._due_s = now_s + RETRY_S
        return self._token

    async def _sign(self) -> str:
        node_id, secret_id = self._credentials()
        request = calls.SignIdentitiesRequest(
            node_id=node_id, secret_id=secret_id, alloc_id=self._alloc_id, task=""
        )
        reply = await self._caller.call(allocs.SIGN_IDENTITIES, request, timeout_s=_SIGN_TIMEOUT_S)
        return reply.identities[0].jwt
