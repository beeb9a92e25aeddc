"""Requested and allocated resources: CPU in MHz, memory and disk in MiB, ports, devices, NUMA."""

from types import NoneType

import msgspec

from nomadpy.models.base import Wire, always
from nomadpy.models.jobs.constraint import Affinity, Constraint
from nomadpy.models.jobs.lifecycle import TaskLifecycle

NOMINAL_SHARE = 1
"""The share of a task whose use of a device is unknown. It keeps the device from tasks that need all of it."""


class DNSConfig(Wire, frozen=True, kw_only=True):
    servers: list[str] | None = None
    searches: list[str] | None = None
    options: list[str] | None = None


class Port(Wire, frozen=True, kw_only=True, omit_defaults=True):
    label: str = always(str)
    value: int = 0
    to: int = 0
    host_network: str = always(str)
    ignore_collision: bool = False


class CNIConfig(Wire, frozen=True, kw_only=True):
    args: dict[str, str] | None = None


class NetworkResource(Wire, frozen=True, kw_only=True, omit_defaults=True):
    mode: str = always(str)
    device: str = ""
    cidr: str = ""
    ip: str = ""
    dns: DNSConfig | None = None
    reserved_ports: list[Port] | None = None
    dynamic_ports: list[Port] | None = None
    hostname: str = ""
    mbits: int = 0
    cni: CNIConfig | None = None


class RequestedDevice(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A device request. `share` is an extension that requests thousandths of each device."""

    name: str = always(str)
    count: int | None = always(NoneType)
    constraints: list[Constraint] | None = always(NoneType)
    affinities: list[Affinity] | None = always(NoneType)
    share: int | None = None


class NUMAResource(Wire, frozen=True, kw_only=True):
    affinity: str = ""
    devices: list[str] | None = None


class Resources(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A task's resources. `resize` is an extension; see resizing.py."""

    cpu: int = always(int)
    cores: int = always(int)
    memory_mb: int = always(int)
    memory_max_mb: int = always(int)
    disk_mb: int = always(int)
    networks: list[NetworkResource] | None = always(NoneType)
    devices: list[RequestedDevice] | None = always(NoneType)
    numa: NUMAResource | None = always(NoneType)
    secrets_mb: int = always(int)
    iops: int = always(int)
    resize: str | None = None


class Attribute(Wire, frozen=True, kw_only=True, omit_defaults=True):
    float_val: float | None = msgspec.field(default=None, name="Float")
    int_val: int | None = msgspec.field(default=None, name="Int")
    string_val: str | None = msgspec.field(default=None, name="String")
    bool_val: bool | None = msgspec.field(default=None, name="Bool")
    unit: str = always(str)


class PortMapping(Wire, frozen=True, kw_only=True, omit_defaults=True):
    label: str = always(str)
    value: int = always(int)
    to: int = 0
    host_ip: str = always(str)


class AllocatedCpuResources(Wire, frozen=True, kw_only=True):
    cpu_shares: int = msgspec.field(default=0, name="CpuShares")
    reserved_cores: list[int] | None = None


class AllocatedMemoryResources(Wire, frozen=True, kw_only=True):
    memory_mb: int = 0
    memory_max_mb: int = 0


class AllocatedDeviceResource(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """Allocated devices. `share` is an extension: thousandths of each device, or 0 for whole devices."""

    vendor: str = always(str)
    type: str = always(str)
    name: str = always(str)
    device_ids: list[str] | None = always(NoneType)
    share: int = 0


class AllocatedTaskResources(Wire, frozen=True, kw_only=True):
    cpu: AllocatedCpuResources = msgspec.field(default_factory=AllocatedCpuResources, name="Cpu")
    memory: AllocatedMemoryResources = msgspec.field(default_factory=AllocatedMemoryResources)
    networks: list[NetworkResource] | None = None
    devices: list[AllocatedDeviceResource] | None = None


class AllocatedSharedResources(Wire, frozen=True, kw_only=True):
    disk_mb: int = 0
    networks: list[NetworkResource] | None = None
    ports: list[PortMapping] | None = None


class AllocatedResources(Wire, frozen=True, kw_only=True):
    tasks: dict[str, AllocatedTaskResources] | None = None
    shared: AllocatedSharedResources = msgspec.field(default_factory=AllocatedSharedResources)
    task_lifecycles: dict[str, TaskLifecycle | None] | None = None
