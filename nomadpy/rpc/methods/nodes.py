"""Node.*: operator requests about nodes, and reports from clients."""

from nomadpy.models import calls
from nomadpy.rpc.method import AGENTS, Method, read, write

LIST = read("Node.List", "node:read")
GET = read("Node.Get", "node:read")
ALLOCATIONS = read("Node.Allocations", "node:read")
DRAIN_PROGRESS = read("Node.DrainProgress", "node:read")

DRAIN = write("Node.Drain", calls.NodeDrainWrite, "node:write")
ELIGIBILITY = write("Node.Eligibility", calls.NodeEligibilityWrite, "node:write")
EVALUATE = write("Node.Evaluate", calls.Write, "node:write")
DECLARE_LOST = write("Node.DeclareLost", calls.Write, "node:write")
PURGE = write("Node.Purge", calls.Write, "node:write")

# From agents.
REGISTER = Method(
    name="Node.Register",
    request=calls.NodeRegister,
    reply=calls.NodeReply,
    where="leader",
    roles=AGENTS,
)
HEARTBEAT = Method(
    name="Node.Heartbeat",
    request=calls.NodeHeartbeat,
    reply=calls.NodeReply,
    where="leader",
    roles=AGENTS,
)
LEAVE = Method(
    name="Node.Leave",
    request=calls.NodeLeave,
    reply=calls.LeaveReply,
    where="leader",
    roles=AGENTS,
)
CLIENT_ALLOCS = Method(
    name="Node.ClientAllocs",
    request=calls.ClientAllocsRequest,
    reply=calls.ClientAllocsReply,
    where="read",
    roles=AGENTS,
    in_turns=True,
)
UPDATE_ALLOCS = Method(
    name="Node.UpdateAllocs",
    request=calls.UpdateAllocsRequest,
    reply=calls.IndexReply,
    where="leader",
    roles=AGENTS,
    in_turns=True,
)
EMIT_EVENT = Method(
    name="Node.EmitEvent",
    request=calls.NodeEventReport,
    reply=calls.IndexReply,
    where="leader",
    roles=AGENTS,
)
ATTACH = Method(
    name="Node.Attach",
    request=calls.NodeAttach,
    reply=calls.IndexReply,
    where="any",
    roles=AGENTS,
)
SIGN_IDENTITY = Method(
    name="Node.SignIdentity",
    request=calls.NodeIdentityRequest,
    reply=calls.NodeIdentityReply,
    where="leader",
    roles=AGENTS,
)
