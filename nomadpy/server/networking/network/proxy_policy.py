"""Apply network policy to the proxy's table. The kernel trusts the proxy, so it must not connect where a job could not."""

import functools

from msgspec.structs import replace

from nomadpy.feature_state.network.alloc_endpoints import profile_of
from nomadpy.feature_state.network.schema import ALLOC_ENDPOINTS
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.exclusive_resources import ports_of
from nomadpy.models.jobs.job import find_group
from nomadpy.models.network.addresses import destination_of
from nomadpy.models.network.policy import Profile, may_connect
from nomadpy.models.nodes.host_ports import DEFAULT_AGENT_PORTS, agent_ports
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.server.networking.network.closed_ports import node_addresses, port_profile
from nomadpy.state.reads import Reads
from nomadpy.state.tables.service_blocks import service_blocks


class ProxyPolicy:
    """Restricts one table. Afterward, `uses_all_ports` is whether the result depends on every node and allocation."""

    def __init__(self, reads: Reads, services: list[ProxiedService]) -> None:
        self._reads = reads
        self._services = services
        self._proxy_ports = {service.port for service in services}
        self.uses_all_ports = False

    def restricted(self) -> list[ProxiedService]:
        """Return the services with the limits that nodes enforce on each instance."""
        return [
            replace(service, instances=[self._restrict(service, row) for row in service.instances])
            for service in self._services
        ]

    def _restrict(self, service: ProxiedService, instance: ProxiedInstance) -> ProxiedInstance:
        alloc = self._reads.alloc(instance.alloc_id) if instance.alloc_id else None
        profile = self._profile(alloc) if alloc else Profile(namespace=service.namespace, job="")
        # A service's own `allow` list already names its callers.
        is_open = service.publish or (service.allow is not None and not profile.isolate)
        if not is_open and (rule := port_profile(self._reads, profile)):
            instance = replace(instance, callers=[rule.implied_entry, *rule.allow_from])
        if alloc is not None and not _has_chosen_address(alloc, service.name, instance):
            return instance
        self.uses_all_ports = True
        address = str(destination_of(instance.address))
        if owner := self._reads.rows(ALLOC_ENDPOINTS).get(address):
            allowed = may_connect(profile, owner.profile, isolated=True)
            return instance if allowed else replace(instance, forbidden_hosts=[address])
        return replace(
            instance, forbidden_hosts=self._hosts(instance.port, profile), egress=profile.egress
        )

    def _hosts(self, port: int, caller: Profile) -> list[str]:
        """Return the addresses of the nodes where a port belongs to the agent, the proxy or a job that is closed to the caller."""
        node_ids = {
            node.id
            for node in self._reads.nodes()
            if port in self._proxy_ports
            or any(held.port == port for held in agent_ports(node) or DEFAULT_AGENT_PORTS)
        }
        node_ids.update(
            alloc.node_id
            for alloc in self._holders.get(port, ())
            if not may_connect(caller, self._profile(alloc), isolated=True)
        )
        return sorted(
            {host for node_id in node_ids for host in node_addresses(self._reads, node_id)}
        )

    @functools.cached_property
    def _holders(self) -> dict[int, list[Allocation]]:
        holders: dict[int, list[Allocation]] = {}
        for alloc in self._reads.allocs():
            if alloc.client_status not in CLIENT_TERMINAL:
                for _, port, *_ in ports_of(alloc):
                    holders.setdefault(port, []).append(alloc)
        return holders

    def _profile(self, alloc: Allocation) -> Profile:
        job = self._reads.job(alloc.namespace, alloc.job_id) or alloc.job
        return profile_of(job) if job else Profile(namespace=alloc.namespace, job=alloc.job_id)


def _has_chosen_address(alloc: Allocation, name: str, instance: ProxiedInstance) -> bool:
    """Whether the address may come from a block's `address`, and is not one of the allocation's own ports."""
    return any(
        block.address and (block.name == name or "${" in block.name)
        for _, block in service_blocks(find_group(alloc.job, alloc.task_group))
    ) and all(port[:2] != (instance.address, instance.port) for port in ports_of(alloc))
