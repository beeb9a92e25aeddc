"""HostVolume.* and TaskGroupHostVolumeClaim.*: dynamic host volumes, and the claims of sticky ones."""

from typing import Final

from nomadpy.models import calls
from nomadpy.models.calls.volume_backups import RepositoryLockReply, RepositoryLockRequest
from nomadpy.models.calls.volume_replicas import ReplicationWrite
from nomadpy.models.nodes.volume_conflict import CopiesReply, CopiesRequest
from nomadpy.rpc.authorization import in_listed_namespaces, of_host_volume, of_volume_claim
from nomadpy.rpc.method import AGENTS, Method, read, write

LIST = read("HostVolume.List", "namespace:host-volume-read", authorize=in_listed_namespaces)
GET = read("HostVolume.Get", "namespace:host-volume-read")

CREATE = write(
    "HostVolume.Create", calls.HostVolumeWrite, "namespace:host-volume-create", slow=True
)
REGISTER = write(
    "HostVolume.Register", calls.HostVolumeWrite, "namespace:host-volume-register", slow=True
)
DELETE = write(
    "HostVolume.Delete",
    calls.Write,
    "namespace:host-volume-delete",
    slow=True,
    authorize=of_host_volume,
)

LOCK_REPOSITORY = Method(
    name="HostVolume.LockRepository",
    request=RepositoryLockRequest,
    reply=RepositoryLockReply,
    where="leader",
    roles=AGENTS,
)
LIST_BACKUPS = read("HostVolume.Backups", "namespace:host-volume-read")
BACK_UP = write(
    "HostVolume.Backup", calls.Write, "namespace:host-volume-create", authorize=of_host_volume
)
# These destroy data or stop allocations.
DELETE_BACKUP = write(
    "HostVolume.DeleteBackup",
    calls.Write,
    "namespace:host-volume-delete",
    slow=True,
    authorize=of_host_volume,
)
RESTORE = write(
    "HostVolume.Restore",
    calls.Write,
    "namespace:host-volume-delete",
    slow=True,
    authorize=of_host_volume,
)
MOVE = write(
    "HostVolume.Move",
    calls.Write,
    "namespace:host-volume-delete",
    slow=True,
    authorize=of_host_volume,
)
CANCEL = write(
    "HostVolume.Cancel", calls.Write, "namespace:host-volume-delete", authorize=of_host_volume
)
RECOVER = write(
    "HostVolume.Recover",
    calls.Write,
    "namespace:host-volume-delete",
    slow=True,
    authorize=of_host_volume,
)
PLAN_MOVE = read("HostVolume.PlanMove", "namespace:host-volume-delete")
PLAN_RECOVERY = read("HostVolume.PlanRecovery", "namespace:host-volume-delete", where="leader")

CHANGE_REPLICATION: Final = "namespace:host-volume-delete"
"""Turning replication off deletes data, and failover stops allocations."""
GET_REPLICATION = read("HostVolume.Replication", "namespace:host-volume-read")
SET_REPLICATION = write(
    "HostVolume.SetReplication", ReplicationWrite, CHANGE_REPLICATION, authorize=of_host_volume
)
PLAN_RESTORE = read("HostVolume.PlanRestore", "namespace:host-volume-delete")

NEWEST_COPIES = Method(
    name="HostVolume.NewestCopies",
    request=CopiesRequest,
    reply=CopiesReply,
    where="leader",
    roles=AGENTS,
)
LIST_CONFLICTS = read("HostVolume.Conflicts", "namespace:host-volume-read")
RESOLVE = write(
    "HostVolume.Resolve",
    calls.Write,
    "namespace:host-volume-delete",
    slow=True,
    authorize=of_host_volume,
)

# A copy can outlive its namespace, so it belongs to its node.
LIST_COPIES = read("HostVolume.Copies", "node:read")
DELETE_COPY = write("HostVolume.DeleteCopy", calls.Write, "management", slow=True)

LIST_CLAIMS = read(
    "TaskGroupHostVolumeClaim.List", "namespace:host-volume-read", authorize=in_listed_namespaces
)
DELETE_CLAIM = write(
    "TaskGroupHostVolumeClaim.Delete",
    calls.Write,
    "namespace:host-volume-delete",
    authorize=of_volume_claim,
)
