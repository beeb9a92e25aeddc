"""Resolve instances that are registered with a host name, such as a load balancer's."""

import asyncio
import socket

from msgspec.structs import replace

from nomadpy.models.network.addresses import destination_of, is_within
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService
from nomadpy.runtime import logs

log = logs.get(__name__)

RESOLVED_S = 30.0
"""How long a resolved address is cached."""
_LOOKUP_S = 5.0


class Names:
    """A cache of resolved host names."""

    def __init__(self) -> None:
        self._known: dict[str, tuple[float, str]] = {}
        self._last_served_s: dict[str, float] = {}

    async def resolved(self, services: list[ProxiedService]) -> list[ProxiedService]:
        """Return the services with IP addresses only. An instance without a known and permitted address is left out.

        Lookups stop after a while, so that slow names cannot delay all others. The next call continues with the
        namespaces and names that have waited longest.
        """
        hostnames: dict[str, dict[str, str]] = {}
        for service in services:
            for instance in service.instances:
                if destination_of(instance.address) is None:
                    hostnames.setdefault(service.namespace, {})[instance.address] = (
                        instance.forbidden_cidr
                    )
        self._known = {name: self._entry(name) for names in hostnames.values() for name in names}
        self._last_served_s = {
            namespace: self._last_served_s.get(namespace, -1.0) for namespace in hostnames
        }
        await self._refresh(hostnames)
        return [
            self._with_addresses(service) if service.namespace in hostnames else service
            for service in services
        ]

    def _entry(self, name: str) -> tuple[float, str]:
        """Return when a name was last looked up, and its address."""
        return self._known.get(name, (-RESOLVED_S, ""))

    async def _refresh(self, hostnames: dict[str, dict[str, str]]) -> None:
        """hostnames: the forbidden CIDR block of each host name, by namespace."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + _LOOKUP_S
        for namespace in sorted(hostnames, key=self._last_served_s.__getitem__):
            for name in sorted(hostnames[namespace], key=self._entry):
                queried_s, address = self._entry(name)
                if not queried_s + RESOLVED_S <= loop.time() < deadline_s:
                    break
                # After a failure, the last known address may still be valid.
                address = await _look_up(name) or address
                self._known[name] = (loop.time(), address)
                self._last_served_s[namespace] = loop.time()
                if is_within(hostnames[namespace][name], address):
                    log.warning(
                        "ignoring service address that resolves into the cluster network",
                        namespace=namespace,
                        host_name=name,
                    )

    def _with_addresses(self, service: ProxiedService) -> ProxiedService:
        instances: list[ProxiedInstance] = []
        for instance in service.instances:
            address = (
                self._known[instance.address][1]
                if instance.address in self._known
                else instance.address
            )
            if address and not is_within(instance.forbidden_cidr, address):
                instances.append(replace(instance, address=address, forbidden_cidr=""))
        return replace(service, instances=instances)


async def _look_up(name: str) -> str:
    try:
        async with asyncio.timeout(_LOOKUP_S):
            rows = await asyncio.get_running_loop().getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except OSError, ValueError:
        return ""
    return str(rows[0][4][0])
