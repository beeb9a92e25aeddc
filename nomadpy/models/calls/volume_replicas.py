"""Requests from the leader to the nodes that send and store volume replicas.

Each request is idempotent, and is answered within about 20 seconds. The leader repeats it until the reply says `done`.
"""

from typing import Literal

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.nodes.volume_replica import Problem, ReplicaGeneration, ReplicationPolicy

ReplicaAction = Literal["list", "fence", "promote", "withdraw", "demote", "delete", "set-aside"]


class ReplicationWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """HostVolume.SetReplication, which comes from a user."""

    id: str
    policy: ReplicationPolicy
    options: WriteOptions = WriteOptions()


class ReplicatedVolume(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A volume in a transfer. A node rejects an epoch that is lower than one that it has seen for the volume."""

    id: str
    namespace: str
    name: str
    epoch: int = 0


class ReplicaTransfer(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Capture volumes together, and store them on the target as the generation `id`, either all or none.

    The leader sends ClientHostVolume.ExpectReplica to the target, which authorizes this one transfer and ends any
    other of the same volumes. It then sends ClientHostVolume.SendReplica to the source. `node_id` is the recipient.

    secret: proves to the target that a stream belongs to this transfer. unused: fail with VolumeInUseError while an
    allocation uses a volume. urgent: a person is waiting, so neither the rate limit nor the queue applies.
    warm_up: only send what has changed, so that the next transfer is short; nothing is paused, and no generation is added.
    """

    id: str
    secret: str
    node_id: str
    source_node_id: str
    target_node_id: str
    volumes: list[ReplicatedVolume]
    pause_limit_s: float = 1.0
    unused: bool = False
    urgent: bool = False
    warm_up: bool = False
    cancel: bool = False


class ReplicaStream(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientHostVolume.ReceiveReplica: the source's stream to the target, with the `id` and `secret` of their transfer."""

    node_id: str
    id: str
    secret: str


class ReplicaTransferReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """`generations` has the target's newest durable generation of each volume, by volume ID.

    If no volume has changed, these are the earlier generations with a later `time`.
    """

    done: bool = False
    error: str = ""
    problem: Problem = ""
    generations: dict[str, ReplicaGeneration] = {}
    sent_bytes: int = 0
    pause_s: float = 0.0


class ReplicaRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientHostVolume.Replica: act on the replica that a node stores of a volume.

    list: change nothing.
    fence: durably record `volume.epoch`, and end any transfer with a lower one, so that the generations stay as they are.
    promote: fence, and make `generation` the contents of the volume, which was just created on this node and is unused.
    withdraw: undo a promotion with this epoch, if there was one, so that deleting the unused volume loses no generation.
    demote: keep the files of the unused volume, which has moved away, as `generation`. The leader deletes the volume next.
    delete: delete every generation, unless the node has seen a higher epoch.
    set-aside: turn the newest generation into a VolumeCopy. If the servers do not know the volume, only its ID is set.
    """

    node_id: str
    volume: ReplicatedVolume
    action: ReplicaAction
    generation: ReplicaGeneration | None = None


class ReplicaReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The generations that the node has after the action, oldest first, and the highest epoch that it has seen."""

    done: bool = False
    error: str = ""
    generations: list[ReplicaGeneration] = []
    epoch: int = 0
