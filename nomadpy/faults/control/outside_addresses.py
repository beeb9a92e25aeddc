"""Find the addresses at which a caller reaches a dependency outside the cluster."""

import asyncio
import contextlib
import re
import socket

from nomadpy.agent.task_env import group_of
from nomadpy.config.addresses import is_ip
from nomadpy.faults.injector.traffic import Traffic
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.runtime.errors import InvalidRequestError

MAX_ADDRESSES = 256
_LOOKUP_S = 4.0
_REFRESH_S = 1.0


class OutsideAddresses:
    """Addresses accumulate, because a name can rotate among them while the caller keeps its connections."""

    def __init__(self, host: str, port: int) -> None:
        self._host = host
        self._port = port
        self._addresses = {host} if is_ip(host) else set()

    async def require(self, alloc: Allocation) -> None:
        """Raise InvalidRequestError unless the dependency has an address."""
        if self.traffic_of(alloc).peers:
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_LOOKUP_S):
                await self._resolve()
        if not self._addresses:
            raise InvalidRequestError(
                f'cannot resolve "{self._host}"; check the name, or use its IP address'
            )

    async def follow(self) -> None:
        """Add a resolved name's new addresses until canceled."""
        while not is_ip(self._host):
            await asyncio.sleep(_REFRESH_S)
            if 0 < len(self._addresses) < MAX_ADDRESSES:
                await self._resolve()

    def traffic_of(self, alloc: Allocation) -> Traffic:
        """Return a caller's traffic to the dependency."""
        addresses = sorted(_extra_hosts(alloc, self._host) or self._addresses)[:MAX_ADDRESSES]
        peers = tuple((address, self._port) for address in addresses)
        return Traffic(peers=peers, host_name=self._host)

    async def _resolve(self) -> None:
        loop = asyncio.get_running_loop()
        with contextlib.suppress(OSError):
            records = await loop.getaddrinfo(self._host, None, type=socket.SOCK_STREAM)
            self._addresses.update(str(record[4][0]) for record in records)


def _extra_hosts(alloc: Allocation, host: str) -> set[str]:
    addresses = set()
    for task in group_of(alloc).tasks or ():
        entries = (task.config or {}).get("extra_hosts")
        if not isinstance(entries, list):
            continue
        for entry in entries:
            match = re.fullmatch(r"([^:=]+)[:=]\[?([^\]]+)\]?", str(entry))
            if match and match[1].lower() == host and is_ip(match[2]):
                addresses.add(match[2])
    return addresses
