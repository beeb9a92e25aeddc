"""Client.*, ClientAlloc.* and FS.*: methods served by the client that owns a node or an allocation."""

from nomadpy.models import calls
from nomadpy.models.calls import volume_backups as backups
from nomadpy.models.calls import volume_replicas as replicas
from nomadpy.models.calls.to_agents import PortForwardStart
from nomadpy.models.nodes.volume_conflict import AcceptRequest
from nomadpy.models.nodes.volume_contents import InspectReply, InspectRequest
from nomadpy.rpc.authorization import exec_in_alloc, exec_in_every_task, on_alloc, on_file
from nomadpy.rpc.method import AGENTS, SERVERS, Method, StreamMethod, on_node, stream_on_node

STATS = on_node("Client.Stats", calls.NodeRead, "node:read")
META = on_node("Client.Meta", calls.NodeRead, "node:read")
META_APPLY = on_node("Client.MetaApply", calls.ClientMetaApply, "node:write")
MONITOR = stream_on_node("Client.Monitor", calls.MonitorRead, "agent:read")
IDENTITY = on_node("Client.Identity", calls.NodeRead, "node:read")
RENEW_IDENTITY = on_node("Client.RenewIdentity", calls.NodeRead, "node:write")
GARBAGE_COLLECT = on_node("Client.GarbageCollect", calls.NodeRead, "node:write")

ALLOC_STATS = on_node("ClientAlloc.Stats", calls.NodeRead, "namespace:read-job", authorize=on_alloc)
ALLOC_CHECKS = on_node(
    "ClientAlloc.Checks", calls.NodeRead, "namespace:read-job", authorize=on_alloc
)
ALLOC_WRITTEN_FILES = on_node(
    "ClientAlloc.WrittenFiles", calls.NodeRead, "namespace:submit-job", authorize=on_alloc
)
ALLOC_GARBAGE_COLLECT = on_node(
    "ClientAlloc.GarbageCollect",
    calls.NodeRead,
    "namespace:submit-job",
    "namespace:gc-allocation",
    authorize=on_alloc,
)
ALLOC_SIGNAL = on_node(
    "ClientAlloc.Signal", calls.AllocSignal, "namespace:alloc-lifecycle", authorize=on_alloc
)
ALLOC_RESTART = on_node(
    "ClientAlloc.Restart", calls.AllocRestart, "namespace:alloc-lifecycle", authorize=on_alloc
)
ALLOC_EXEC = stream_on_node(
    "ClientAlloc.Exec", calls.ExecStart, "namespace:alloc-exec", authorize=exec_in_alloc
)
ALLOC_PORT_FORWARD = stream_on_node(
    "ClientAlloc.PortForward",
    PortForwardStart,
    "namespace:alloc-exec",
    authorize=exec_in_every_task,
)

LIST_FILES = on_node("FS.List", calls.FileRead, "namespace:read-fs", authorize=on_alloc)
STAT_FILE = on_node("FS.Stat", calls.FileRead, "namespace:read-fs", authorize=on_alloc)
CAT_FILE = stream_on_node("FS.Cat", calls.FileRead, "namespace:read-fs", authorize=on_file)
READ_FILE_AT = stream_on_node("FS.ReadAt", calls.FileRead, "namespace:read-fs", authorize=on_alloc)
STREAM_FILE = stream_on_node("FS.Stream", calls.FileRead, "namespace:read-fs", authorize=on_alloc)
LOGS = stream_on_node(
    "FS.Logs", calls.LogsRead, "namespace:read-logs", "namespace:read-fs", authorize=on_alloc
)
# For the agent that takes over an ephemeral disk.
DISK = StreamMethod(name="FS.Disk", request=calls.NodeRead, where="node", roles=AGENTS)
# For the agent that sends a replica. The target checks the secret that the leader gave to both.
RECEIVE_REPLICA = StreamMethod(
    name="ClientHostVolume.ReceiveReplica",
    request=replicas.ReplicaStream,
    where="node",
    roles=AGENTS,
)

# From servers.
CREATE_VOLUME = Method(
    name="ClientHostVolume.Create",
    request=calls.ClientHostVolumeCreateRequest,
    reply=calls.ClientHostVolumeCreateReply,
    where="node",
    roles=SERVERS,
)
REGISTER_VOLUME = Method(
    name="ClientHostVolume.Register",
    request=calls.ClientHostVolumeRegisterRequest,
    reply=calls.Empty,
    where="node",
    roles=SERVERS,
)
DELETE_VOLUME = Method(
    name="ClientHostVolume.Delete",
    request=calls.ClientHostVolumeDeleteRequest,
    reply=calls.ClientHostVolumeDeleteReply,
    where="node",
    roles=SERVERS,
)
RUN_VOLUME_TASK = Method(
    name="ClientHostVolume.Run",
    request=backups.VolumeTask,
    reply=backups.VolumeTaskReply,
    where="node",
    roles=SERVERS,
)
VOLUME_BACKUPS = Method(
    name="ClientHostVolume.Backups",
    request=backups.VolumeBackupsRequest,
    reply=backups.VolumeBackupsReply,
    where="node",
    roles=SERVERS,
)
VOLUME_COPY = Method(
    name="ClientHostVolume.Copy",
    request=backups.VolumeCopyRequest,
    reply=calls.Empty,
    where="node",
    roles=SERVERS,
)
ACCEPT_VOLUME = Method(
    name="ClientHostVolume.Accept",
    request=AcceptRequest,
    reply=calls.Empty,
    where="node",
    roles=SERVERS,
)
INSPECT_VOLUME = Method(
    name="ClientHostVolume.Inspect",
    request=InspectRequest,
    reply=InspectReply,
    where="node",
    roles=SERVERS,
)
EXPECT_REPLICA = Method(
    name="ClientHostVolume.ExpectReplica",
    request=replicas.ReplicaTransfer,
    reply=calls.Empty,
    where="node",
    roles=SERVERS,
)
SEND_REPLICA = Method(
    name="ClientHostVolume.SendReplica",
    request=replicas.ReplicaTransfer,
    reply=replicas.ReplicaTransferReply,
    where="node",
    roles=SERVERS,
)
REPLICA = Method(
    name="ClientHostVolume.Replica",
    request=replicas.ReplicaRequest,
    reply=replicas.ReplicaReply,
    where="node",
    roles=SERVERS,
)
