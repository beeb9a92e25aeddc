"""Usage.*: usage history, which a server collects from the clients."""

from nomadpy.models.envelope import Answer
from nomadpy.models.usage import NodeUsageReply, NodeUsageRequest, UsageRead
from nomadpy.rpc.authorization import in_listed_namespaces
from nomadpy.rpc.method import SERVERS, Method

HISTORY = Method(
    name="Usage.History",
    request=UsageRead,
    reply=Answer,
    where="any",
    needs=("namespace:read-job",),
    authorize=in_listed_namespaces,
)
NODE_HISTORY = Method(
    name="Usage.NodeHistory", request=UsageRead, reply=Answer, where="any", needs=("node:read",)
)
WASTE = Method(
    name="Usage.Waste",
    request=UsageRead,
    reply=Answer,
    where="any",
    needs=("namespace:read-job",),
    authorize=in_listed_namespaces,
)

# Servers only, because the request lists the namespaces that its caller may see.
CLIENT_USAGE = Method(
    name="Client.Usage",
    request=NodeUsageRequest,
    reply=NodeUsageReply,
    where="node",
    roles=SERVERS,
)
