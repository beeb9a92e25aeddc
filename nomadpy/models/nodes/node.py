"""Nodes: a client's resources, drivers, drain state and node pool."""

import msgspec

from nomadpy.models.base import ZERO_TIME, Duration, Time, Wire, always
from nomadpy.models.gotime import from_ns
from nomadpy.models.jobs.resources import Attribute, NetworkResource

ALL_POOL = "all"
"""The built-in pool that contains every node."""
DEFAULT_POOL = "default"


VERSION_ATTRIBUTE = "nomadpy.version"
"""The node attribute with the nomadpy version."""


FEATURES_ATTRIBUTE = "nomadpy.features"
"""The node attribute that lists features that earlier releases silently ignore, so that constraints can require them."""
ORDERED_PRESTART = "ordered-prestart"
REDIRECTED_UPSTREAMS = "redirected-upstreams"
CONNECT_LISTENERS = "connect-listeners"
"""Ingress gateways and exposed paths."""
CLUSTER_IMAGES = "cluster-images"
RUN_FILES = "run-files"
WARM_WORKERS = "warm-workers"
WORKER_BATCHES = "worker-batches"
"""Batches of runs, and restarts after a number of them."""
PINNED_IMAGES = "pinned-images"
SEEDED_VOLUMES = "seeded-volumes"
IMAGE_MOUNTS = "image-mounts"
FENCING = "fencing"
ATTACHED_TASKS = "attached-tasks"
CLUSTER_NAMES = "cluster-names"
"""`cluster.local` and `tasks.` names, port aliases and NOMAD_ALLOC_IP."""
DNSRR = "dnsrr"
SANDBOXED_PREVIEWS = "sandboxed-previews"
EXTENDED_FAULTS = "extended-faults"
"""The service faults of log format 14."""
TARGETED_FAULTS = "targeted-faults"
"""The service faults of log format 15."""
SHARED_DNS_PORT = "shared-dns-port"
"""A proxy on port 53 leaves the bridges to cluster DNS."""
RESTORED_SECRETS = "restored-secrets"
"""Checks keep the values of `secret` blocks across agent restarts."""
SHARED_VOLUME_NAMES = "shared-volume-names"
VOLUME_SUBPATHS = "volume-subpaths"
LONG_GRACE_PERIODS = "long-grace-periods"
"""Imported jobs get their whole `kill_timeout`, unless the node has KILL_TIMEOUT_ATTRIBUTE."""
RESIZING = "resizing"
SCRATCH_DIRECTORIES = "scratch-directories"
SHARED_PROCESSES = "shared-processes"
"""Docker's `pid_mode` may name another container of the allocation."""
STARTUP_CHECKS = "startup-checks"
UNLIMITED_MEMORY = "unlimited-memory"
"""Docker's `memory_hard_limit` may be -1."""
SWARM_TEMPLATES = "swarm-templates"
"""SLOT_VARIABLE, and DNS names for ALIAS_TAG."""
DOCKER_OPTIONS_ATTRIBUTE = "driver.docker.extra_options"
"""The task options that not every version of the driver has."""
KILL_TIMEOUT_ATTRIBUTE = "nomadpy.max_kill_timeout_s"
"""Present if the operator has set `client.max_kill_timeout`."""
FEATURES = f"{ORDERED_PRESTART},{VOLUME_SUBPATHS},{LONG_GRACE_PERIODS},{REDIRECTED_UPSTREAMS},{CONNECT_LISTENERS},{CLUSTER_IMAGES},{RUN_FILES},{PINNED_IMAGES},{SEEDED_VOLUMES},{IMAGE_MOUNTS},{CLUSTER_NAMES},{DNSRR},{SANDBOXED_PREVIEWS},{EXTENDED_FAULTS},{TARGETED_FAULTS},{SHARED_DNS_PORT},{ATTACHED_TASKS},{FENCING},{RESTORED_SECRETS},{SHARED_VOLUME_NAMES},{RESIZING},{SWARM_TEMPLATES},{WARM_WORKERS},{SCRATCH_DIRECTORIES},{SHARED_PROCESSES},{STARTUP_CHECKS},{UNLIMITED_MEMORY},{WORKER_BATCHES}"


PRESSURE_ATTRIBUTE = "unique.pressure"
"""The node attribute that lists exhausted resources. It is absent if there are none."""
DEPENDENCIES_ATTRIBUTE = "unique.failing_dependencies"
"""The same for failing dependencies. dependencies.py has its format."""


class NodeNetworkAddress(Wire, frozen=True, kw_only=True):
    family: str = ""
    alias: str = ""
    address: str = ""
    reserved_ports: str = ""
    gateway: str = ""


