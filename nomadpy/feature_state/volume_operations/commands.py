"""The commands for backups, restores, moves and replicas of host volumes."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.nodes.volume_backup import VolumeOperation
from nomadpy.models.nodes.volume_replica import ReplicationPolicy, VolumeReplica
from nomadpy.models.scheduling.evaluation import Evaluation


class HostVolumeOperationSet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=106):
    """Replace a volume's operation if it is still `before`. With `node_id`, the volume is on that node from now on.

    `evaluations` reschedule the jobs of a recovered volume, since format 11.
    """

    namespace: str
    id: str
    before: VolumeOperation | None
    after: VolumeOperation
    restore_incomplete: bool | None = None
    node_id: str = ""
    node_pool: str = ""
    host_path: str = ""
    capacity_bytes: int = 0
    evaluations: list[Evaluation] = []
    backup_warning: str | None = None


class HostVolumeOperationsSet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=119):
    """Change the operations of volumes that relocate together, all or none, and record the replicas that result."""

    changes: list[HostVolumeOperationSet]
    replicas: list[VolumeReplica] = []
    evaluations: list[Evaluation] = []


class VolumeReplicationSet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=120):
    """Replace the replication policies of volumes, by ID."""

    namespace: str
    policies: dict[str, ReplicationPolicy]


class VolumeReplicasWrite(Command, frozen=True, kw_only=True, omit_defaults=True, tag=121):
    """Change the records of replicas. An added or updated one must carry its volume's current epoch."""

    added: list[VolumeReplica] = []
    updated: list[VolumeReplica] = []
    deleted: list[VolumeReplica] = []
    epochs: list[tuple[str, str, int]] = []
    """A namespace, a volume ID, and an epoch that a node has seen. This needs log format 14."""
