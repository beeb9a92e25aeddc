"""The calls that keep a host's identity on one machine."""

from nomadpy.models.cluster.machines import ClaimReply, IdentityClaim, MachineReply, MachineRequest
from nomadpy.rpc.method import AGENTS, SERVERS, Method

CLAIM = Method(
    name="Hosts.Claim", request=IdentityClaim, reply=ClaimReply, where="any", roles=AGENTS
)
NODE_MACHINE = Method(
    name="Client.Machine", request=MachineRequest, reply=MachineReply, where="node", roles=SERVERS
)
