"""Tell disconnected clients the leader's address.

Clients learn of a moved server from the other servers. A client may know none of the current addresses, after a restore on
another host or after every server has moved, so the leader contacts its HTTP API. It then connects with mutual TLS as usual.
"""

import asyncio
import ssl
from pathlib import Path
from typing import TYPE_CHECKING

import aiohttp

from nomadpy.config.model import Config
from nomadpy.models.nodes.node import Node
from nomadpy.pki.address_proof import address_proof
from nomadpy.pki.roles import common_name
from nomadpy.pki.tls import load_material, rpc_client_context
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import doubled
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.event_loop.ticks import next_tick

if TYPE_CHECKING:
    from nomadpy.daemon.setup.server_process import ServerProcess

log = logs.get(__name__)

ROUND_S = 3.0
MAX_BACKOFF_S = 120.0
TIMEOUT_S = 3.0
CONCURRENCY = 32


class Announcer:
    """Runs alongside a server until canceled."""

    def __init__(self, config: Config, process: ServerProcess, clock: Clock) -> None:
        self._config = config
        self._process = process
        self._clock = clock
        self._retries: dict[str, tuple[float, float]] = {}
        """By node ID: the monotonic time of the next attempt, and the backoff that led to it."""

    async def run(self) -> None:
        """Contact each disconnected client, with exponential backoff."""
        while True:
            await next_tick(ROUND_S)
            if due := self._due():
                try:
                    await self._announce(due)
                except ConfigError as error:
                    log.warning("cannot announce this server's address", error=error.message)

    def _due(self) -> list[Node]:
        server, raft, now = self._process.server, self._process.raft, self._clock.monotonic()
        earlier, self._retries, due = self._retries, {}, []
        for node in self._process.store.snapshot().nodes() if raft.is_leader else ():
            if node.tls_enabled and node.http_addr and server.nodes.get(node.id) is None:
                # A client that knows the address gets one round to reconnect on its own.
                next_s, backoff_s = earlier.get(node.id, (now + ROUND_S / 2, ROUND_S / 2))
                if now >= next_s:
                    backoff_s = doubled(backoff_s, MAX_BACKOFF_S)
                    next_s = now + backoff_s
                    due.append(node)
                self._retries[node.id] = next_s, backoff_s
        return due

    async def _announce(self, nodes: list[Node]) -> None:
        context = await asyncio.to_thread(self._tls_context)
        waiting = iter(nodes)

        async def work(session: aiohttp.ClientSession) -> None:
            for node in waiting:
                await self._announce_to(session, node)

        async with (
            aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(ssl=context, force_close=True),
                timeout=aiohttp.ClientTimeout(total=TIMEOUT_S),
            ) as session,
            asyncio.TaskGroup() as group,
        ):
            for _ in range(min(CONCURRENCY, len(nodes))):
                group.create_task(work(session), name="announce")

    async def _announce_to(self, session: aiohttp.ClientSession, node: Node) -> None:
        address = self._process.server.settings.rpc_address
        try:
            # The node chose its HTTP address, so nothing is sent unless a client certificate of this cluster answers there.
            async with session.put(
                f"https://{node.http_addr}/v1/agent/servers",
                params={"address": address, "proof": address_proof(node.secret_id, address)},
                server_hostname=common_name("client", self._config.region),
                allow_redirects=False,
            ) as response:
                log.debug("announced this server's address", node=node.name, status=response.status)
        except (aiohttp.ClientError, OSError, ValueError) as error:
            log.debug("cannot reach a disconnected client", node=node.name, error=str(error))

    def _tls_context(self) -> ssl.SSLContext:
        tls = self._config.tls
        files = Path(tls.ca_file), Path(tls.cert_file), Path(tls.key_file)
        return rpc_client_context(load_material(*files))
