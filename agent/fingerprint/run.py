"""Run all fingerprinters and merge their results.

A fingerprinter that fails is logged and skipped, so it never prevents the agent from starting.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import Protocol

from nomadpy.agent.drivers.base import DriverFingerprint
from nomadpy.agent.fingerprint import aws, cpu, drivers, host, memory, network, storage
from nomadpy.agent.fingerprint.parts import FingerprintConfig, FingerprintResult, Part, parse_ids
from nomadpy.models.jobs.resources import NetworkResource
from nomadpy.models.nodes.node import (
    Node,
    NodeCpuResources,
    NodeDiskResources,
    NodeMemoryResources,
    NodeNetworkResource,
    NodeProcessors,
    NodeReservedCpuResources,
    NodeReservedDiskResources,
    NodeReservedMemoryResources,
    NodeReservedNetworkResources,
    NodeReservedResources,
    NodeResources,
)
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock

log = logs.get(__name__)

Fingerprinter = Callable[[FingerprintConfig], Part]

FINGERPRINTERS: dict[str, Fingerprinter] = {
    "host": host.fingerprint,
    "cpu": cpu.fingerprint,
    "memory": memory.fingerprint,
    "storage": storage.fingerprint,
    "network": network.fingerprint,
    "volumes": storage.volumes,
    "aws": aws.LastKnown(),
}


class FingerprintsDrivers(Protocol):
    """The part of agent.drivers.registry.Drivers that fingerprinting needs."""

    async def fingerprint_all(self) -> dict[str, DriverFingerprint]:
        """Every driver's state; never raises."""
        ...


class HostFingerprint:
    """Fingerprints the host on each call. The agent calls it at startup and then periodically."""

    def __init__(
        self,
        config: FingerprintConfig,
        available: FingerprintsDrivers,
        clock: Clock,
        fingerprinters: Mapping[str, Fingerprinter] | None = None,
    ) -> None:
        self._config = config
        self._drivers = available
        self._clock = clock
        self._fingerprinters = FINGERPRINTERS if fingerprinters is None else dict(fingerprinters)

    async def __call__(self) -> Node:
        """Return the node as fingerprinted from the host."""
        return (await self.look()).node()

    async def look(self) -> FingerprintResult:
        """Run all fingerprinters concurrently: file reads in a thread, drivers on the event loop."""
        parts, driver_fingerprints = await asyncio.gather(
            asyncio.to_thread(self._parts), self._drivers.fingerprint_all()
        )
        return merge(self._config, parts, driver_fingerprints, self._clock.now_ns())

    def _parts(self) -> dict[str, Part | None]:
        return {
            name: self._part(name, fingerprinter)
            for name, fingerprinter in self._fingerprinters.items()
        }

    def _part(self, name: str, fingerprinter: Fingerprinter) -> Part | None:
        try:
            return fingerprinter(self._config)
        except Exception as error:  # noqa: BLE001
            # Skip this fingerprinter and continue with the others.
            log.warning("fingerprint failed", fingerprint=name, error=f"{error!r}")
            return None


def merge(
    config: FingerprintConfig,
    parts: Mapping[str, Part | None],
    found: Mapping[str, DriverFingerprint],
    now_ns: int,
) -> FingerprintResult:
    """Merge the results; later ones take precedence. Pure."""
    attributes: dict[str, str] = {}
    cpu_resources, processors = NodeCpuResources(), NodeProcessors()
    memory_mb = disk_mb = 0
    networks: list[NetworkResource] = []
    node_networks: list[NodeNetworkResource] = []
    volumes = {}
    for part in parts.values():
        if part is None:
            continue
        attributes.update(part.attributes)
        cpu_resources = part.cpu or cpu_resources
        processors = part.processors or processors
        memory_mb = memory_mb if part.memory_mb is None else part.memory_mb
        disk_mb = disk_mb if part.disk_mb is None else part.disk_mb
        networks += part.networks or []
        node_networks += part.node_networks or []
        volumes.update(part.host_volumes or {})
    attributes.update(drivers.attributes(found))
    return FingerprintResult(
        attributes=dict(sorted(attributes.items())),
        resources=NodeResources(
            cpu=cpu_resources,
            memory=NodeMemoryResources(memory_mb=memory_mb),
            disk=NodeDiskResources(disk_mb=disk_mb),
            networks=networks or None,
            node_networks=node_networks or None,
            processors=processors,
            min_dynamic_port=config.min_dynamic_port,
            max_dynamic_port=config.max_dynamic_port,
        ),
        reserved=reserved(config),
        drivers=drivers.infos(found, now_ns),
        host_networks=config.host_networks or None,
        host_volumes=volumes,
        cgroup_parent=config.cgroup_parent,
        failed=[name for name, part in parts.items() if part is None],
    )


def reserved(config: FingerprintConfig) -> NodeReservedResources:
    """Return the resources that the operator withholds from tasks."""
    return NodeReservedResources(
        cpu=NodeReservedCpuResources(
            cpu_shares=config.reserved_cpu_mhz,
            reserved_cpu_cores=parse_ids(config.reserved_cores) or None,
        ),
        memory=NodeReservedMemoryResources(memory_mb=config.reserved_memory_mb),
        disk=NodeReservedDiskResources(disk_mb=config.reserved_disk_mb),
        networks=NodeReservedNetworkResources(reserved_host_ports=config.reserved_ports),
    )
