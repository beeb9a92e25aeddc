"""Agent.* and Client.*: debug information about a server or client."""

from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.rpc.method import Method, StreamMethod, on_node, stream_on_node

# Read access is enough only if debugging is enabled, which the target agent checks.
HOST = Method(
    name="Agent.Host",
    request=calls.Inspect,
    reply=Answer,
    where="any",
    needs=("agent:write", "agent:read"),
)
PROFILE = Method(
    name="Agent.Profile",
    request=calls.Inspect,
    reply=Answer,
    where="any",
    needs=("agent:write",),
)
NODE_HOST = on_node("Client.Host", calls.Inspect, "agent:write", "agent:read")
NODE_PROFILE = on_node("Client.Profile", calls.Inspect, "agent:write")

# The findings list a host's weak points, such as its firewall rules, which /v1/agent/self does not reveal.
DOCTOR = Method(
    name="Agent.Doctor", request=calls.Inspect, reply=Answer, where="any", needs=("management",)
)
NODE_DOCTOR = on_node("Client.Doctor", calls.Inspect, "management")

LOG = StreamMethod(name="Agent.Log", request=calls.LogExport, where="any", needs=("agent:read",))
NODE_LOG = stream_on_node("Client.Log", calls.LogExport, "agent:read")
