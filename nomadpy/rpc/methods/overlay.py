"""ClusterNetwork.*: the cluster network's settings, and the nodes' subnets."""

from nomadpy.models import calls
from nomadpy.rpc.method import AGENTS, Method, read, write

STATUS = read("ClusterNetwork.Status", "node:read")
SETTINGS = read("ClusterNetwork.Settings", "operator:read")
CHECK_TUNNELS = read("ClusterNetwork.CheckTunnels", "operator:read", where="leader")
CONFIGURE = write("ClusterNetwork.Configure", calls.ClusterNetworkWrite, "operator:write")
RELEASE = write("ClusterNetwork.Release", calls.SubnetReleaseWrite, "operator:write")

CLAIM = Method(
    name="ClusterNetwork.Claim",
    request=calls.SubnetClaimRequest,
    reply=calls.IndexReply,
    where="leader",
    roles=AGENTS,
)
CHANGES = Method(
    name="ClusterNetwork.Changes",
    request=calls.NetworkChangesRequest,
    reply=calls.NetworkChanges,
    where="read",
    roles=AGENTS,
)
