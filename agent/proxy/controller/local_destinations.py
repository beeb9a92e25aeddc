"""Keep jobs from using the proxy to reach its host's loopback interface, a cloud metadata service, or what policy blocks."""

import asyncio
from collections.abc import Collection

from msgspec.structs import replace

from nomadpy.agent.proxy.listen_addresses import DENY_LOCAL
from nomadpy.config.interfaces import host_ip_addresses
from nomadpy.models.network.addresses import destination_of, is_host_local, is_within
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService
from nomadpy.runtime import logs

log = logs.get(__name__)


class LocalDestinations:
    """Filters successive service tables, and logs each denied instance once."""

    def __init__(self) -> None:
        self._denied: set[tuple[str, str]] = set()

    def removed_from(self, services: list[ProxiedService]) -> list[ProxiedService]:
        """Return the services without their denied instances. Host names must already be resolved."""
        before, self._denied = self._denied, set()
        return [self._filter(service, before) for service in services]

    def _filter(self, service: ProxiedService, logged: set[tuple[str, str]]) -> ProxiedService:
        allowed: list[ProxiedInstance] = []
        for instance in service.instances:
            if not (instance.maybe_local and is_host_local(instance.address)):
                allowed.append(instance)
                continue
            self._denied.add((service.namespace, instance.id))
            if (service.namespace, instance.id) not in logged:
                log.warning(
                    "ignoring service address that is local to this host",
                    namespace=service.namespace,
                    service=service.name,
                    address=instance.address,
                    option=DENY_LOCAL,
                )
        return replace(service, instances=allowed)


class BlockedDestinations:
    """Like LocalDestinations, for the limits that the servers put on addresses that jobs chose."""

    def __init__(self) -> None:
        self._logged: set[tuple[str, str, str]] = set()

    async def removed_from(self, services: list[ProxiedService]) -> list[ProxiedService]:
        """Return the services without their blocked instances. Host names must already be resolved."""
        limited = [
            (service, instance)
            for service in services
            for instance in service.instances
            if instance.forbidden_hosts or instance.egress is not None
        ]
        if not limited:
            return services
        host_ips = await asyncio.to_thread(host_ip_addresses)
        logged, self._logged = self._logged, set()
        for service, instance in limited:
            if _is_blocked(instance, host_ips):
                self._logged.add(key := (service.namespace, service.name, instance.address))
                if key not in logged:
                    log.warning(
                        "ignoring service address that network policy blocks",
                        namespace=service.namespace,
                        service=service.name,
                        address=instance.address,
                        port=instance.port,
                    )
        return [
            replace(
                row,
                instances=[
                    instance for instance in row.instances if not _is_blocked(instance, host_ips)
                ],
            )
            for row in services
        ]


def _is_blocked(instance: ProxiedInstance, host_ips: Collection[str]) -> bool:
    if not instance.forbidden_hosts and instance.egress is None:
        return False
    address = str(destination_of(instance.address))
    # The servers do not know all of this host's addresses, such as those of its bridges.
    aliases = host_ips if address in host_ips or is_host_local(address) else (address,)
    if any(alias in instance.forbidden_hosts for alias in aliases):
        return True
    return instance.egress is not None and not any(
        is_within(block, address) for block in instance.egress
    )
