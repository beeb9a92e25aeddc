"""Server.* and Raft.*: calls between servers."""

from nomadpy.models import calls
from nomadpy.models.access.acl_requests import TokenWrite
from nomadpy.models.calls.to_agents import RelayedRead
from nomadpy.models.cluster.snapshot_keys import SnapshotKeysWrite
from nomadpy.models.envelope import Answer
from nomadpy.models.scheduling import follower_planning
from nomadpy.rpc.method import SERVERS, Method

HELLO = Method(
    name="Server.Hello",
    request=calls.ServerHello,
    reply=calls.ServerHelloReply,
    where="any",
    roles=SERVERS,
)
NODE_SILENCE = Method(
    name="Server.NodeSilence",
    request=calls.NodeSilenceRequest,
    reply=calls.NodeSilence,
    where="any",
    roles=SERVERS,
)
RELAY_READ = Method(
    name="Server.RelayRead",
    request=RelayedRead,
    reply=Answer,
    where="any",
    roles=SERVERS,
)
RESTORE_STEP = Method(
    name="Server.RestoreStep",
    request=calls.RestoreStep,
    reply=Answer,
    where="leader",
    roles=SERVERS,
)
KEEP_SNAPSHOT_KEYS = Method(
    name="Server.KeepSnapshotKeys",
    request=SnapshotKeysWrite,
    reply=Answer,
    where="leader",
    roles=SERVERS,
)
LEAVE = Method(
    name="Server.Leave",
    request=calls.Write,
    reply=Answer,
    where="leader",
    roles=SERVERS,
)
READ_INDEX = Method(
    name="Raft.ReadIndex",
    request=calls.IndexRequest,
    reply=calls.IndexReply,
    where="any",
    roles=SERVERS,
)
CHECK_PLANNER = Method(
    name="Server.CheckPlanner",
    request=follower_planning.PlannerCheck,
    reply=follower_planning.PlannerTypes,
    where="any",
    roles=SERVERS,
)
PLAN_BATCH = Method(
    name="Server.PlanBatch",
    request=follower_planning.PlanBatch,
    reply=follower_planning.PlannedBatch,
    where="any",
    roles=SERVERS,
)
# The calling server has verified that the request comes from root on its host.
CREATE_ADMIN_TOKEN = Method(
    name="Server.CreateAdminToken", request=TokenWrite, reply=Answer, where="leader", roles=SERVERS
)