class NodeNetworkResource(Wire, frozen=True, kw_only=True):
    mode: str = ""
    device: str = ""
    mac_address: str = ""
    speed: int = 0
    addresses: list[NodeNetworkAddress] | None = None


class NodeCore(Wire, frozen=True, kw_only=True):
    """One core; speeds in MHz; `grade` is true for a performance core."""

    socket_id: int = 0
    node_id: int = 0
    id: int = 0
    grade: bool = True
    disable: bool = False
    base_speed: int = 0
    max_speed: int = 0
    guess_speed: int = 0


class NodeTopology(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A node's NUMA topology. `bus_associativity` maps PCI bus IDs to NUMA nodes."""

    nodes: list[int] | None = always(lambda: None)
    distances: list[list[int]] | None = always(lambda: None)
    cores: list[NodeCore] | None = always(lambda: None)
    bus_associativity: dict[str, int] | None = None
    override_total_compute: int = always(lambda: 0)
    # The wire spells it without the second "h".
    override_withold_compute: int = always(lambda: 0)


class NodeProcessors(Wire, frozen=True, kw_only=True):
    topology: NodeTopology | None = None


class NodeCpuResources(Wire, frozen=True, kw_only=True):
    cpu_shares: int = msgspec.field(default=0, name="CpuShares")
    total_cpu_cores: int = msgspec.field(default=0, name="TotalCpuCores")
    reservable_cpu_cores: list[int] | None = msgspec.field(default=None, name="ReservableCpuCores")


class NodeMemoryResources(Wire, frozen=True, kw_only=True):
    memory_mb: int = 0


class NodeDiskResources(Wire, frozen=True, kw_only=True):
    disk_mb: int = 0


class NodeDeviceLocality(Wire, frozen=True, kw_only=True):
    pci_bus_id: str = msgspec.field(default="", name="PciBusID")


class NodeDevice(Wire, frozen=True, kw_only=True):
    id: str = ""
    healthy: bool = False
    health_description: str = ""
    locality: NodeDeviceLocality | None = None


class NodeDeviceResource(Wire, frozen=True, kw_only=True):
    vendor: str = ""
    type: str = ""
    name: str = ""
    instances: list[NodeDevice] | None = None
    attributes: dict[str, Attribute] | None = None


class NodeResources(Wire, frozen=True, kw_only=True):
    cpu: NodeCpuResources = msgspec.field(default_factory=NodeCpuResources, name="Cpu")
    memory: NodeMemoryResources = msgspec.field(default_factory=NodeMemoryResources)
    disk: NodeDiskResources = msgspec.field(default_factory=NodeDiskResources)
    networks: list[NetworkResource] | None = None
    devices: list[NodeDeviceResource] | None = None
    min_dynamic_port: int = 0
    max_dynamic_port: int = 0
    node_networks: list[NodeNetworkResource] | None = None
    processors: NodeProcessors = msgspec.field(default_factory=NodeProcessors)


class NodeReservedCpuResources(Wire, frozen=True, kw_only=True):
    cpu_shares: int = msgspec.field(default=0, name="CpuShares")
    reserved_cpu_cores: list[int] | None = msgspec.field(default=None, name="ReservedCpuCores")


class NodeReservedMemoryResources(Wire, frozen=True, kw_only=True):
    memory_mb: int = 0


class NodeReservedDiskResources(Wire, frozen=True, kw_only=True):
    disk_mb: int = 0


class NodeReservedNetworkResources(Wire, frozen=True, kw_only=True):
    reserved_host_ports: str = ""


class NodeReservedResources(Wire, frozen=True, kw_only=True):
    cpu: NodeReservedCpuResources = msgspec.field(
        default_factory=NodeReservedCpuResources, name="Cpu"
    )
    memory: NodeReservedMemoryResources = msgspec.field(default_factory=NodeReservedMemoryResources)
    disk: NodeReservedDiskResources = msgspec.field(default_factory=NodeReservedDiskResources)
    networks: NodeReservedNetworkResources = msgspec.field(
        default_factory=NodeReservedNetworkResources
    )


class DrainSpec(Wire, frozen=True, kw_only=True):
    deadline: Duration = 0
    ignore_system_jobs: bool = False


class DrainStrategy(Wire, frozen=True, kw_only=True):
    """An active drain. A negative `deadline` forces it immediately, and 0 waits indefinitely. `force_deadline` is the resulting
    time.
    """

    deadline: Duration = 0
    ignore_system_jobs: bool = False
    force_deadline: Time = ZERO_TIME
    started_at: Time = ZERO_TIME

    @classmethod
    def starting(cls, spec: DrainSpec, now_ns: int) -> DrainStrategy:
        """Return the strategy of a drain that starts now."""
        return cls(
            deadline=spec.deadline,
            ignore_system_jobs=spec.ignore_system_jobs,
            force_deadline=from_ns(now_ns + spec.deadline if spec.deadline > 0 else 0),
            started_at=from_ns(now_ns),
        )


class NodeEvent(Wire, frozen=True, kw_only=True):
    message: str = ""
    subsystem: str = ""
    details: dict[str, str] | None = None
    timestamp: Time = ZERO_TIME
    create_index: int = 0


class DriverInfo(Wire, frozen=True, kw_only=True):
    attributes: dict[str, str] | None = None
    detected: bool = False
    healthy: bool = False
    health_description: str = ""
    update_time: Time = ZERO_TIME


class HostVolumeInfo(Wire, frozen=True, kw_only=True):
    path: str = ""
    read_only: bool = False
    id: str = ""
    name: str = ""


class HostNetworkInfo(Wire, frozen=True, kw_only=True):
    name: str = ""
    cidr: str = ""
    interface: str = ""
    reserved_ports: str = ""


class CSIControllerInfo(Wire, frozen=True, kw_only=True):
    supports_create_delete: bool = False
    supports_attach_detach: bool = False
    supports_list_volumes: bool = False
    supports_get_capacity: bool = False
    supports_create_delete_snapshot: bool = False
    supports_list_snapshots: bool = False
    supports_clone: bool = False
    supports_read_only_attach: bool = False
    supports_expand: bool = False
    supports_list_volumes_attached_nodes: bool = False
    supports_condition: bool = False
    supports_get: bool = False


class CSITopology(Wire, frozen=True, kw_only=True):
    segments: dict[str, str] | None = None


class CSINodeInfo(Wire, frozen=True, kw_only=True):
    id: str = ""
    max_volumes: int = 0
    accessible_topology: CSITopology | None = None
    requires_node_stage_volume: bool = False
    supports_stats: bool = False
    supports_expand: bool = False
    supports_condition: bool = False


class CSIInfo(Wire, frozen=True, kw_only=True, omit_defaults=True):
    plugin_id: str = always(lambda: "")
    alloc_id: str = always(lambda: "")
    healthy: bool = always(lambda: False)
    health_description: str = always(lambda: "")
    update_time: Time = always(lambda: ZERO_TIME)
    requires_controller_plugin: bool = always(lambda: False)
    requires_topologies: bool = always(lambda: False)
    controller_info: CSIControllerInfo | None = None
    node_info: CSINodeInfo | None = None


class DrainMetadata(Wire, frozen=True, kw_only=True):
    started_at: Time = ZERO_TIME
    updated_at: Time = ZERO_TIME
    status: str = ""
    accessor_id: str = ""
    meta: dict[str, str] | None = None


class Node(Wire, frozen=True, kw_only=True):
    id: str = ""
    datacenter: str = ""
    name: str = ""
    http_addr: str = ""
    tls_enabled: bool = False
    attributes: dict[str, str] | None = None
    node_resources: NodeResources | None = None
    reserved_resources: NodeReservedResources | None = None
    links: dict[str, str] | None = None
    meta: dict[str, str] | None = None
    node_class: str = ""
    node_pool: str = ""
    cgroup_parent: str = ""
    drain: bool = False
    drain_strategy: DrainStrategy | None = None
    scheduling_eligibility: str = ""
    status: str = ""
    status_description: str = ""
    status_updated_at: int = 0
    events: list[NodeEvent] | None = None
    drivers: dict[str, DriverInfo] | None = None
    host_volumes: dict[str, HostVolumeInfo] | None = None
    gc_volumes_on_node_gc: bool = False
    host_networks: dict[str, HostNetworkInfo] | None = None
    csi_controller_plugins: dict[str, CSIInfo] | None = None
    csi_node_plugins: dict[str, CSIInfo] | None = None
    last_drain: DrainMetadata | None = None
    create_index: int = 0
    modify_index: int = 0
    node_max_allocs: int = 0
    computed_class: str = ""
    identity_signing_key_id: str = ""
    last_alloc_update_index: int = 0
    last_missed_heartbeat_index: int = 0
    secret_id: str = ""


NOT_RESPONDING = "not responding"
"""The status description of a suspect node."""


def is_suspect(node: Node | None) -> bool:
    """Whether no server can reach a node that is not down yet."""
    return node is not None and node.status_description == NOT_RESPONDING


def is_drained(node: Node) -> bool:
    """Whether a node is draining, or has stayed ineligible since its last drain."""
    drain = node.last_drain
    if drain is None or drain.status == "canceled" or node.scheduling_eligibility == "eligible":
        return False
    # A node that returned to service and was made ineligible later still runs its tasks.
    for event in reversed(node.events or ()):
        if event.message in ("Node marked as eligible for scheduling", "Node drain strategy unset"):
            return False
        if event.subsystem == "Drain":
            return True
    return node.drain_strategy is not None


REBOOT_DRAIN_KEY = "nomadpy.reboot"
"""The drain metadata that marks a drain as part of `cluster reboot`."""
IN_PLACE = "in-place"
"""The value of that key if the node's work has nowhere to go, so that the drain only keeps new work off the node."""
IN_PLACE_FORMAT = 16


def is_rebooting(node: Node) -> bool:
    """Whether a node is out of service for `cluster reboot`, and so expected back with its disks."""
    drain = node.last_drain
    return drain is not None and REBOOT_DRAIN_KEY in (drain.meta or ()) and is_drained(node)


def reboots_in_place(node: Node) -> bool:
    """Whether a node is out of service for `cluster reboot`, but keeps its tasks until it shuts down."""
    meta = (node.last_drain.meta if node.last_drain else None) or {}
    return meta.get(REBOOT_DRAIN_KEY) == IN_PLACE and is_drained(node)


DISPOSABLE_ATTRIBUTE = "nomadpy.disposable"
"""Present if the client drains itself and leaves the cluster on SIGTERM."""
LEAVE_DRAIN_KEY = "nomadpy.leave"
"""The metadata of a drain that a client started as it shut down. Its value is the node's former eligibility."""
LEFT = "left the cluster"
"""The status description of a node that went down after it started such a drain."""


def is_disposable(node: Node) -> bool:
    """Whether a node is expected to go away with its disks."""
    return DISPOSABLE_ATTRIBUTE in (node.attributes or ())


def is_leaving(node: Node) -> bool:
    """Whether a node has started to drain itself for a shutdown, and has not returned since."""
    drain = node.last_drain
    return drain is not None and LEAVE_DRAIN_KEY in (drain.meta or ()) and is_drained(node)


def has_left(node: Node) -> bool:
    """Whether a node is down because it left the cluster."""
    return node.status_description == LEFT


class NodeListStub(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """`pressure` is an extension that says why the node is under pressure, if it is."""

    address: str = always(lambda: "")
    id: str = always(lambda: "")
    attributes: dict[str, str] | None = None
    datacenter: str = always(lambda: "")
    name: str = always(lambda: "")
    node_class: str = always(lambda: "")
    node_pool: str = always(lambda: "")
    version: str = always(lambda: "")
    drain: bool = always(lambda: False)
    scheduling_eligibility: str = always(lambda: "")
    status: str = always(lambda: "")
    status_description: str = always(lambda: "")
    drivers: dict[str, DriverInfo] | None = always(lambda: None)
    node_resources: NodeResources | None = None
    reserved_resources: NodeReservedResources | None = None
    last_drain: DrainMetadata | None = always(lambda: None)
    create_index: int = always(lambda: 0)
    modify_index: int = always(lambda: 0)
    host_volumes: dict[str, HostVolumeInfo] | None = always(lambda: None)
    pressure: str = ""


class NodePoolSchedulerConfiguration(Wire, frozen=True, kw_only=True):
    scheduler_algorithm: str = ""
    memory_oversubscription_enabled: bool | None = None


class NodePool(Wire, frozen=True, kw_only=True):
    name: str = ""
    description: str = ""
    meta: dict[str, str] | None = None
    node_identity_ttl: Duration = 0
    scheduler_configuration: NodePoolSchedulerConfiguration | None = None
    create_index: int = 0
    modify_index: int = 0
    hash: str | None = None


class NodeMetaResponse(Wire, frozen=True, kw_only=True):
    meta: dict[str, str] | None = None
    dynamic: dict[str, str | None] | None = None
    static: dict[str, str] | None = None


def pressure_of(node: Node) -> str:
    """Return the resources that the node reports as exhausted, or ""."""
    return (node.attributes or {}).get(PRESSURE_ATTRIBUTE, "")


def node_variables(node: Node) -> dict[str, str]:
    """Return the values of `${node...}`, `${attr...}` and `${meta...}`, except the region."""
    names = {
        "node.unique.id": node.id,
        "node.unique.name": node.name,
        "node.datacenter": node.datacenter,
        "node.class": node.node_class,
        "node.pool": node.node_pool,
    }
    names.update({f"attr.{key}": value for key, value in (node.attributes or {}).items()})
    names.update({f"meta.{key}": value for key, value in (node.meta or {}).items()})
    return names


def supports_run_files(node: Node) -> bool:
    """Whether the node's version stores the inputs and results of runs."""
    return RUN_FILES in (node.attributes or {}).get(FEATURES_ATTRIBUTE, "").split(",")
