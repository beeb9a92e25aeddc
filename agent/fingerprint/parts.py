"""Inputs and results of fingerprinters."""

import msgspec

from nomadpy.models.jobs.resources import NetworkResource
from nomadpy.models.nodes.node import (
    DriverInfo,
    HostNetworkInfo,
    HostVolumeInfo,
    Node,
    NodeCpuResources,
    NodeNetworkResource,
    NodeProcessors,
    NodeReservedResources,
    NodeResources,
)


class FingerprintConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Operator overrides for fingerprinting. Zero and "" mean autodetect.

    data_dir: a directory on the disk that tasks use. network_interface: "" uses the default route's; dev mode sets
    "lo". network_speed: Mbit/s. cpu_total_compute: MHz. reservable_cores: "0-3,6". reserved_*: withheld from tasks,
    in MHz and MiB. reserved_ports: "22,8000-8010". host_networks, host_volumes: by name. http_addr: the advertised
    address. version: the value of `nomad.version`, for tools that compare versions.
    cluster_address: the local address that tasks use. nat_address: the address that is forwarded to this host.
    """

    data_dir: str = "/"
    network_interface: str = ""
    network_speed: int = 0
    cpu_total_compute: int = 0
    memory_total_mb: int = 0
    disk_total_mb: int = 0
    reservable_cores: str = ""
    reserved_cpu_mhz: int = 0
    reserved_memory_mb: int = 0
    reserved_disk_mb: int = 0
    reserved_cores: str = ""
    reserved_ports: str = ""
    min_dynamic_port: int = 20000
    max_dynamic_port: int = 32000
    host_networks: dict[str, HostNetworkInfo] = {}
    host_volumes: dict[str, HostVolumeInfo] = {}
    cgroup_parent: str = "nomad.slice"
    http_addr: str = ""
    version: str = "2.0.0"
    query_aws: bool = False
    cluster_address: str = ""
    nat_address: str = ""
    behind_nat: bool = False
    public_address: str = ""


class Part(msgspec.Struct, frozen=True, kw_only=True):
    """One fingerprinter's result. Fields that it does not set are None."""

    attributes: dict[str, str] = {}
    cpu: NodeCpuResources | None = None
    processors: NodeProcessors | None = None
    memory_mb: int | None = None
    disk_mb: int | None = None
    networks: list[NetworkResource] | None = None
    node_networks: list[NodeNetworkResource] | None = None
    host_volumes: dict[str, HostVolumeInfo] | None = None


class FingerprintResult(msgspec.Struct, frozen=True, kw_only=True):
    """The merged fingerprint. failed: names of the fingerprinters that raised an error."""

    attributes: dict[str, str]
    resources: NodeResources
    reserved: NodeReservedResources
    drivers: dict[str, DriverInfo]
    links: dict[str, str] = {}
    meta: dict[str, str] = {}
    host_networks: dict[str, HostNetworkInfo] | None = None
    host_volumes: dict[str, HostVolumeInfo] = {}
    cgroup_parent: str = ""
    failed: list[str] = []

    def node(self) -> Node:
        """Build a Node from the fingerprint, without its identity."""
        return Node(
            attributes=self.attributes,
            node_resources=self.resources,
            reserved_resources=self.reserved,
            drivers=self.drivers,
            links=self.links,
            meta=self.meta,
            host_networks=self.host_networks,
            host_volumes=self.host_volumes,
            cgroup_parent=self.cgroup_parent,
        )


def parse_ids(text: str) -> list[int]:
    """Parse `0-2,5` as [0, 1, 2, 5]. As in Nomad, `2-0` means `0-2`. Raises ValueError."""
    ids: set[int] = set()
    for part in filter(None, (p.strip() for p in text.split(","))):
        bounds = [int(bound) for bound in part.split("-", maxsplit=1)]
        ids.update(range(min(bounds), max(bounds) + 1))
    return sorted(ids)


def format_ids(ids: list[int]) -> str:
    """The reverse of `parse_ids`, with ranges."""
    parts: list[str] = []
    start = previous = -2
    for number in [*sorted(ids), -9]:
        if number == previous + 1:
            previous = number
            continue
        if start >= 0:
            parts.append(str(start) if start == previous else f"{start}-{previous}")
        start = previous = number
    return ",".join(parts)


def file_text(path: str) -> str:
    """Read a small system file. Returns "" if it is unreadable."""
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            return file.read().strip()
    except OSError:
        return ""
