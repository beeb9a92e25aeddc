"""Follow the servers' reports of departed instances and silent nodes, and reset the connections that they strand.

Tasks outlive their agent, so a silent node proves nothing. Its connections are reset only once its addresses stop responding.
"""

import asyncio
import socket
from collections.abc import Callable, Collection, Iterable
from typing import NoReturn

from msgspec.structs import replace

from nomadpy.agent.proxy.table import Resident
from nomadpy.agent.resets.connections import Connection, ConnectionFinder
from nomadpy.agent.resets.decide import ConnectionIndex
from nomadpy.agent.resets.sockets import Address, abort
from nomadpy.agent.services.certificates import NodeProof
from nomadpy.models.calls.departures import Departure, DeparturesRequest, Destination
from nomadpy.models.envelope import QueryOptions
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import proxies
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most

log = logs.get(__name__)

PASS_DELAYS_S = (1.0, 3.0)
"""The first lets this node stop routing to the instance. The second catches the clients that reconnected before it did."""
UNREACHABLE_S = 12.0
"""How long a silent node must ignore probes. Connections survive a shorter network outage."""
PROBE_S = 1.5
"""A probe's timeout, which allows for one lost packet."""
RECHECK_S = 5.0
"""The time between searches while no silent node is ignoring probes."""
_DISCARD_PORT = 9
_PAUSE_S = 1.0
_WAIT_S = 120.0
_CALL_TIMEOUT_S = 15.0


class HostConnections:
    """The host's side of resets. A failure is logged once, because it usually means that the host lacks a feature."""

    def __init__(self, residents: Callable[[], list[Resident]]) -> None:
        self._residents = residents
        self._finder = ConnectionFinder()
        self._last_errno: int | None = 0

    async def find(
        self, destinations: Iterable[Destination], inside: Collection[str] = ()
    ) -> list[Connection]:
        """See ConnectionFinder."""
        addresses = {row.address for row in destinations}
        try:
            return await asyncio.to_thread(self._finder.find, addresses, self._residents(), inside)
        except OSError as error:
            self._warn(error)
            return []

    async def reset(self, connections: list[Connection], node_id: str, reason: str) -> None:
        """Abort connections to the instances on a node."""

        def abort_all() -> None:
            for connection in connections:
                abort(connection.sock)

        try:
            await asyncio.to_thread(abort_all)
        except OSError as error:
            self._warn(error)
        else:
            log.info(
                "reset connections to an instance",
                count=len(connections),
                node_id=node_id,
                reason=reason,
            )

    async def responds(self, address: Address) -> bool:
        """Whether a host accepts or refuses a connection."""
        try:
            with socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET) as sock:
                sock.setblocking(False)
                async with asyncio.timeout(PROBE_S):
                    await asyncio.get_running_loop().sock_connect(sock, address)
        except OSError as error:
            return isinstance(error, ConnectionRefusedError)
        return True

    def _warn(self, error: OSError) -> None:
        if error.errno != self._last_errno:
            self._last_errno = error.errno
            log.warning(
                "cannot reset connections to lost instances; this needs root and a kernel with CONFIG_INET_DIAG_DESTROY",
                error=str(error),
            )


class ConnectionResetter:
    """One per node."""

    def __init__(
        self,
        host: HostConnections,
        caller: Caller,
        proof: Callable[[], NodeProof],
        entropy: Entropy,
    ) -> None:
        self._host = host
        self._caller = caller
        self._proof = proof
        self._entropy = entropy
        self._silent: dict[str, tuple[Destination, ...]] = {}
        self._silent_changed = asyncio.Event()
        self._unreachable_since_s: dict[str, float] = {}

    async def run(self) -> None:
        """Run until canceled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch_silent_nodes(), name="resets-probes")
            await self._follow_servers(tasks)

    async def _follow_servers(self, tasks: asyncio.TaskGroup) -> NoReturn:
        backoff, since = Backoff(self._entropy, most_s=RECHECK_S), 0
        options = QueryOptions(wait_ns=int(_WAIT_S * 1e9), allow_stale=True)
        while True:
            node = self._proof()
            request = DeparturesRequest(
                node_id=node.node_id, secret_id=node.secret_id, since=since, options=options
            )
            try:
                reply = await self._caller.call(
                    proxies.DEPARTURES, request, timeout_s=_WAIT_S + _CALL_TIMEOUT_S
                )
            except NomadError as error:
                log.warning("failed to fetch departed instances", error=error.message)
                await asyncio.sleep(backoff.next_s())
                continue
            backoff.reset()
            since = reply.index
            if reply.silent != self._silent:
                self._silent = reply.silent
                self._silent_changed.set()
            if reply.departures:
                tasks.create_task(self._reset_after(reply.departures), name="resets")
            await asyncio.sleep(_PAUSE_S)

    async def _reset_after(self, departures: list[Departure]) -> None:
        now = asyncio.get_running_loop().time
        received_s = now()
        destinations = [row for departure in departures for row in departure.destinations]
        inside = {departure.service.alloc_id for departure in departures if departure.service}
        for delay_s in PASS_DELAYS_S:
            await asyncio.sleep(delay_s)
            elapsed_s = now() - received_s
            index = ConnectionIndex(await self._host.find(destinations, inside))
            for departure in departures:
                aged = replace(departure, age_s=departure.age_s + elapsed_s)
                if stranded := index.stranded_by(aged, self._proof().node_id):
                    await self._host.reset(stranded, departure.node_id, departure.reason)

    async def _watch_silent_nodes(self) -> NoReturn:
        while True:
            self._silent_changed.clear()
            silent, pause_s = self._silent, None
            for node_id in self._unreachable_since_s.keys() - silent.keys():
                del self._unreachable_since_s[node_id]
            if silent:
                destinations = [row for rows in silent.values() for row in rows]
                index = ConnectionIndex(await self._host.find(destinations))
                checks = [self._check(node_id, index.to(rows)) for node_id, rows in silent.items()]
                pause_s = _PAUSE_S if any(await asyncio.gather(*checks)) else RECHECK_S
            await wait_at_most(self._silent_changed, pause_s)

    async def _check(self, node_id: str, connections: list[Connection]) -> bool:
        """Reset the connections to a silent node if that is due. Returns whether it is ignoring probes."""
        if not connections:
            return False
        now = asyncio.get_running_loop().time
        started_s = now()
        if await self._is_reachable(connections):
            self._unreachable_since_s.pop(node_id, None)
            return False
        unreachable_s = now() - self._unreachable_since_s.setdefault(node_id, started_s)
        stranded = [row for row in connections if row.sock.quiet_s >= UNREACHABLE_S]
        if stranded and unreachable_s >= UNREACHABLE_S:
            await self._host.reset(stranded, node_id, "its host does not respond")
        return True

    async def _is_reachable(self, connections: list[Connection]) -> bool:
        """Try a closed port first, because MySQL blocks hosts that keep connecting without a login. A firewall may hide it."""
        host, port = min(connections, key=lambda row: row.sock.quiet_s).instance
        responds = self._host.responds
        return await responds((host, _DISCARD_PORT)) or await responds((host, port))
