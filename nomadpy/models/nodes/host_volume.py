"""Dynamic host volumes, claims of sticky volumes, and volume requests of task groups."""

from collections.abc import Iterator
from typing import NamedTuple

from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.base import Wire, always
from nomadpy.models.jobs.constraint import Constraint
from nomadpy.models.jobs.job import TaskGroup, VolumeRequest
from nomadpy.models.nodes.volume_backup import BackupPolicy, VolumeOperation
from nomadpy.models.nodes.volume_replica import ReplicationPolicy

PENDING, READY, UNAVAILABLE = "pending", "ready", "unavailable"

READER_ONLY = "single-node-reader-only"
WRITER = "single-node-writer"
SINGLE_WRITER = "single-node-single-writer"
MULTI_WRITER = "single-node-multi-writer"
ACCESS_MODES = (READER_ONLY, WRITER, SINGLE_WRITER, MULTI_WRITER)

FILE_SYSTEM, BLOCK_DEVICE = "file-system", "block-device"
ATTACHMENT_MODES = (FILE_SYSTEM, BLOCK_DEVICE)

PLUGIN_ATTRIBUTE = "plugins.host_volume.{}.version"
"""The node attribute that reports a plugin."""


class HostVolumeCapability(Wire, frozen=True, kw_only=True):
    attachment_mode: str = ""
    access_mode: str = ""


class HostVolume(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A dynamic host volume. A registered volume has no `plugin_id`.

    Capacities are in bytes, with 0 for unlimited, and times are Unix nanoseconds. `allocations` appears only in responses.
    The fields from `deleting` on are extensions. `excess_bytes` is the measured usage beyond the volume's size, which
    also counts against its quota. `used_bytes` and `size_enforcement` appear only in responses. `epoch` rises whenever
    the volume or its replica is reassigned, so that nodes can reject outdated requests. `backup_warning` says why the last
    backup is not a point-in-time copy. `restored_backup_id` is the backup that it was last restored from. Responses also have
    `cluster_backup_interval`, in nanoseconds, which is 0 unless the cluster's backup policy covers the volume.
    """

    namespace: str = always(str)
    id: str = always(str)
    name: str = always(str)
    plugin_id: str = always(str)
    node_pool: str = always(str)
    node_id: str = always(str)
    constraints: list[Constraint] | None = None
    requested_capacity_min_bytes: int = always(int)
    requested_capacity_max_bytes: int = always(int)
    capacity_bytes: int = always(int)
    requested_capabilities: list[HostVolumeCapability] | None = always(lambda: None)
    parameters: dict[str, str] | None = None
    host_path: str = always(str)
    state: str = always(str)
    create_index: int = always(int)
    create_time: int = always(int)
    modify_index: int = always(int)
    modify_time: int = always(int)
    allocations: list[AllocationListStub] | None = None
    deleting: bool = False
    backup: BackupPolicy | None = None
    operation: VolumeOperation | None = None
    last_backup_time: int = 0
    last_scheduled_time: int = 0
    restore_incomplete: bool = False
    excess_bytes: int = 0
    used_bytes: int = 0
    size_enforcement: str = ""
    replication: ReplicationPolicy | None = None
    epoch: int = 0
    backup_warning: str = ""
    cluster_backup_interval: int = 0
    last_failover: VolumeOperation | None = None
    restored_backup_id: str = ""

    @property
    def is_replicated(self) -> bool:
        """Whether the volume should have a replica."""
        return self.replication is not None and self.replication.enabled

    @property
    def is_being_replaced(self) -> bool:
        """Whether a restore, move or recovery is in progress."""
        return self.operation is not None and self.is_busy and self.operation.kind != "backup"

    @property
    def is_busy(self) -> bool:
        """Whether a backup, restore or move is in progress."""
        return self.operation is not None and self.operation.step != ""

    @property
    def is_withheld(self) -> bool:
        """Whether the volume is not ready, whatever its node reports."""
        exclusive = self.operation is not None and self.operation.needs_volume_unused
        return self.deleting or self.restore_incomplete or exclusive


class HostVolumeStub(Wire, frozen=True, kw_only=True):
    """A row of /v1/volumes?type=host."""

    namespace: str = ""
    id: str = ""
    name: str = ""
    plugin_id: str = ""
    node_pool: str = ""
    node_id: str = ""
    capacity_bytes: int = 0
    state: str = ""
    create_index: int = 0
    create_time: int = 0
    modify_index: int = 0
    modify_time: int = 0


class HostVolumeWritten(Wire, frozen=True, kw_only=True):
    """The response to a create or register request."""

    volume: HostVolume | None = None
    warnings: str = ""
    index: int = 0


class TaskGroupHostVolumeClaim(Wire, frozen=True, kw_only=True):
    """A group's claim on a sticky volume. The allocation and its replacements are placed with that volume."""

    id: str = ""
    namespace: str = ""
    job_id: str = ""
    task_group_name: str = ""
    alloc_id: str = ""
    volume_id: str = ""
    volume_name: str = ""
    create_index: int = 0
    modify_index: int = 0


def size_of(volume: HostVolume) -> int:
    """Return a volume's size in bytes: as reported by its node, or else the most that was requested."""
    return (
        volume.capacity_bytes
        or volume.requested_capacity_max_bytes
        or volume.requested_capacity_min_bytes
    )


# -- what a request means ---------------------------------------------------------------------------------


def index_of(alloc_name: str) -> int:
    """The index in an allocation's name, `<job>.<group>[i]`; 0 when there is none."""
    number = alloc_name.rpartition("[")[2].removesuffix("]")
    return int(number) if number.isascii() and number.isdigit() else 0


def source_of(request: VolumeRequest, index: int) -> str:
    """Return the volume name for an allocation index. With per_alloc, each index has its own."""
    return f"{request.source}[{index}]" if request.per_alloc else request.source


def access_of(request: VolumeRequest) -> str:
    """Return the requested access mode, or the default."""
    return request.access_mode or (READER_ONLY if request.read_only else WRITER)


def attachment_of(request: VolumeRequest) -> str:
    """Return the requested attachment mode, or the default."""
    return request.attachment_mode or FILE_SYSTEM


def host_requests(group: TaskGroup | None) -> Iterator[VolumeRequest]:
    """The group's requests for host volumes, by name."""
    for _, request in sorted(((group.volumes if group is not None else None) or {}).items()):
        if request.type == "host":
            yield request


class Database(NamedTuple):
    """The database that owns a volume."""

    name: str
    has_backups: bool
