"""Run the queries in `retry_join` at startup, and again whenever the agent has no contact with its cluster."""

import asyncio
from typing import TYPE_CHECKING

from nomadpy.agent.servers import discovery
from nomadpy.agent.servers.server_list import ServerList
from nomadpy.config.model import Config
from nomadpy.daemon.settings import rpc_address
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.entropy import Entropy

if TYPE_CHECKING:
    from nomadpy.agent.agent import Agent
    from nomadpy.daemon.setup.server_process import ServerProcess

log = logs.get(__name__)

FIRST_RETRY_S, LONGEST_RETRY_S = 4.0, 60.0
"""A whole fleet can lose its servers at once, and cloud APIs have rate limits."""


class ServerSearch:
    """Passes the results to the server, or else to the client's `servers`."""

    def __init__(
        self,
        config: Config,
        server: ServerProcess | None,
        agent: Agent | None,
        servers: ServerList | None,
        entropy: Entropy,
    ) -> None:
        self._ports = config.ports
        self._members = None if server is None else server.server.members
        self._agent = agent
        self._servers = servers
        self._backoff = Backoff(entropy, first_s=FIRST_RETRY_S, most_s=LONGEST_RETRY_S)
        self._queries = list(filter(discovery.is_supported, discovery.queries(config)))
        for problem in discovery.problems(config):
            log.warning("cannot search for servers", reason=problem)
        if self._members is not None and discovery.queries(config):
            self._members.discovered = None

    async def run(self) -> None:
        """Search until canceled. Returns at once if there are no queries."""
        previous: list[str] = []
        while self._queries:
            if not previous or self._is_cut_off():
                if addresses := await self._look_up():
                    if addresses != previous:
                        log.info("discovered servers", servers=",".join(addresses))
                    previous = addresses
                    self._use(addresses)
            else:
                self._backoff.reset()
            await asyncio.sleep(self._backoff.next_s())

    async def _look_up(self) -> list[str]:
        addresses: set[str] = set()
        for query in self._queries:
            try:
                addresses.update(
                    rpc_address(a, self._ports) for a in await discovery.look_up(query)
                )
            except discovery.DiscoveryError as error:
                log.warning("failed to discover servers", error=str(error))
        return sorted(addresses)

    def _is_cut_off(self) -> bool:
        if self._members is not None:
            return self._members.is_alone()
        return self._agent is not None and bool(self._agent.registration.problem)

    def _use(self, addresses: list[str]) -> None:
        if self._members is not None:
            self._members.discovered = addresses
        elif self._servers is not None and self._agent is not None:
            self._servers.set_discovered(addresses)
            self._agent.registration.request_heartbeat()
