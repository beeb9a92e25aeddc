"""Fetch the names of the `consul` domain from the servers, once something on the node needs them. Runs in the agent."""

import asyncio
from collections.abc import Callable

import msgspec

from nomadpy.agent.dns.consul_directory import TOP
from nomadpy.agent.proxy.controller.table_watcher import NAMES_WAIT_S, pause_s, tables
from nomadpy.agent.proxy.instance_resolver import Names
from nomadpy.agent.services.certificates import NodeProof
from nomadpy.models.network.addresses import destination_of
from nomadpy.models.nodes.proxy import ConsulNames, ProxiedInstance, ProxiedService, unpack_consul
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import proxies
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.event_loop.notifier import ChangeNotifier


class ConsulFeed:
    """`known` is None until the servers have answered."""

    def __init__(self, caller: Caller, proof: Callable[[], NodeProof], entropy: Entropy) -> None:
        self._caller = caller
        self._proof = proof
        self._entropy = entropy
        self.wanted = asyncio.Event()
        self.known: ConsulNames | None = None
        self.changes = ChangeNotifier()

    async def follow(self) -> None:
        """Wait until `wanted` is set, and then watch the servers forever."""
        await self.wanted.wait()
        resolver, names = Names(), ConsulNames()
        async for table in tables(
            proxies.CONSUL_NAMES, self._caller, self._proof, self._entropy, wait_s=NAMES_WAIT_S
        ):
            if table.packed:
                names = await asyncio.to_thread(unpack_consul, table.packed)
            hosts = await resolver.resolved(_outside_hosts(names))
            addresses = {host.name: host.instances[0].address for host in hosts if host.instances}
            resolved = msgspec.structs.replace(names, resolved=addresses)
            if resolved != self.known:
                self.known = resolved
                self.changes.beat()
            await asyncio.sleep(pause_s(names.services))


def _outside_hosts(names: ConsulNames) -> list[ProxiedService]:
    """Return a service for each address that the host's resolver must look up, named after it."""
    addresses = [(node.namespace, node.address) for node in names.nodes]
    for service in names.services:
        addresses += [(service.namespace, instance.address) for instance in service.instances]
    return [
        ProxiedService(
            namespace=namespace, name=host, instances=[ProxiedInstance(id="", address=host, port=0)]
        )
        for namespace, host in dict.fromkeys(addresses)
        if host
        and destination_of(host) is None
        and not host.lower().rstrip(".").endswith(f".{TOP}")
    ]
